//! Limits the bytes of the encoded responses that wait for each caller.
//!
//! Many responses may share one buffer of the state machine, but each is copied when it is encoded.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bytes::Bytes;
use raft_types::ServerId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::message::{Response, encode_response};

/// A larger response takes the whole budget.
const BUDGET_BYTES: u32 = 32 << 20;
/// Smaller responses are not counted. The 4,096 calls of a connection hold at most 16 MiB in them.
const COUNTED_BYTES_MIN: usize = 4 << 10;

/// One budget for each caller, so that one that reads slowly delays no other. Cheap to clone.
#[derive(Clone, Default)]
pub(in crate::driver) struct ResponseBudgets(Arc<Mutex<BTreeMap<ServerId, Weak<Semaphore>>>>);

/// Counts until the transport has dropped it.
struct Counted {
    bytes: Bytes,
    _permit: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl ResponseBudgets {
    /// Whether responses to this caller are waiting to be encoded.
    pub(super) fn is_spent(&self, caller: &ServerId) -> bool {
        let budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.get(caller).and_then(Weak::upgrade).is_some_and(|budget| budget.available_permits() == 0)
    }

    pub(super) async fn encode(&self, caller: &ServerId, response: &Response) -> Bytes {
        let size = response.as_ref().map_or(0, |applied| applied.response.len());
        if size < COUNTED_BYTES_MIN {
            return encode_response(response);
        }
        let permits = u32::try_from(size).unwrap_or(u32::MAX).min(BUDGET_BYTES);
        let permit = self.budget(caller).acquire_many_owned(permits).await.ok();
        Bytes::from_owner(Counted { bytes: encode_response(response), _permit: permit })
    }

    fn budget(&self, caller: &ServerId) -> Arc<Semaphore> {
        let mut budgets = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.get(caller).and_then(Weak::upgrade).unwrap_or_else(|| {
            let budget = Arc::new(Semaphore::new(BUDGET_BYTES as usize));
            budgets.retain(|_, unused| unused.strong_count() > 0);
            budgets.insert(caller.clone(), Arc::downgrade(&budget));
            budget
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_types::EntryId;
    use tokio::time::timeout;

    use super::*;
    use crate::driver::Applied;

    #[tokio::test(start_paused = true)]
    async fn response_waits_until_earlier_ones_to_its_caller_are_sent() {
        let (budgets, slow, other) =
            (ResponseBudgets::default(), ServerId::from("slow"), ServerId::from("other"));
        let of_size = |size| Ok(Applied::remote(EntryId::default(), Bytes::from(vec![0; size])));
        let (large, small) = (of_size(20 << 20), of_size(100));
        let is_encoded = async |caller, response| {
            timeout(Duration::from_secs(1), budgets.encode(caller, response)).await.is_ok()
        };
        let unsent = budgets.encode(&slow, &large).await;
        assert!(!is_encoded(&slow, &large).await);
        assert!(is_encoded(&slow, &small).await && is_encoded(&other, &large).await);
        drop(unsent);
        assert!(is_encoded(&slow, &large).await);
    }
}
