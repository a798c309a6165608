//! The control command that puts a format in force. It is the bytes 1 and 33, then JSON.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

const TAG: [u8; 2] = [1, 33];

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FormatChange {
    pub(crate) format: u32,
    /// The leader's clock. A bare `RaiseFormat` lacks it, and the following fields.
    pub(crate) unix_ms: Option<u64>,
    /// The builds that the members ran.
    pub(crate) builds: Vec<u32>,
    /// The checksums of all scripts up to this format.
    pub(crate) scripts: Vec<u32>,
    /// See [`Context::revision`](crate::Context::revision).
    #[serde(default)]
    pub(crate) revision: u32,
}

impl FormatChange {
    pub(crate) fn encode(&self) -> Bytes {
        [&TAG[..], &serde_json::to_vec(self).expect("numbers are always JSON")].concat().into()
    }

    /// Returns `None` for any other command.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes.strip_prefix(&TAG)?).ok()
    }

    pub(super) fn is_for(&self, build_id: u32) -> bool {
        self.builds.is_empty() || self.builds.contains(&build_id)
    }
}
