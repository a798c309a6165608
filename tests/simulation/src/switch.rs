//! Switches one defect of the cores on for this thread. Here the cores have none; [`crate::plant`] writes another text of
//! this file where they have.

/// Whether the cores have their defects in this build.
pub const PLANTED: bool = false;

/// Switches this defect on, zero for none, and returns which one it was.
#[must_use]
pub const fn switch(defect: usize) -> usize {
    let _ = defect;
    0
}
