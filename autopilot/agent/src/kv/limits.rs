//! The size limits of keys and values.

/// The largest value of a key, in bytes (as in Consul).
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 8 * 1024;
