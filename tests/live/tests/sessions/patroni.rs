//! Unmodified Patroni with two PostgreSQL servers.

use std::fs::{self, File};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use live_tests::agent::{free_port, run};
use live_tests::{Cluster, wait_for};
use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;

use super::clients::expect_success;
use super::kv_entry;

const PACKAGES: [&str; 3] = ["patroni[consul]==4.1.6", "py-consul==1.9.0", "psycopg2-binary==2.9.13"];
/// Patroni's smallest `ttl`.
const TTL: Duration = Duration::from_secs(20);
const LEADER_KEY: &str = "service/pg/leader";
/// The first eight digits of a WAL file's name are its timeline.
const TIMELINE: &str = "select left(pg_walfile_name(pg_current_wal_lsn()), 8)::int";

/// Forwards each connection to the first server that accepts it, because Patroni takes only one address.
fn proxy(servers: Arc<Mutex<Vec<String>>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = servers.lock().iter().find_map(|address| TcpStream::connect(address).ok());
            let Some(server) = server else { continue };
            let (client, server) = (Arc::new(client), Arc::new(server));
            for (from, to) in [(Arc::clone(&client), Arc::clone(&server)), (server, client)] {
                thread::spawn(move || {
                    let _ = io::copy(&mut &*from, &mut &*to);
                    let _ = to.shutdown(Shutdown::Both);
                });
            }
        }
    });
    address
}

/// A virtual environment with Patroni, and the user who runs it.
struct Installation {
    dir: TempDir,
    /// PostgreSQL's programs.
    bin: PathBuf,
    /// The user and group ids to switch to. PostgreSQL refuses to run as root.
    user: Option<(u32, u32)>,
}

impl Installation {
    fn new() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        let id = |flag| expect_success(Command::new("id").args([flag, "nobody"])).parse().expect("a number");
        let is_root = dir.path().metadata().expect("a directory").uid() == 0;
        let user = is_root.then(|| (id("-u"), id("-g")));
        chown(dir.path(), user.map(|user| user.0), None).expect("a new owner");
        let bin = expect_success(Command::new("pg_config").arg("--bindir")).into();
        let installation = Self { dir, bin, user };
        // Searching `PATH` as this user finds a Python that the user may run.
        expect_success(installation.command("python3").args(["-m", "venv", "python"]));
        let mut pip = Command::new(installation.path("python/bin/pip"));
        let output = pip.args(["install", "--quiet", "--retries", "1"]).args(PACKAGES).output().expect("pip");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        installation
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.env("HOME", self.dir.path()).current_dir(self.dir.path()).stdin(Stdio::null());
        if let Some((user, group)) = self.user {
            command.uid(user).gid(group);
        }
        command
    }
}

/// One Patroni process and its PostgreSQL server.
struct Database<'a> {
    installation: &'a Installation,
    name: &'a str,
    port: u16,
    patroni: Child,
}

impl<'a> Database<'a> {
    fn start(installation: &'a Installation, name: &'a str, consul: &str) -> Self {
        let port = free_port();
        let postgres = format!("127.0.0.1:{port}");
        let api = format!("127.0.0.1:{}", free_port());
        let configuration = json!({
            "scope": "pg",
            "name": name,
            "consul": {"host": consul},
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"ttl": TTL.as_secs(), "loop_wait": 2, "retry_timeout": 9}},
            "postgresql": {
                "listen": postgres,
                "connect_address": postgres,
                "data_dir": installation.path(name),
                "bin_dir": installation.bin,
                "authentication": {
                    "superuser": {"username": "postgres", "password": "test"},
                    "replication": {"username": "replicator", "password": "test"},
                },
                "pg_hba": ["host all all 127.0.0.1/32 md5", "host replication all 127.0.0.1/32 md5"],
                "parameters": {"unix_socket_directories": ""},
            },
            "watchdog": {"mode": "off"},
        });
        // JSON is valid YAML.
        let file = installation.path(&format!("{name}.yml"));
        fs::write(&file, configuration.to_string()).expect("failed to write the file");
        let log = File::create(file.with_extension("log")).expect("a log file");
        let mut command = installation.command(installation.path("python/bin/patroni"));
        command.arg(file).stderr(log.try_clone().expect("a log file")).stdout(log);
        Self { installation, name, port, patroni: command.spawn().expect("failed to run Patroni") }
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        let url = format!("postgresql://postgres:test@127.0.0.1:{}/postgres", self.port);
        let output =
            run(self.installation.command(self.installation.bin.join("psql")).args(["-XAtc", sql, &url]));
        let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    fn wait_for_result(&self, sql: &str, expected: &str) {
        wait_for(sql, || self.query(sql).and_then(|found| (found == expected).then_some(()).ok_or(found)));
    }

    /// Kills Patroni first, so that it cannot give up the leader key, and then aborts PostgreSQL.
    fn kill(&mut self) {
        let _ = self.patroni.kill();
        let _ = self.patroni.wait();
        let mut stop = self.installation.command(self.installation.bin.join("pg_ctl"));
        let _ = stop.args(["stop", "--mode", "immediate", "--pgdata", self.name]).output();
    }
}

impl Drop for Database<'_> {
    fn drop(&mut self) {
        self.kill();
        if thread::panicking() {
            let log = fs::read_to_string(self.installation.path(&format!("{}.log", self.name)));
            eprintln!("--- {} ---\n{}", self.name, log.unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL, Python and its package index"]
fn primary_survives_server_replacement_and_fails_over() {
    let installation = Installation::new();
    let mut cluster = Cluster::start(3);
    // Patroni talks to the leader, so it loses its connections too when that is killed.
    let leader = cluster.leader();
    let originals = [0, 1, 2].map(|offset| (leader + offset) % 3);
    let servers = Arc::new(Mutex::new(originals.map(|server| cluster.agents[server].http.clone()).to_vec()));
    let address = proxy(Arc::clone(&servers));

    let mut primary = Database::start(&installation, "p1", &address);
    wait_for("a primary", || primary.query("create table marks (mark text)"));
    let replica = Database::start(&installation, "p2", &address);
    replica.wait_for_result("select status from pg_stat_wal_receiver", "streaming");

    // A demotion restarts PostgreSQL, so even a short one changes the start time.
    let state = |cluster: &Cluster| {
        let key = kv_entry(&cluster.agents[cluster.leader()], LEADER_KEY);
        assert!(key["Session"].is_string(), "{key}");
        (
            key["Session"].clone(),
            key["CreateIndex"].clone(),
            primary.query("select pg_postmaster_start_time()"),
        )
    };
    let before = state(&cluster);
    let assert_undisturbed = |cluster: &Cluster, duration: Duration| {
        let start = Instant::now();
        while start.elapsed() < duration {
            assert_eq!(state(cluster), before);
            assert_eq!(primary.query(TIMELINE).as_deref(), Ok("1"));
            assert_eq!(replica.query("select pg_is_in_recovery()").as_deref(), Ok("t"));
            primary.query("insert into marks values ('before')").expect("a writable primary");
            thread::sleep(Duration::from_millis(500));
        }
    };

    // The leader is killed before its replacement starts. The other two leave after theirs has started.
    cluster.agents[leader].kill();
    assert_undisturbed(&cluster, TTL + TTL / 4);
    for old in originals {
        cluster.add(&format!("n{}", cluster.agents.len() + 1), &[]);
        if old != leader {
            cluster.agents[old]
                .request("PUT", "/v1/agent/leave", b"")
                .expect("a response")
                .ok()
                .expect("failed to leave");
            assert!(cluster.agents[old].wait_for_exit().success());
        }
        cluster.wait_until_stable();
        *servers.lock() =
            cluster.running().iter().map(|server| cluster.agents[*server].http.clone()).collect();
        assert_undisturbed(&cluster, TTL / 4);
    }
    assert_undisturbed(&cluster, TTL);

    let count = "select count(*) from marks";
    let rows = primary.query(count).expect("a count");
    replica.wait_for_result(count, &rows);
    let killed = Instant::now();
    primary.kill();
    wait_for("a failover", || replica.query("insert into marks values ('after')"));
    println!("the replica accepted a write {:.1?} after the kill", killed.elapsed());
    assert_eq!(replica.query(TIMELINE).as_deref(), Ok("2"));
    assert_eq!(replica.query(&format!("{count} where mark = 'before'")), Ok(rows));
    let key = kv_entry(&cluster.agents[cluster.leader()], LEADER_KEY);
    assert!(key["Session"].is_string() && key["Session"] != before.0, "{key}");
}
