//! The rules for a name, id, zone or datacenter.

use super::error::ConfigError;

/// The limit is low because every gossip datagram carries the name, id, zone and datacenter.
pub(super) const NAME_BYTES_MAX: usize = 64;

/// Names appear in gossip, logs and tables, so they must be short, printable and non-empty.
pub(super) fn check_name(key: &'static str, name: &str) -> Result<(), ConfigError> {
    let message = if name.is_empty() || name.len() > NAME_BYTES_MAX {
        format!("must have 1 to {NAME_BYTES_MAX} bytes, has {}", name.len())
    } else if name.chars().any(|c| c.is_control() || c.is_whitespace()) {
        format!("{name:?} contains whitespace or a control character")
    } else {
        return Ok(());
    };
    Err(ConfigError::quoting(key, &message))
}
