//! Measures the data disk, and divides its space.

pub(crate) mod budget;
pub(crate) mod evidence;
pub(crate) mod usage;
pub(crate) mod volume;
