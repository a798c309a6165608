//! No message repeats a key or token, wherever it was put by mistake.

use std::fs::{Permissions, set_permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use live_tests::agent::{binary, run};

use super::Credentials;

/// Variables and arguments of commands that fail. `@` stands for a secret, and then for a file that holds it.
const COMMANDS: [&str; 21] = [
    "agent --tls-key @",
    "agent --tls-ca=@",
    "AUTOPILOT_AGENT_TLS_KEY=@ agent",
    "agent --raft-tls-key=@ --raft-tls-cert n1.pem --raft-tls-ca ca.pem",
    "agent --gossip-keys-file=@",
    "agent --config=@",
    "agent --log-level=@",
    "members --token-file=@",
    "members --client-key=@",
    "AUTOPILOT_CACERT=@ members",
    "members --client-key=@ --client-cert n1.pem",
    "watch etcd --cacert=@",
    "ETCDCTL_KEY=@ watch etcd --cacert ca.pem --cert n1.pem",
    "ETCDCTL_KEY=@ watch etcd --help",
    "watch etcd --user root --password-file=@",
    "watch etcd --zones-file=@",
    "watch etcd --user=@",
    "members --http-addr=ftp://host/?token=@",
    "snapshot inspect @",
    "operator autopilot apply @",
    "operator autopilot set-config --json=@",
];
/// Configuration files, in which `@` stands for a secret.
const SETTINGS: [&str; 5] = [
    "[[token]]\nname = 'servers'\nfile = '''@'''",
    "[[token]]\nname = '''@'''",
    "token = '''@'''",
    "gossip = '''@'''",
    "[tls]\nkey = @",
];

/// Returns whether the text has any 16 consecutive bytes of the secret, as they are or as a list of numbers.
fn repeats(text: &str, secret: &str) -> bool {
    let mut parts = secret.split_whitespace().flat_map(|word| word.as_bytes().windows(16));
    parts.any(|part| {
        text.contains(&*String::from_utf8_lossy(part))
            || text.contains(format!("{part:?}").trim_matches(['[', ']']))
    })
}

#[test]
fn misplaced_secrets_are_not_repeated() {
    let credentials = Credentials::new(&["n1"]);
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = server.local_addr().expect("its address").to_string();
    std::thread::spawn(move || server.incoming().for_each(drop));
    let output_of = |line: &str, value: &str| {
        let mut command = Command::new(binary());
        command.current_dir(credentials.path(""));
        command.env("AUTOPILOT_HTTP_ADDR", &address).env("ETCDCTL_ENDPOINTS", &address);
        // The missing CA stops a server that accepts the rest.
        for (name, file) in [("CERT", "n1.pem"), ("KEY", "n1-key.pem"), ("CA", "missing.pem")] {
            command.env(format!("AUTOPILOT_AGENT_TLS_{name}"), file);
        }
        for word in line.split(' ') {
            match word.strip_suffix("=@").filter(|name| !name.starts_with('-')) {
                Some(variable) => command.env(variable, value),
                None => command.arg(word.replace('@', value)),
            };
        }
        let output = run(&mut command);
        assert_eq!(output.status.success(), line.ends_with("--help"), "{line}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let write = |text: &str| {
        std::fs::write(credentials.path("input"), text).expect("failed to write the file");
        set_permissions(credentials.path("input"), Permissions::from_mode(0o600)).expect("its mode");
        "input"
    };
    let key = std::fs::read_to_string(credentials.path("n1-key.pem")).expect("the key");
    let mut leaks = Vec::new();
    for secret in [key.replace('\n', " "), key, credentials.token("ops"), credentials.cli(&["keygen"])] {
        let secret = secret.trim();
        let mut outputs = Vec::new();
        for line in COMMANDS {
            outputs.extend([secret, write(secret)].map(|value| (line, output_of(line, value))));
        }
        outputs
            .extend(SETTINGS.map(|text| (text, output_of("validate @", write(&text.replace('@', secret))))));
        leaks.extend(outputs.into_iter().filter(|(_, output)| repeats(output, secret)));
    }
    assert!(leaks.is_empty(), "{} leaks: {leaks:#?}", leaks.len());
}
