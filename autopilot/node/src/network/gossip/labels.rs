//! Carries two labels of a member in gossip: its cluster name and the highest format that it supports.
//!
//! Like the cluster id, they are stored under reserved metadata keys, which every member can decode and forward.

use super::identity::{IDENTITY_BYTES_MAX, Identity, Profile};

/// The reserved metadata keys. Configured keys cannot contain spaces.
const CLUSTER_NAME: &str = "cluster name";
const FORMAT: &str = "data format";
/// The space that the cluster id needs once the server has one.
const CLUSTER_ID_BYTES: usize = 32;

/// Adds the labels that are set.
pub(crate) fn add(profile: &mut Profile, cluster_name: Option<&str>, format: u32) {
    profile.meta.extend(cluster_name.map(|name| (CLUSTER_NAME.to_owned(), name.to_owned())));
    profile.meta.extend((format > 0).then(|| (FORMAT.to_owned(), format.to_string())));
}

/// Omits the format if it leaves no space for the cluster id. The leader then asks for it over HTTP.
pub(super) fn drop_format_if_oversized(identity: &mut Identity) {
    if identity.size() + CLUSTER_ID_BYTES > IDENTITY_BYTES_MAX {
        identity.profile.meta.remove(FORMAT);
    }
}

pub(super) fn cluster_name(identity: &Identity) -> Option<&str> {
    identity.profile.meta.get(CLUSTER_NAME).map(String::as_str)
}

pub(super) fn format(identity: &Identity) -> Option<u32> {
    identity.profile.meta.get(FORMAT)?.parse().ok()
}

pub(super) fn remove(profile: &mut Profile) {
    profile.meta.retain(|key, _| key != CLUSTER_NAME && key != FORMAT);
}
