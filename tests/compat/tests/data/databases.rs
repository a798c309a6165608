//! The data of the application in `sqlite.rs`.

use std::fs;
use std::path::Path;

use autopilot::Term;
use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, Context};
use live_tests::http::{get, request};
use live_tests::wait_for;
use serde::Serialize;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{
    DEPLOYS, SQLITE, UPGRADES, allow_replay, append, bind, decode_whole, find_child, in_parallel,
    is_before_0_1_5, read_record, remove_files, sqlite, unpack, use_any_ports,
};

/// A running server of `sqlite.rs`.
struct Rows<const EDITS: usize> {
    node: autopilot_sqlite::Node<sqlite::Insert<EDITS>>,
    runtime: Runtime,
}

impl<const EDITS: usize> Rows<EDITS> {
    fn start(data: &Path) -> Result<Self, String> {
        let runtime = Runtime::new().expect("a runtime");
        let builder = sqlite::builder().data_dir(data).configure(use_any_ports);
        let builder = builder.configure(|config| config.node_name = "n1".to_owned());
        let node = runtime.block_on(builder.start()).map_err(|error| format!("{error:?}"))?;
        Ok(Self { node, runtime })
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.node.addresses().http)
    }

    fn send(&self, method: &str, path: &str, body: &[u8]) -> String {
        wait_for(path, || request(method, &self.url(path), body)?.ok())
    }

    /// Returns the first row id and the number of the rows of `budgets` that have this value.
    fn budgets(&self, value: u32) -> (Option<u32>, u32) {
        wait_for("a read", || {
            let rows = autopilot_sqlite::read(&self.node, move |db| {
                let sql = "SELECT min(rowid), count(*) FROM budgets WHERE budget = ?1";
                db.query_one(sql, [value], |row| row.try_into())
            });
            self.runtime.block_on(rows).map_err(|error| error.to_string())
        })
    }

    /// Returns the number of commands that have run with a revision above 0.
    fn revised_commands(&self) -> u32 {
        self.budgets(2).1
    }

    fn stop(self) {
        self.runtime.block_on(self.node.stop());
    }
}

#[test]
fn sqlite_data_and_backups_open() {
    in_parallel(SQLITE, |(name, deleted)| {
        let dir = unpack(name);
        let data = dir.path().join("n1");
        remove_files(&data, deleted);
        let rows = Rows::<0>::start(&data).expect("the start");
        allow_replay(name, deleted, &rows.url(""));
        let case = format!("{name} without {deleted:?}");
        append(&rows.url("/rows")).assert_count(100, &case);
        rows.send("PUT", "/v1/snapshot", &fs::read(dir.path().join("backup.snap")).expect("the backup"));
        append(&rows.url("/rows")).assert_count(70, &case);
        rows.stop();
        // A rebuild from the snapshot would hide that the database was unreadable.
        assert_eq!(find_child(&data, "damaged"), None);
    });
}

/// From the log alone, this needs the change of format, and the leader's budget and revision in each command.
#[test]
fn sqlite_budgets_revisions_row_ids_and_format_index_are_kept() {
    // Release 0.1.3 has none of them.
    in_parallel(&SQLITE[3..], |(name, deleted)| {
        let dir = unpack(name);
        let data = dir.path().join("n1");
        let read_database = || -> (Vec<u8>, String) {
            let sql = "SELECT value, name FROM _autopilot_checkpoint, sqlite_schema
                       WHERE key = CAST('APf1' AS BLOB) AND type = 'index' AND tbl_name = 'budgets'";
            let db = Connection::open(data.join("sqlite.db")).expect("the database");
            db.query_one(sql, [], |row| row.try_into()).expect("the format's index, and one for the row ids")
        };
        let stored = read_database();
        remove_files(&data, deleted);
        let rows = Rows::<0>::start(&data).expect("the start");
        allow_replay(name, deleted, &rows.url(""));
        let revised = if is_before_0_1_5(name) { 0 } else { 100 };
        assert_eq!(rows.revised_commands(), revised, "{name} without {deleted:?}");
        rows.send("POST", "/rows", b"x");
        assert_eq!(rows.budgets(sqlite::BUDGET), (Some(8), 100), "{name} without {deleted:?}");
        assert_eq!(rows.node.format(), 3);
        rows.stop();
        assert_eq!(read_database(), stored, "{name} without {deleted:?}");
    });
}

#[test]
fn rejection_revision_and_leaders_are_kept() {
    for dir in UPGRADES.map(unpack) {
        let data = dir.path().join("n1");
        let sql =
            "SELECT substr(key, 5) FROM _autopilot_checkpoint WHERE substr(key, 1, 4) = CAST('APr1' AS BLOB)";
        let key =
            Connection::open(data.join("sqlite.db")).and_then(|db| db.query_one(sql, [], |row| row.get(0)));
        let rejected = u64::from_le_bytes(key.expect("one rejection"));
        let leaders = || {
            serde_json::from_value::<Vec<(Term, String)>>(read_record(&data.join("leaders"))).expect("a list")
        };
        let stored_leaders = leaders();
        assert_eq!(stored_leaders.len(), 2);

        let rows = Rows::<1>::start(&data).expect("the start");
        // While n2 is silent, its release is unknown, so a command gets the revision in the checkpoint.
        let before = rows.revised_commands();
        let times = append(&rows.url("/rows")).times;
        let added = rows.revised_commands() - before;
        assert!(times.contains(&added), "{added} revised commands after {times:?} writes");

        let response: Value =
            decode_whole(&rows.send("GET", &format!("/v1/agent/result?at={rejected}"), b""));
        assert_eq!(response["result"], "Rejected");

        let leaders = wait_for("the new term", || {
            Some(leaders()).filter(|it| *it != stored_leaders).ok_or_else(|| "no change".to_owned())
        });
        assert!(leaders.starts_with(&stored_leaders), "{leaders:?}");
        rows.stop();
    }
}

#[test]
fn last_server_with_a_state_stays() {
    for dir in UPGRADES.map(unpack) {
        let rows = Rows::<1>::start(&dir.path().join("n1")).expect("the start");
        let finding = "the states differ (n1 / n2)";
        wait_for(finding, || {
            let health = get(&rows.url("/v1/operator/autopilot/health"))?.body;
            if health.contains(finding) { Ok(()) } else { Err(health) }
        });
        let refusal = request("DELETE", &rows.url("/v1/operator/raft/peer?id=n2"), b"").expect("a response");
        assert!(refusal.status == 409 && refusal.body.contains("replicas differ"), "{}", refusal.body);
        rows.stop();
    }
}

#[test]
fn accepted_edit_of_a_script_admits_no_other() {
    for dir in UPGRADES.map(unpack) {
        let data = dir.path().join("n1");
        let refusal = Rows::<2>::start(&data).err().expect("a refusal");
        assert!(refusal.contains("migration 3 of this build"), "{refusal}");
        remove_files(&data, &["edited-scripts"]);
        Rows::<2>::start(&data).expect("the start").stop();
    }
}

#[test]
fn old_leader_sets_its_state_aside_before_a_snapshot_replaces_it() {
    const LOCK_PORT: u16 = 11820;
    let runtime = Runtime::new().expect("a runtime");
    for dir in DEPLOYS.map(unpack) {
        let _ports = bind(LOCK_PORT);
        let mut nodes = Vec::new();
        for number in [3, 2, 1] {
            let name = format!("n{number}");
            let gossip =
                nodes.iter().map(|node: &autopilot_sqlite::Node<_>| node.addresses().gossip.to_string());
            let builder = sqlite::extended_builder().data_dir(dir.path().join(&name)).join(gossip);
            let builder = builder.configure(use_any_ports).configure(move |config| {
                config.node_name = name;
                config.raft_addr.set_port(LOCK_PORT + number);
            });
            nodes.push(runtime.block_on(builder.start()).expect("the start"));
        }
        wait_for("the backup", || {
            let backup = find_child(&dir.path().join("n1"), "set-aside-").map(|it| it.join("backup.snap"));
            backup.filter(|it| it.exists()).ok_or_else(|| "there is none".to_owned())
        });
        for node in nodes {
            runtime.block_on(node.stop());
        }
    }
}

/// A build of `sqlite.rs` whose last script has changed.
#[derive(Serialize, serde::Deserialize)]
struct Edited(String);

impl Command for Edited {
    type Response = u32;

    const MIGRATIONS: &[&str] = &[
        sqlite::Insert::<0>::MIGRATIONS[0],
        sqlite::Insert::<0>::MIGRATIONS[1],
        "CREATE TABLE other (budget)",
    ];

    fn apply(self, _: &Connection, _: &Context) -> autopilot_sqlite::Result<u32> {
        Ok(0)
    }
}

#[test]
fn stored_checksums_refuse_an_edited_script() {
    let runtime = Runtime::new().expect("a runtime");
    for (name, deleted) in SQLITE[3..].iter().filter(|(_, deleted)| !deleted.contains(&"snapshots")) {
        let dir = unpack(name);
        let data = dir.path().join("n1");
        remove_files(&data, deleted);
        let builder = autopilot_sqlite::builder::<Edited>("rows").data_dir(&data).configure(use_any_ports);
        let refusal = format!("{:?}", runtime.block_on(builder.start()).err());
        assert!(refusal.contains("migration 3 of this build"), "{name} without {deleted:?}: {refusal}");
    }
}
