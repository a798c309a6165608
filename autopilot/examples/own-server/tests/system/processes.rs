//! Runs three servers behind nginx, while a client writes and retries through any of them.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

/// Only a hang takes this long.
const DEADLINE: Duration = Duration::from_secs(180);
const AUTHORIZATION: &str = "Bearer secret";

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Server `n` is advertised as `localhost` with the port `first_port + n`, where nginx listens.
struct Site {
    first_port: u16,
    /// The IP address of the servers themselves.
    host: &'static str,
    nginx: Option<Process>,
    servers: BTreeMap<u16, Process>,
    directory: tempfile::TempDir,
}

impl Site {
    fn listen(&self, server: u16) -> String {
        format!("{}:{}", self.host, self.first_port + 5 + server)
    }

    fn start_nginx(&mut self) {
        let mut config =
            "daemon off; master_process off; pid nginx.pid; events {} http { access_log off;\n".to_owned();
        for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"] {
            writeln!(config, "{kind}_temp_path temp;").unwrap();
        }
        for server in 1..=4 {
            let (port, listen) = (self.first_port + server, self.listen(server));
            writeln!(
                config,
                "server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://{listen}; {PROXY} }} }}"
            )
            .unwrap();
        }
        fs::write(self.directory.path().join("nginx.conf"), config + "}").unwrap();
        self.nginx = None;
        let mut nginx = Command::new("nginx");
        nginx.args(["-e", "nginx.log", "-c", "nginx.conf", "-p"]).arg(self.directory.path());
        self.nginx = Some(Process(nginx.spawn().expect("nginx is installed")));
    }

    fn start(&mut self, server: u16) {
        let address = |server: u16| format!("localhost:{}", self.first_port + server);
        let (id, mut command) = (format!("n{server}"), Command::new(env!("CARGO_BIN_EXE_own-server")));
        command.args([&id, &self.listen(server), &address(server), &id]).current_dir(self.directory.path());
        command.args([1, 2, 3].map(|it| format!("n{it}={}", address(it)))).env("SECRET", "secret");
        let log = File::options().create(true).append(true).open(self.directory.path().join(id + ".log"));
        self.servers.insert(server, Process(command.stdout(log.unwrap()).spawn().unwrap()));
    }

    /// Waits until the running servers are the healthy voters, and returns the leader.
    fn settle(&self) -> u16 {
        let runs = |id: &Value| self.servers.keys().any(|it| *id == format!("n{it}"));
        let state = retry(self.first_port, |url| {
            let state = serde_json::from_str::<Value>(&get(url, "health")?).unwrap()["state"].take();
            let is_settled =
                state["voters"].as_array().unwrap().iter().all(runs) && state["failure_tolerance"] == 1;
            if is_settled { Ok(state) } else { Err(ureq::Error::Other(state.to_string().into())) }
        });
        state["leader"].as_str().unwrap()[1..].parse().unwrap()
    }
}

const PROXY: &str =
    "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;";

fn get(url: &str, path: &str) -> Result<String, ureq::Error> {
    ureq::get(format!("{url}/{path}"))
        .header("authorization", AUTHORIZATION)
        .call()?
        .body_mut()
        .read_to_string()
}

/// Tries each server in turn, until the request succeeds.
fn retry<T>(first_port: u16, request: impl Fn(&str) -> Result<T, ureq::Error>) -> T {
    let deadline = Instant::now() + DEADLINE;
    let mut server = 0;
    loop {
        server = server % 4 + 1;
        match request(&format!("http://127.0.0.1:{}", first_port + server)) {
            Ok(response) => return response,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// Writes one key until it is told to stop. Its version shows a write that is lost, or applied twice.
fn write_continuously(first_port: u16, is_done: &AtomicBool) -> u64 {
    let open = |url: &str| {
        ureq::post(format!("{url}/session"))
            .header("authorization", AUTHORIZATION)
            .send_empty()?
            .body_mut()
            .read_to_string()
    };
    let (mut token, mut count) = (retry(first_port, open), 0);
    while !is_done.load(Ordering::Relaxed) {
        let write = |url: &str| {
            let request = ureq::put(format!("{url}/values/key")).header("authorization", AUTHORIZATION);
            let mut response = request.header("session", &token).send("value")?;
            Ok((
                response.headers()["session"].to_str().unwrap().to_owned(),
                response.body_mut().read_to_string()?,
            ))
        };
        // The second call stands for a retry after a lost response.
        let [first, second] = [(); 2].map(|()| retry(first_port, write));
        count += 1;
        assert_eq!((&first, &second.1), (&second, &count.to_string()));
        token = first.0;
        thread::sleep(Duration::from_millis(20));
    }
    count
}

fn disturb(site: &mut Site) {
    let leader = site.settle();
    site.servers.remove(&leader);
    site.start(4);
    site.settle();

    let running = Vec::from_iter(site.servers.keys().copied());
    for server in &running {
        let mut process = site.servers.remove(server).unwrap();
        assert!(Command::new("kill").arg(process.0.id().to_string()).status().unwrap().success());
        assert!(process.0.wait().unwrap().success());
        site.start(*server);
        site.settle();
    }

    site.servers.clear();
    site.host = "127.0.0.2";
    site.start_nginx();
    running.iter().for_each(|server| site.start(*server));
    site.settle();
}

#[test]
#[ignore = "needs nginx"]
fn service_behind_nginx_applies_each_write_once() {
    // These are below the ports that the system hands out, so a server finds its own free after a restart.
    let is_free = |first: &u16| (0..10).all(|at| TcpListener::bind(("127.0.0.1", first + at)).is_ok());
    let first_port =
        (18_000..19_000).step_by(10).skip(std::process::id() as usize % 50).find(is_free).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let mut site = Site { first_port, host: "127.0.0.1", nginx: None, servers: BTreeMap::new(), directory };
    site.start_nginx();
    (1..=3).for_each(|server| site.start(server));

    let is_done = std::sync::Arc::new(AtomicBool::new(false));
    let writer = thread::spawn({
        let is_done = is_done.clone();
        move || write_continuously(first_port, &is_done)
    });
    disturb(&mut site);
    is_done.store(true, Ordering::Relaxed);
    let count = writer.join().unwrap();

    for server in site.servers.keys() {
        let url = format!("http://127.0.0.1:{}", first_port + server);
        assert_eq!(retry(first_port, |_| get(&url, "values/key")), format!("[{count},\"value\"]"));
        assert!(get(&url, "metrics").unwrap().contains("raft_apply"));
        assert!(matches!(ureq::get(format!("{url}/raft")).call(), Err(ureq::Error::StatusCode(401))));
        let log = fs::read_to_string(site.directory.path().join(format!("n{server}.log"))).unwrap();
        let span = format!("raft{{server=\"n{server}\" group=\"values\"}}");
        let untraced =
            Vec::from_iter(log.lines().filter(|it| !it.contains(&span) && !it.contains("own_server")));
        assert!(log.contains(&span) && untraced.is_empty(), "{untraced:#?}");
    }
    retry(first_port, |url| {
        get(url, "metrics")?.find("autopilot_healthy 1").ok_or(ureq::Error::BadUri(url.into()))
    });
}
