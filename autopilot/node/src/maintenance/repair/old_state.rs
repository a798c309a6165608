//! Keeps the state that a rebuild or a recovery replaces.
//!
//! The archive is `state.replaced-TIME` in the data directory. It is written only if four times the state's size is free, and
//! in a rebuild only if the cluster can commit.

use std::io;
use std::sync::Arc;

use crate::cluster::replica::Replica;
use crate::maintenance::backup::archive;
use crate::system::disk::evidence;
use crate::system::files;

/// Saves this server's state as a backup archive, and returns a message that says where. A failure does not prevent the
/// repair.
pub(crate) async fn save(Replica { application, budget, progress, raft, stopping, .. }: &Replica) -> String {
    if progress.unreadable.lock().is_some() {
        return format!("its damaged database is set aside in {}", budget.data_dir.display());
    }
    let (data_dir, application, stopping) = (budget.data_dir.clone(), application.clone(), stopping.clone());
    let path = data_dir.join(format!("state.{}", evidence::replaced_suffix()));
    let description = format!("its old state is in {}", path.display());
    let save = async {
        let budget = Arc::clone(budget);
        if !files::unblock(move || budget.has_room_for_evidence()).await? {
            return Err(io::Error::other("the repair needs the disk space"));
        }
        let snapshot = archive::open_current(raft).await.map_err(io::Error::other)?;
        files::unblock(move || {
            archive::write(&path, snapshot, &application, &stopping).map(|_| evidence::prune(&data_dir))
        })
        .await
    };
    save.await.map_or_else(|error| format!("its old state could not be kept: {error}"), |()| description)
}
