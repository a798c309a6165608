//! Deprecated aliases for the names of earlier releases. They keep old code compiling and are hidden from rustdoc.

use autopilot::ServerState;

use crate::Selector;

#[doc(hidden)]
#[deprecated = "renamed to `Selector`"]
pub use crate::Selector as Place;

impl Selector {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `matches`")]
    #[must_use]
    pub fn holds(&self, server: &ServerState) -> bool {
        self.matches(server)
    }
}
