//! Histories are linearizable, and no acknowledged write is lost unless it was forfeited.

use std::collections::BTreeSet;

use simulation::linearizable::{self, Operation, STEPS_MAX, Verdict};

use super::porcupine;
use crate::cluster::{Cluster, Forfeit};
use crate::journal::Seconds;
use crate::workload::{PERIOD, SET_PREFIX, Write};

/// Lists the keys of the set with this consistency mode.
pub(crate) fn list_set(cluster: &Cluster, server: usize, mode: &str) -> Option<BTreeSet<String>> {
    let response =
        cluster.workload.request(server, "GET", &format!("kv/{SET_PREFIX}?keys&{mode}"), "").ok()?;
    if response.status == 404 {
        Some(BTreeSet::new())
    } else {
        serde_json::from_str(&response.ok().ok()?).ok()
    }
}

fn forfeits(cluster: &Cluster) -> Vec<Forfeit> {
    let has_recovered = cluster.roles.clusters.len() > 1;
    cluster.truth.forfeits.iter().copied().filter(|forfeit| has_recovered || !forfeit.is_recovery).collect()
}

/// Compares the set with its writes. Returns `false` if it cannot be read.
pub(crate) fn check_set(cluster: &Cluster) -> bool {
    let writes = cluster.workload.records.lock().set.clone();
    let Some(stored) = list_set(cluster, cluster.serving(), "consistent") else { return false };
    cluster.journal.count("checked/acknowledged-writes");
    let lost = lost(&writes, &stored, &forfeits(cluster), &cluster.roles.latest.cluster);
    if let (Some(first), Some(last)) = (lost.first(), lost.last()) {
        let count = lost.len();
        let key = &first.key;
        let from = first.returned;
        let to = last.returned;
        let message = format!(
            "{count} writes that were acknowledged from {from:.1} to {to:.1} s are missing, first {key}"
        );
        cluster.journal.violation("history/lost-write", message);
    }
    if let Some(Write { key, returned, .. }) =
        writes.iter().find(|it| !it.acknowledged && stored.contains(&it.key))
    {
        cluster.journal.violation(
            "history/refused-write-applied",
            format!("{key} exists, but was refused at {returned:.1} s"),
        );
    }
    true
}

fn lost<'a>(
    writes: &'a [Write],
    stored: &BTreeSet<String>,
    forfeits: &[Forfeit],
    cluster: &str,
) -> Vec<&'a Write> {
    let is_forfeited = |write: &Write| {
        let overlaps = |it: &&Forfeit| write.returned >= it.from && write.sent <= it.to;
        forfeits.iter().filter(overlaps).any(|forfeit| !forfeit.is_recovery || write.cluster != cluster)
    };
    writes.iter().filter(|it| it.acknowledged && !stored.contains(&it.key) && !is_forfeited(it)).collect()
}

/// Checks the histories of the registers and, if the porcupine program exists, of the lock.
pub(crate) fn check_linearizable(cluster: &Cluster) -> std::io::Result<()> {
    let porcupine = &cluster.site.root.join("bin/porcupine");
    let journal = &cluster.journal;
    let forfeits = forfeits(cluster);
    let records = cluster.workload.records.lock();
    // Requests for a key may return two periods after its own.
    let counts =
        |at: Seconds| !forfeits.iter().any(|it| at + 3.0 * PERIOD >= it.from && at <= it.to + PERIOD);
    let history: Vec<Operation> =
        records.registers.iter().filter(|it| counts(f64::from(it.key) * PERIOD)).cloned().collect();
    if let Some((at, text)) = records.regressions.iter().find(|(at, _)| counts(*at)) {
        journal.violation("history/stale-read-regressed", format!("{text}, at {at:.1} s"));
    }
    match linearizable::check(&history, STEPS_MAX) {
        Verdict::Linearizable if history.is_empty() => return Ok(()),
        Verdict::Linearizable => journal.count("checked/linearizable"),
        Verdict::Unknown { key } => {
            journal.violation("history/undecided", format!("register/{key} has too many orders"));
        }
        Verdict::Violation(violation) => {
            let history = Vec::from_iter(history.iter().filter(|it| it.key == violation.key).cloned());
            let short =
                Vec::from_iter(linearizable::shorten(&history, STEPS_MAX).iter().map(Operation::to_string));
            journal.violation("history/not-linearizable", format!("in µs, by server: {}", short.join("; ")));
        }
    }
    let mut models = vec![("keys", porcupine::encode(&history))];
    if records.locks_started.is_some_and(|at| forfeits.iter().all(|forfeit| forfeit.to <= at)) {
        let is_void = |it: &serde_json::Value| {
            it["Result"] == "refused" || (it["Kind"] == "read" && it["Result"] == "unknown")
        };
        models.push(("locks", records.locks.iter().filter(|it| !is_void(it)).cloned().collect()));
    }
    for (model, history) in models.iter().filter(|_| porcupine.exists()) {
        match porcupine::objection(porcupine, model, history, journal.dir())? {
            None => journal.count(format!("checked/porcupine-{model}")),
            Some(text) => journal.violation(&format!("history/porcupine-{model}"), text),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_write_is_lost_unless_forfeited() {
        let write =
            Write { key: "a".into(), sent: 4.0, returned: 6.0, acknowledged: true, cluster: "old".into() };
        let is_lost = |from, to, is_recovery, cluster| {
            !lost(
                std::slice::from_ref(&write),
                &BTreeSet::new(),
                &[Forfeit { from, to, is_recovery }],
                cluster,
            )
            .is_empty()
        };
        assert!(is_lost(7.0, 9.0, false, "old"), "the backup has it");
        assert!(is_lost(1.0, 3.0, false, "old"), "it followed the restore");
        assert!(!is_lost(5.0, 9.0, false, "old"));
        assert!(!is_lost(1.0, 9.0, true, "new"));
        assert!(is_lost(1.0, 9.0, true, "old"), "the recovered cluster acknowledged it");
    }
}
