//! Damages whatever is found in a data directory, so that a new kind of file is covered without a change here.

use std::fs::{self, Permissions};
use std::io::Read;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use anyhow::Result;
use live_tests::faults::files;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::executor::Executor;
use crate::cluster::{Integrity, SET_ASIDE, copy};
use crate::label::label;
use crate::plan::{Damage, Moment, Step};

/// The directory, beside a server's configuration file, with its data from before the first step.
const OLDER_COPY: &str = "older-copy";

/// Returns a relative path without the indexes and times in its names, such as `snapshots/*/state.bin`.
fn kind(path: &Path) -> String {
    let generalize = |name: &str| {
        name.find(|it: char| it.is_ascii_digit()).map_or(name.to_owned(), |at| format!("{}*", &name[..at]))
    };
    Vec::from_iter(path.to_string_lossy().split('/').map(generalize)).join("/")
}

/// Returns whether a file or directory holds more than a block of data, and not only reserved space.
fn is_large(path: &Path) -> bool {
    let mut block = [0; 4096];
    let is_read = fs::File::open(path).and_then(|mut file| file.read_exact(&mut block)).is_ok();
    (is_read && block != [0; 4096]) || files::walk(path).iter().any(|path| is_large(path))
}

impl Executor {
    pub(super) fn copy_data(&self) -> Result<()> {
        for server in &self.cluster.servers {
            server.copy_data(&server.control.join(OLDER_COPY))?;
        }
        Ok(())
    }

    pub(super) fn damage(
        &mut self,
        damage: Damage,
        moment: Moment,
        servers: &[usize],
        step: &Step,
    ) -> Result<bool> {
        let body = |run: &mut Self| {
            let damaged =
                Vec::from_iter(servers.iter().copied().filter(|it| run.damage_one(*it, damage, step.choice)));
            if step.action.lasts() && !damaged.is_empty() {
                run.inject(step.action, &damaged, step.for_s.into())?;
            }
            Ok(!damaged.is_empty())
        };
        match moment {
            Moment::Running => body(self),
            Moment::Stopped => self.restart(servers, body),
        }
    }

    /// Chooses by rendezvous hashing, so that all servers of a step and all replays choose the same kind of file.
    fn choose_file(&self, server: usize, damage: Damage, choice: u16) -> Option<PathBuf> {
        let server = &self.cluster.servers[server];
        let data = server.data();
        let older = server.control.join(OLDER_COPY);
        let found =
            files::walk(&data).into_iter().filter_map(|path| Some(path.strip_prefix(&data).ok()?.to_owned()));
        let found = found.filter(|path| match damage {
            // Nothing reads the evidence of earlier repairs and rejoins.
            _ if [".damaged-", ".replaced-", SET_ASIDE]
                .iter()
                .any(|it| path.to_string_lossy().contains(it)) =>
            {
                false
            }
            Damage::Flip | Damage::Truncate | Damage::ZeroEnd => {
                data.join(path).metadata().is_ok_and(|it| it.is_file() && it.len() > 0)
            }
            Damage::OlderCopy => {
                let modified = |dir: &Path| dir.join(path).metadata().and_then(|it| it.modified()).ok();
                older.join(path).is_dir()
                    || modified(&older).is_some_and(|then| Some(then) != modified(&data))
            }
            Damage::Delete | Damage::OtherOwner => true,
        });
        let score = |text: &str| {
            let seed = u64::from(crc32fast::hash(text.as_bytes())) << 16 | u64::from(choice);
            Xoshiro256PlusPlus::seed_from_u64(seed).random::<u64>()
        };
        // Within a kind, the newest file is usually the one in use.
        found.max_by_key(|path| {
            // Half of the steps prefer the few files that hold the data to the many small ones.
            let is_preferred = choice % 2 == 1 && is_large(&data.join(path));
            (
                is_preferred,
                score(&kind(path)),
                choice.is_multiple_of(4).then(|| score(&path.to_string_lossy())),
                path.clone(),
            )
        })
    }

    /// Leaves a majority of the voters their logs, and one of them everything, so that the cluster must heal by itself.
    fn may_become(&self, server: usize, integrity: Integrity) -> bool {
        let others = |worst| self.cluster.voters_with(worst).into_iter().filter(|voter| *voter != server);
        let has_source = others(Integrity::Intact).any(|voter| !self.cluster.truth.servers[voter].diverged);
        match integrity {
            Integrity::Intact => true,
            Integrity::StateDamaged => has_source,
            Integrity::Damaged => {
                has_source && self.cluster.is_majority(others(Integrity::StateDamaged).count())
            }
        }
    }

    fn damage_one(&mut self, index: usize, damage: Damage, choice: u16) -> bool {
        let Some(file) = self.choose_file(index, damage, choice) else { return false };
        let is_sqlite = file.to_string_lossy().starts_with("sqlite.db");
        let integrity = match damage {
            Damage::OtherOwner => Integrity::Intact,
            _ if is_sqlite || file.starts_with("snapshots") || file.starts_with("state.redb") => {
                Integrity::StateDamaged
            }
            _ => Integrity::Damaged,
        };
        // SQLite's pages have no checksums, so it may take a comparison to find the damage.
        let may_diverge = is_sqlite && integrity != Integrity::Intact;
        let is_second =
            self.cluster.truth.servers.iter().enumerate().any(|(other, it)| it.diverged && other != index);
        if !self.may_become(index, integrity) || (may_diverge && is_second) {
            return false;
        }
        let server = &self.cluster.servers[index];
        let path = server.data().join(&file);
        let older = server.control.join(OLDER_COPY).join(&file);
        let length = files::used_length(&path).unwrap_or(0);
        let offset = (length * u64::from(choice)) >> u16::BITS;
        let result = match damage {
            Damage::Flip => files::flip_bit(&path, offset),
            Damage::Truncate => files::truncate(&path, offset),
            Damage::ZeroEnd => files::zero_from(&path, offset),
            Damage::Delete => files::delete(&path),
            Damage::OlderCopy => files::delete(&path).and_then(|()| copy(&older, &path)),
            Damage::OtherOwner => chown(&path, Some(0), Some(0))
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o700))),
        };
        // On a full or busy disk, the damage may be partial.
        let detail = match result.and_then(|()| Ok(nix::unistd::syncfs(fs::File::open(server.disk.path())?)?))
        {
            Err(error) => format!(" ({error})"),
            Ok(()) if matches!(damage, Damage::Flip | Damage::Truncate | Damage::ZeroEnd) => {
                format!(" at byte {offset} of {length}")
            }
            Ok(()) => String::new(),
        };
        self.journal.note(format_args!("{} {} of {}{detail}", label(&damage), file.display(), server.name));
        self.journal.count(format!("damaged/{}", kind(&file).replace('/', ":")));
        let now = self.journal.now();
        let truth = &mut self.cluster.truth;
        truth.onset = now;
        truth.changed = now;
        let truth = &mut truth.servers[index];
        truth.integrity = truth.integrity.max(integrity);
        truth.unable_to_repair = now;
        truth.diverged |= may_diverge;
        truth.was_damaged |= integrity != Integrity::Intact;
        true
    }
}
