//! What this project's own packages and tests share. It has no stable API: any release may change it.

#[cfg(feature = "tokio")]
pub use crate::driver::repair::{Rebuild, Repairs};
pub use crate::state_machine::ledger_guard::claim_ledger;
pub use crate::storage::lazy::LazyLog;
pub use crate::storage::pacer::Pacer;
pub use crate::storage::scrub::{Scrubber, StoredFile, StoredKind};
#[cfg(feature = "tokio")]
pub use crate::transport::calls::{CallHandler, CallResponse, OutgoingCall};
#[cfg(feature = "tokio")]
pub use crate::transport::convert::{retell_request, retell_response};
#[cfg(feature = "tls")]
pub use crate::transport::tls::keyring::{Keys, current_keys, keyring_without_keys};

pub mod repair {
    pub use crate::repair::*;
}

#[cfg(feature = "tokio")]
pub mod wire {
    pub use crate::transport::codec::*;
}
