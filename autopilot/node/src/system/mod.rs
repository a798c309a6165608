//! What a server needs from its host: files, disk space, memory, threads and a shell. `notes` has the codes with which
//! it alerts the operator.

pub(crate) mod disk;
pub(crate) mod files;
pub(crate) mod memory;
pub(crate) mod notes;
pub(crate) mod runtime;
pub(crate) mod scripts;
pub(crate) mod shell;
pub(crate) mod tasks;
pub(crate) mod ticks;
