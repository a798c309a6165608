//! The size limits of keys and values, and the data formats. A format is a version of the commands and snapshots.

/// The largest value of a key, in bytes (as in Consul).
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 8 * 1024;
/// The longest key before [`FORMAT_LONG_KEYS`].
pub(crate) const SHORT_KEY_BYTES_MAX: usize = 1024;

/// The format that a server must support once a session has been created.
pub(crate) const FORMAT_SESSIONS: u32 = 1;
/// The format that a server must support once a command has had a long key.
pub(crate) const FORMAT_LONG_KEYS: u32 = 2;
/// The first format that stores a session's optional fields, such as a long name. Earlier versions ignore them.
pub(crate) const FORMAT_SESSION_DETAILS: u32 = 2;
/// The highest format that this version supports.
pub(crate) const FORMAT_LATEST: u32 = 2;
