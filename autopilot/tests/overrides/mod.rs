//! Operator overrides: cordons (a server gains no vote or leadership), drains (it also gives them up), pauses,
//! maintenance windows and stop approvals.

mod persistence;
mod planning;
mod requests;
