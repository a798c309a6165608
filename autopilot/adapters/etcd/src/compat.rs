//! Deprecated names from earlier releases. They keep compiling, and rustdoc does not show them.

use autopilot::ClusterError;

use crate::{Report, Watcher};

#[doc(hidden)]
#[deprecated = "renamed to `WatcherMode`"]
pub use crate::WatcherMode as Duty;

impl Watcher {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `poll`")]
    pub async fn look(&mut self) -> Result<Report, ClusterError> {
        self.poll().await
    }
}
