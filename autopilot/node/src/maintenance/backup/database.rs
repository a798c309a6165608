//! The steps before and after the restore of a database, whose import can fail and takes long.

use std::fs::File;
use std::io::{self, BufReader, Seek};
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use raft::{LogIndex, ServerId};

use crate::cluster::replica::Replica;
use crate::cluster::reports::fetch::{fetch, fetch_all};
use crate::machine::envelope;
use crate::machine::on_disk::trial::RestoreTrial;
use crate::system::files;

/// How long a member may import no row. It must first receive the snapshot, and delete its old rows.
const PATIENCE: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Tries a staged backup of the format `from` in a scratch database, and makes room for its restore. Returns the file to
/// restore, at its end, and the format of its rows.
pub(super) async fn try_restore(
    replica: &Replica,
    trial: &Arc<dyn RestoreTrial>,
    mut staged: File,
    from: u32,
) -> Result<(File, u32), ApiError> {
    let (trial, data_dir) = (Arc::clone(trial), replica.config.data_dir.clone());
    let to = from.max(replica.progress.format());
    let run = move || {
        staged.rewind()?;
        let mut input = BufReader::new(&staged);
        let mut migrated = tempfile::tempfile_in(&data_dir)?;
        envelope::copy_sessions(&mut input, &mut migrated)?;
        let (mut file, format, bytes) = match trial.run(&mut input, from, to, &mut migrated)? {
            Some(tried) => (if tried.is_migrated { migrated } else { staged }, to, tried.bytes),
            None => {
                tracing::warn!("the backup is decoded but not tried, because `open` ignores its directory");
                (staged, from, 0)
            }
        };
        Ok((bytes + file.seek(io::SeekFrom::End(0))?, file, format))
    };
    let tried = async {
        let (bytes, file, format) = files::unblock(run).await?;
        check_followers(replica, bytes).await?;
        replica.budget.make_room(bytes).await.map(|()| (file, format))
    };
    tried.await.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => {
            ApiError::DiskFull(format!("nothing was restored: the backup does not fit: {error}"))
        }
        _ => ApiError::BadRequest(format!("nothing was restored: the database rejects the backup: {error}")),
    })
}

/// Fails if voters lack the space for the import, and those that have it are no quorum.
async fn check_followers(Replica { cluster, raft, .. }: &Replica, bytes: u64) -> io::Result<()> {
    let configuration = raft.configuration().configuration;
    let reports = fetch_all(cluster).await;
    let followers =
        reports.iter().flatten().filter(|it| it.id != cluster.id && configuration.is_voter(&it.id));
    let shortages: Vec<_> =
        followers.clone().filter_map(|it| it.shortage(&cluster.name(&it.id), bytes)).collect();
    if !shortages.is_empty() && 1 + followers.count() - shortages.len() < configuration.quorum() {
        return Err(io::Error::new(io::ErrorKind::StorageFull, shortages.join("; ")));
    }
    Ok(())
}

/// Waits until a quorum has imported the snapshot at this index.
pub(super) async fn wait_for_quorum(replica: &Replica, index: LogIndex) -> Result<(), ApiError> {
    let configuration = replica.raft.configuration().configuration;
    let waits = configuration
        .voters()
        .map(|it| replica.while_working(&it.id, PATIENCE, applied(replica, &it.id, index)));
    let mut waits = waits.collect::<FuturesUnordered<_>>();
    let mut missing = configuration.quorum();
    while missing > 0 {
        let Some(Some(result)) = replica.halted.run_until_cancelled(waits.next()).await else {
            return Err(ApiError::Applied(
                "no quorum has imported the backup yet; start any server that has stopped, and see `autopilot operator autopilot health`".to_owned(),
            ));
        };
        missing -= usize::from(result.is_some());
    }
    Ok(())
}

async fn applied(replica: &Replica, member: &ServerId, index: LogIndex) {
    // A member that reports no index is not waited for.
    while fetch(&replica.cluster, member)
        .await
        .is_none_or(|it| it.applied_index.is_some_and(|at| at < index.0))
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
