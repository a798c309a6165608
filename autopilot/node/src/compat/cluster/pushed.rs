//! The latest messages from members that have no report, with the time of their arrival.

use std::collections::BTreeMap;
use std::time::Instant;

use parking_lot::Mutex;
use raft::ServerId;

#[derive(Debug, Default)]
pub(crate) struct Pushed {
    pub(super) low_disk_space: Mutex<BTreeMap<ServerId, (Instant, String)>>,
    pub(super) certificate_expiry: Mutex<BTreeMap<ServerId, (Instant, u64)>>,
}
