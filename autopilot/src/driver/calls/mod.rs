//! Calls into user code: the engine, the application and the promoter. None can block the task or make it panic.

mod changes;
pub(super) mod external;
pub(super) mod faults;
pub(super) mod intervals;
pub(super) mod isolate;
pub(super) mod promoter;
