//! The data that releases wrote opens whole.

#![allow(clippy::disallowed_methods, reason = "these tests wait for real servers")]

mod data;
