//! Enables one planted defect for the current thread. This is a stub: [`crate::plant`] replaces the file in the copy of
//! the repository that contains the defects.

/// Whether this build contains the planted defects.
pub const PLANTED: bool = false;

/// Enables the defect with this number, or none for zero, and returns the number that was enabled before.
#[must_use]
pub const fn switch(defect: usize) -> usize {
    let _ = defect;
    0
}
