//! File arguments and settings, used from a shell.

mod forms;
mod streams;

use std::net::TcpListener;
use std::process::{Command, Output};

use live_tests::Cluster;
use live_tests::agent::{binary, run};
use live_tests::http::Access;
use live_tests::process::printed;
use tempfile::TempDir;

/// A directory with certificates, a token and `agent.toml`, and the server that commands go to.
struct Shell {
    dir: TempDir,
    server: String,
    /// A port that closes every connection.
    closing: String,
}

impl Shell {
    /// Starts secured servers. `settings` precede their token. Commands go to a follower, if there is one.
    fn with_cluster(servers: usize, settings: &str) -> (Self, Cluster) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let closing = listener.local_addr().expect("its address").to_string();
        std::thread::spawn(move || listener.incoming().for_each(drop));
        let mut shell = Self { dir: TempDir::new().expect("a directory"), server: closing.clone(), closing };
        shell.write("agent.toml", settings);
        shell.ok("autopilot tls init n1 n2 n3; autopilot token new ops --write '' --operate >> agent.toml");
        let token = shell.ok("cat ops.token").trim().to_owned();
        let cluster = Cluster::start_with(servers, |_, agent| {
            let (dir, name) = (shell.dir.path().display(), &agent.name);
            agent.flags.extend([
                format!("--config={dir}/agent.toml"),
                format!("--tls-ca={dir}/ca.pem"),
                format!("--tls-cert={dir}/{name}.pem"),
                format!("--tls-key={dir}/{name}-key.pem"),
            ]);
            agent.access = Access {
                ca: Some(shell.dir.path().join("ca.pem")),
                token: Some(token.clone()),
                headers: Vec::new(),
            };
        });
        shell.server.clone_from(&cluster.agents[if servers > 1 { cluster.follower() } else { 0 }].http);
        (shell, cluster)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.dir.path().join(name), text).expect("failed to write the file");
    }

    fn run(&self, script: &str) -> Output {
        let mut command = Command::new("bash");
        command.arg("-ec").arg(format!("umask 077; autopilot() {{ \"$BINARY\" \"$@\"; }}\n{script}"));
        command.current_dir(self.dir.path()).env("BINARY", binary());
        command.env("AUTOPILOT_HTTP_ADDR", &self.server).env("ETCDCTL_ENDPOINTS", &self.closing);
        run(command.env("AUTOPILOT_CACERT", "ca.pem").env("AUTOPILOT_HTTP_TOKEN_FILE", "ops.token"))
    }

    fn ok(&self, script: &str) -> String {
        let output = self.run(&format!("set -o pipefail; {script}"));
        assert!(output.status.success(), "{script}: {}", printed(&output));
        printed(&output)
    }

    fn fails(&self, script: &str, expected: &str) {
        let output = self.run(script);
        let text = printed(&output);
        assert!(output.status.code() == Some(1) && text.contains(expected), "{script}: {text}");
    }
}
