//! Records the `cluster_name` with which a data directory last ran, to recognize a copy that is meant for another
//! cluster. All calls block.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::system::files;

pub(super) const FILE: &str = "cluster-name";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Record {
    pub(super) name: Option<String>,
}

pub(super) fn load(data_dir: &Path) -> Option<Record> {
    files::read_record(&data_dir.join(FILE))
}

/// Only logs a failure, because a server must start on a full disk.
pub(super) fn store(data_dir: &Path, name: Option<String>) {
    let record = Record { name };
    if load(data_dir).as_ref() != Some(&record)
        && let Err(error) = files::write_record(&data_dir.join(FILE), &record)
    {
        tracing::warn!(%error, "cannot record the cluster_name in the data directory");
    }
}
