//! Servers of both kinds as processes, driven by lines: one order in, one answer out.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::{LazyLock, mpsc};

use live_tests::agent::free_port;
use live_tests::{PATIENCE, go, wait};
use tempfile::TempDir;

/// The server built on hashicorp/raft.
static THEIRS: LazyLock<PathBuf> =
    LazyLock::new(|| go::build("tests/mixed/hashicorp", env!("CARGO_TARGET_TMPDIR")));

/// What a server is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The `raft` crate.
    Ours,
    /// The Go module hashicorp/raft.
    Theirs,
}

impl Kind {
    pub(crate) const fn other(self) -> Self {
        match self {
            Self::Ours => Self::Theirs,
            Self::Theirs => Self::Ours,
        }
    }

    fn program(self) -> PathBuf {
        match self {
            Self::Ours => env!("CARGO_BIN_EXE_raft-member").into(),
            Self::Theirs => THEIRS.clone(),
        }
    }
}

#[derive(Debug)]
struct Process {
    child: Child,
    orders: ChildStdin,
    answers: mpsc::Receiver<String>,
}

/// A server that runs or ran.
#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) kind: Kind,
    address: String,
    data: PathBuf,
    process: Option<Process>,
}

impl Member {
    fn new(folder: &Path, id: String, kind: Kind) -> Self {
        let data = folder.join(&id);
        Self { id, kind, address: format!("127.0.0.1:{}", free_port()), data, process: None }
    }

    /// Starts it with the data that it has. With founders it begins a cluster of them.
    fn start(&mut self, founders: Option<&str>) {
        std::fs::create_dir_all(&self.data).expect("a folder");
        let log = File::options().create(true).append(true).open(self.log()).expect("a log file");
        let mut command = Command::new(self.kind.program());
        command.args([&self.id, &self.address]).arg(&self.data).args(founders);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log).spawn().expect("it runs");
        let (orders, output) = (child.stdin.take().expect("a pipe"), child.stdout.take().expect("a pipe"));
        let (sender, answers) = mpsc::channel();
        std::thread::spawn(move || {
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            lines.map(|line| sender.send(line)).take_while(Result::is_ok).for_each(drop);
        });
        self.process = Some(Process { child, orders, answers });
        assert_eq!(self.answer().as_deref(), Ok("ready"), "{} starts", self.id);
    }

    fn log(&self) -> PathBuf {
        self.data.with_extension("log")
    }

    pub(crate) const fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Kills it with SIGKILL and waits until it is gone.
    pub(crate) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }

    fn answer(&self) -> Result<String, String> {
        let process = self.process.as_ref().ok_or("it does not run")?;
        match process.answers.recv_timeout(PATIENCE) {
            Ok(answer) => match answer.strip_prefix("error: ") {
                Some(error) => Err(format!("{}: {error}", self.id)),
                None => Ok(answer),
            },
            Err(mpsc::RecvTimeoutError::Disconnected) => panic!("{} has ended", self.id),
            Err(mpsc::RecvTimeoutError::Timeout) => panic!("{} does not answer", self.id),
        }
    }

    /// Gives it an order and waits for the answer.
    pub(crate) fn ask(&self, order: &str) -> Result<String, String> {
        let mut orders = &self.process.as_ref().ok_or("it does not run")?.orders;
        writeln!(orders, "{order}").map_err(|error| format!("{}: {error}", self.id))?;
        self.answer()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.log()).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- {} ({:?}) ---\n{}",
                self.id,
                self.kind,
                lines[lines.len().saturating_sub(30)..].join("\n")
            );
        }
    }
}

/// A cluster, and what was written to it.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) members: Vec<Member>,
    written: BTreeMap<String, String>,
    /// Servers that there ever were.
    count: usize,
    folder: TempDir,
}

impl Cluster {
    /// Starts servers of these kinds; the first one founds the cluster.
    pub(crate) fn found(kinds: [Kind; 3]) -> Self {
        let folder = TempDir::new().expect("a temporary folder");
        let mut cluster = Self { members: Vec::new(), written: BTreeMap::new(), count: 0, folder };
        for kind in kinds {
            cluster.enter(kind);
        }
        let founders: Vec<String> =
            cluster.members.iter().map(|member| format!("{}={}", member.id, member.address)).collect();
        // The founder last, so that it finds the others.
        for member in &mut cluster.members[1..] {
            member.start(None);
        }
        cluster.members[0].start(Some(&founders.join(",")));
        cluster
    }

    fn enter(&mut self, kind: Kind) -> &mut Member {
        self.count += 1;
        self.members.push(Member::new(self.folder.path(), format!("n{}", self.count), kind));
        self.members.last_mut().expect("it was just added")
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_up())
    }

    fn seek_leader(&self) -> Result<&Member, String> {
        let leads = |member: &&Member| member.ask("leads").is_ok_and(|answer| answer == "true");
        self.running().find(leads).ok_or_else(|| "nobody leads".to_owned())
    }

    /// Has a server of this kind lead, and gives its place.
    pub(crate) fn lead_by(&self, kind: Kind) -> usize {
        wait("a leader of the other kind", || {
            let leader = self.seek_leader()?;
            if leader.kind == kind {
                return Ok(self.members.iter().position(|member| member.id == leader.id).expect("a member"));
            }
            let heir = self.running().find(|member| member.kind == kind).expect("one of this kind runs");
            leader.ask(&format!("transfer {}", heir.id))?;
            Err(format!("{} was told to take over", heir.id))
        })
    }

    /// Gives the leader an order until it is carried out.
    pub(crate) fn order(&self, order: &str) {
        wait(order, || self.seek_leader()?.ask(order));
    }

    /// Writes more entries than are kept behind a snapshot.
    pub(crate) fn write(&mut self, mark: &str) {
        for number in 0..12 {
            let (key, value) = (format!("{mark}-{number}"), format!("value-{number}"));
            self.order(&format!("put {key}={value}"));
            self.written.insert(key, value);
        }
    }

    /// Waits until every running server holds everything that was written, and knows the same members.
    pub(crate) fn agree(&self) {
        let pairs = self.written.iter().map(|(key, value)| format!("{key}={value} "));
        let content: String = pairs.collect();
        let mut ids: Vec<String> = self.members.iter().map(|member| format!("{}:voter", member.id)).collect();
        ids.sort();
        for member in self.running() {
            for (order, wanted) in [("content", &content), ("members", &ids.join(" "))] {
                wait(order, || {
                    let found = member.ask(order)?;
                    if found == *wanted {
                        Ok(())
                    } else {
                        Err(format!("{} has {found}, not {wanted}", member.id))
                    }
                });
            }
        }
    }

    /// Starts a server with an empty disk and has the leader take it in; gives its place.
    pub(crate) fn add(&mut self, kind: Kind) -> usize {
        let newcomer = self.enter(kind);
        newcomer.start(None);
        let order = format!("add {} {}", newcomer.id, newcomer.address);
        self.order(&order);
        self.members.len() - 1
    }

    /// Has the leader remove a server, and stops it.
    pub(crate) fn remove(&mut self, which: usize) {
        let id = self.members[which].id.clone();
        wait("the removal", || {
            let leader = self.seek_leader()?;
            // An order whose end nobody saw may have been carried out.
            if !leader.ask("members")?.contains(&id) {
                return Ok(());
            }
            leader.ask(&format!("remove {id}"))?;
            Err("it may have gone".to_owned())
        });
        self.members.remove(which);
    }

    /// Starts a server again, with the data that it has.
    pub(crate) fn restart(&mut self, which: usize) {
        self.members[which].start(None);
    }
}
