//! Operator overrides and stop approvals.

mod persistence;
mod planning;
mod requests;
