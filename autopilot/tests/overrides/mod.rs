//! Operator overrides: cordons, drains, pauses, maintenance windows and stop approvals.

mod persistence;
mod planning;
mod requests;
