//! Deprecated aliases for the names of earlier releases. They keep compiling, and rustdoc does not show them.

use crate::Agent;
use crate::kv::KvStore;

impl Agent {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `duplicate_id`")]
    pub async fn is_second(&self) -> String {
        self.duplicate_id().await
    }
}

impl KvStore {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `removed_generation`")]
    #[must_use]
    pub fn removed_life(&self, id: &str) -> Option<u64> {
        self.removed_generation(id)
    }
}
