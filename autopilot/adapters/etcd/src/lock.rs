//! A lease-based lock in etcd. Only the watcher that holds it may make changes.

use std::time::Duration;

use autopilot::ClusterError;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::client::MemberClient;
use crate::error::CallError;
use crate::wire::{Lease, Number, Transaction, base64};

pub(crate) const KEY: &str = "/autopilot/lock";
/// The lock expires after this time unless its holder renews it.
pub(crate) const TTL: Duration = Duration::from_secs(10);

pub(crate) enum Holder {
    /// This watcher. If the lease has changed, another watcher may have held the lock in between.
    Local {
        lease: Number,
    },
    Other {
        name: String,
    },
}

pub(crate) struct Lock {
    name: String,
    /// The lease most recently granted to this watcher. Only etcd knows whether the lock key is attached to it.
    lease: Mutex<Option<Number>>,
}

impl Lock {
    pub(crate) fn new(name: String) -> Self {
        Self { name, lease: Mutex::default() }
    }

    fn lease(&self) -> Option<Number> {
        *self.lease.lock()
    }

    /// Renews the lock, or acquires it if it is free. Neither renewing nor waiting writes to etcd.
    pub(crate) async fn try_acquire(&self, leader: &MemberClient) -> Result<Holder, CallError> {
        let mut entry = leader.get(KEY).await?;
        // A lock key that `etcdctl make-mirror` has copied has no lease and would never expire, so it counts as free.
        if entry.as_ref().is_none_or(|entry| entry.lease == Number(0)) {
            let Lease { id } = leader.write("lease/grant", json!({ "TTL": TTL.as_secs() })).await?;
            *self.lease.lock() = Some(id);
            // A missing key also has lease 0.
            let is_free = json!({ "key": base64(KEY), "target": "LEASE", "lease": "0" });
            let put = json!({ "key": base64(KEY), "value": base64(&self.name), "lease": id.to_decimal() });
            put_if(leader, &is_free, &put).await?;
            entry = leader.get(KEY).await?;
        }
        match entry {
            Some(entry) if Some(entry.lease) != self.lease() => {
                Ok(Holder::Other { name: String::from_utf8_lossy(&entry.value()).into_owned() })
            }
            Some(entry) if renew(leader, entry.lease).await? => Ok(Holder::Local { lease: entry.lease }),
            _ => Err(CallError::NotSent("the lease has expired".to_owned())),
        }
    }

    /// Writes a key if this watcher holds the lock, and renews the lock for [`TTL`].
    pub(crate) async fn put(
        &self,
        leader: &MemberClient,
        key: &str,
        value: &[u8],
    ) -> Result<(), ClusterError> {
        let lost = || ClusterError::Refused { reason: "this watcher does not hold the lock".to_owned() };
        let lease = self.lease().ok_or_else(lost)?;
        let is_held = json!({ "key": base64(KEY), "target": "LEASE", "lease": lease.to_decimal() });
        let put = json!({ "key": base64(key), "value": base64(value) });
        let written = renew(leader, lease).await.map_err(CallError::unavailable)?
            && put_if(leader, &is_held, &put).await.map_err(CallError::unavailable)?;
        written.then_some(()).ok_or_else(lost)
    }

    /// Releases the lock so that another watcher can take over immediately. If that fails, the lease expires.
    pub(crate) async fn release(&self, leader: &MemberClient) {
        if let Some(lease) = self.lease() {
            let _ = leader.write::<Value>("lease/revoke", json!({ "ID": lease.to_decimal() })).await;
        }
    }
}

/// Returns false if the lease has expired.
async fn renew(leader: &MemberClient, lease: Number) -> Result<bool, CallError> {
    let response: Value = leader.write("lease/keepalive", json!({ "ID": lease.to_decimal() })).await?;
    Ok(response["result"]["TTL"].as_str().and_then(|ttl| ttl.parse::<i64>().ok()).is_some_and(|ttl| ttl > 0))
}

async fn put_if(leader: &MemberClient, condition: &Value, put: &Value) -> Result<bool, CallError> {
    let request = json!({ "compare": [condition], "success": [{ "request_put": put }] });
    Ok(leader.write::<Transaction>("kv/txn", request).await?.succeeded)
}
