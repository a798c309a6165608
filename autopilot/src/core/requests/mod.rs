//! Stage 7: decides the requests of operators and applications.

mod request;

pub use request::{Request, Response};
