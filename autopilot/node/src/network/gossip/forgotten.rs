//! Marks a member as forgotten, so that every server prunes it from its member list.
//!
//! Like the cluster id, the mark is stored in the metadata, which every member can decode and forward.

use super::cluster;
use super::identity::{IDENTITY_BYTES_MAX, Identity, Profile};

/// The reserved metadata key. Configured keys cannot contain spaces.
const KEY: &str = "is forgotten";

/// Marks `identity` as forgotten, dropping its user metadata to make the mark fit.
pub(super) fn forget(identity: &mut Identity) {
    let before = identity.profile.meta.clone();
    cluster::strip_other_meta(&mut identity.profile);
    identity.profile.meta.insert(KEY.to_owned(), String::new());
    if identity.size() > IDENTITY_BYTES_MAX {
        tracing::warn!(
            id = %identity.profile.id,
            "cannot prune the member because its names are too long; it is shown as left"
        );
        identity.profile.meta = before;
    }
}

pub(super) fn is_forgotten(identity: &Identity) -> bool {
    identity.left && identity.profile.meta.contains_key(KEY)
}

/// Returns the profile without the mark.
pub(super) fn strip_mark(mut profile: Profile) -> Profile {
    profile.meta.remove(KEY);
    profile
}

#[cfg(test)]
mod tests {
    use raft::ClusterId;

    use super::*;

    #[test]
    fn prune_mark_evicts_metadata_or_is_omitted() {
        let mut identity = Identity::at("127.0.0.1:1".parse().expect("address"), 1, 0);
        identity.left = true;
        cluster::advertise(&mut identity, Some(ClusterId(7)));
        identity.profile.meta.insert("note".into(), "x".repeat(255));
        identity.profile.id = "i".repeat(IDENTITY_BYTES_MAX - identity.size());
        forget(&mut identity);
        assert!(is_forgotten(&identity) && identity.size() <= IDENTITY_BYTES_MAX);
        assert_eq!(cluster::advertised_id(&identity), Some(ClusterId(7)));
        assert!(cluster::public_profile(&strip_mark(identity.profile.clone())).meta.is_empty());

        cluster::strip_other_meta(&mut identity.profile);
        identity.profile.name = "n".repeat(200);
        identity.profile.zone = "z".repeat(IDENTITY_BYTES_MAX - identity.size());
        assert_eq!(identity.size(), IDENTITY_BYTES_MAX);
        let before = identity.profile.clone();
        forget(&mut identity);
        assert_eq!(identity.profile, before);
    }
}
