//! The background tasks that handle low disk space.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::params::encode;
use axum::http::Method;
use raft::core::Role;
use raft::{RepairError, ServerId};
use tokio::sync::Notify;

use super::DiskGuard;
use super::usage::look;

/// How often to check the disk and report a shortage to the leader.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// How often to snapshot to compact the log, or to transfer leadership to a server with space.
const TIDY_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the server stops.
pub(crate) async fn run(guard: Arc<DiskGuard>) {
    let early = Notify::new();
    tokio::join!(watch(&guard, &early), tell(&guard), tidy(&guard), compact_early(&guard, &early));
}

async fn compact_early(guard: &DiskGuard, early: &Notify) {
    loop {
        early.notified().await;
        compact(guard).await;
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

async fn compact(guard: &DiskGuard) {
    if matches!(guard.raft.compact_to_checkpoint().await, Err(RepairError::Refused(_)))
        && let Err(error) = guard.raft.snapshot().await
    {
        tracing::debug!(%error, "cannot take a snapshot to compact the log");
    }
}

async fn watch(guard: &DiskGuard, early: &Notify) {
    let mut unkept = false;
    loop {
        let (data_dir, was) = (guard.config.data_dir.clone(), guard.own().is_some());
        let logged = guard.raft.current_metrics().bytes_since_snapshot as u64;
        let looked = tokio::task::spawn_blocking(move || look(&data_dir, logged, was)).await;
        match looked.expect("the disk check does not panic") {
            Ok((look, short, kept)) => {
                if let Err(error) = kept
                    && !std::mem::replace(&mut unkept, true)
                {
                    tracing::warn!(%error, "cannot reserve emergency disk space");
                }
                *guard.own.lock() = short.then(|| {
                    let (name, left) = (&guard.config.node_name, (look.free + look.kept) >> 20);
                    format!("{name} has {left} MiB left for {}", guard.config.data_dir.display())
                });
                if short != was {
                    tell_of(guard, short);
                }
                if !short && look.is_log_too_long(guard.config.raft.snapshot_threshold_bytes as u64) {
                    early.notify_waiters();
                }
            }
            Err(error) => tracing::debug!(%error, "cannot determine the free disk space"),
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

fn tell_of(guard: &DiskGuard, short: bool) {
    match guard.own() {
        Some(why) if short => tracing::warn!(
            "low disk space: {why}; once no quorum has enough space, writes that add data are rejected; reads and \
             deletes continue"
        ),
        _ => tracing::info!("disk space is no longer low"),
    }
}

/// Reports to the leader while disk space is low.
async fn tell(guard: &DiskGuard) {
    let id = encode(guard.raft.id().as_str(), "");
    loop {
        tokio::time::sleep(LOOK_INTERVAL).await;
        let leads = guard.raft.current_metrics().role == Role::Leader;
        if let Some(why) = guard.own().filter(|_| !leads)
            && let Err(error) = guard
                .leader
                .expect(Method::PUT, super::PATH, &format!("id={id}&why={}", encode(&why, "")))
                .await
        {
            tracing::debug!(%error, "cannot report low disk space to the leader");
        }
    }
}

/// While space is low, compacts the log and transfers leadership to a server with space.
async fn tidy(guard: &DiskGuard) {
    loop {
        tokio::time::sleep(TIDY_INTERVAL).await;
        let short = guard.short();
        if short.is_empty() {
            continue;
        }
        if guard.raft.current_metrics().role == Role::Leader {
            // Only a new snapshot evicts old ones, and it needs a new entry.
            let _ = guard.raft.barrier().await;
            if short.contains_key(guard.raft.id()) && guard.refusal().is_none() {
                hand_over(guard, &short).await;
            }
        }
        if short.contains_key(guard.raft.id()) {
            compact(guard).await;
        }
    }
}

async fn hand_over(guard: &DiskGuard, short: &BTreeMap<ServerId, String>) {
    let heir = {
        let metrics = guard.raft.current_metrics();
        let voters = metrics.configuration.voters().filter(|voter| !short.contains_key(&voter.id));
        let match_of = |id: &ServerId| metrics.peers.get(id).map(|peer| peer.match_id);
        voters.map(|voter| voter.id.clone()).max_by_key(match_of)
    };
    if let Some(heir) = heir {
        match guard.raft.transfer_leadership(Some(heir.clone())).await {
            Ok(()) => tracing::info!(%heir, "transferred leadership to a server with enough disk space"),
            Err(error) => {
                tracing::warn!(%heir, %error, "cannot transfer leadership to a server with enough disk space");
            }
        }
    }
}
