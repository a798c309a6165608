//! The names, functions and data forms of earlier releases.

pub(crate) mod deprecated;
pub(crate) mod functions;
pub(crate) mod refusal;
