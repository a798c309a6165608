//! Every file argument gets its file in every form, and either reads it or says what it is.

use live_tests::process::printed;
use live_tests::wait_for;

use self::Kind::{Backup, Ca, Certificate, Gossip, Key, Rounds, Secret, Text, Value};
use super::Shell;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    Secret,
    Gossip,
    Certificate,
    Key,
    Ca,
    Backup,
    Rounds,
    Value,
}

const SAMPLES: &str = r#"
    autopilot tls init other --dir other
    autopilot keygen > gossip.keys
    echo 'datacenter = "west"' > plain.toml
    echo 'member-1=zone-a' > zones
    echo '{"MaxTrailingLogs": 250}' > settings.json
    printf '{%20s}\n' > empty.json
    autopilot kv put sample 1; autopilot kv export > keys.json
    autopilot snapshot save backup.snap
    openssl x509 -in n1.pem -outform DER -out certificate.der
    openssl pkcs12 -export -in n1.pem -inkey n1-key.pem -passout pass: -out bundle.p12
"#;

/// `agent` starts a server and stops it again. `setting` validates a file with the formatted text.
const FUNCTIONS: &str = r#"
    agent() { rm -rf data; autopilot agent --node-id n1 --data-dir data --{raft,http,gossip}-addr=127.0.0.1:0 --exit-on-stdin-close "$@"; }
    setting() { printf "node_id = 'n1'\n$1" "${@:2}" > setting.toml; autopilot validate setting.toml; }
    tls() { setting '[tls]\ncert = "%s"\nkey = "%s"\nca = "%s"' "$@"; }
    raft_tls() { setting '[raft]\ntls_cert = "%s"\ntls_key = "%s"\ntls_ca = "%s"' "$@"; }
    watch() { autopilot watch "$@" --listen 127.0.0.1:0; }
    unpack() { rm -rf x; mkdir x; tar -xzf $1 -C x; }
"#;

const READY: &str = "agent ready";
const VALID: &str = "Configuration is valid";
const MEMBER: &str = "alive";
/// The watcher reads all its files before it contacts etcd, which is not there.
const NO_ETCD: &str = "the engine cannot be reached";
const REPLAYED: &str = "rounds";
const NOT_TEXT: &str = "not text|not a snapshot";
/// What each parser says about text that is not meant for it.
const OTHER_TEXT: &str = "no PEM section|not a snapshot|line 1|:1:|32 bytes in base64";
const UPDATED: &str = "Configuration updated";

/// What the file holds, a valid one, a command with the file as `$1`, and what it prints once it has read the file.
type Argument = (Kind, &'static str, &'static str, &'static str);

#[rustfmt::skip]
const ARGUMENTS: &[Argument] = &[
    (Text, "plain.toml", "agent --config $1", READY),
    (Secret, "gossip.keys", "agent --cluster-key-file $1", READY),
    (Secret, "gossip.keys", "autopilot key cert $1", "BEGIN CERTIFICATE"),
    (Gossip, "gossip.keys", "agent --gossip-keys-file $1", READY),
    (Certificate, "n1.pem", "agent --tls-cert $1 --tls-key n1-key.pem --tls-ca ca.pem", READY),
    (Key, "n1-key.pem", "agent --tls-key $1 --tls-cert n1.pem --tls-ca ca.pem", READY),
    (Ca, "ca.pem", "agent --tls-ca $1 --tls-cert n1.pem --tls-key n1-key.pem", READY),
    (Certificate, "n1.pem", "agent --raft-tls-cert $1 --raft-tls-key n1-key.pem --raft-tls-ca ca.pem", READY),
    (Key, "n1-key.pem", "agent --raft-tls-key $1 --raft-tls-cert n1.pem --raft-tls-ca ca.pem", READY),
    (Ca, "ca.pem", "agent --raft-tls-ca $1 --raft-tls-cert n1.pem --raft-tls-key n1-key.pem", READY),
    (Text, "plain.toml", "autopilot validate $1", VALID),
    (Gossip, "gossip.keys", r#"setting 'gossip.keys_file = "%s"' $1"#, VALID),
    (Secret, "ops.token", r#"setting '[[token]]\nname = "servers"\nfile = "%s"' $1"#, VALID),
    (Certificate, "n1.pem", "tls $1 n1-key.pem ca.pem", VALID),
    (Key, "n1-key.pem", "tls n1.pem $1 ca.pem", VALID),
    (Ca, "ca.pem", "tls n1.pem n1-key.pem $1", VALID),
    (Certificate, "n1.pem", "raft_tls $1 n1-key.pem ca.pem", VALID),
    (Key, "n1-key.pem", "raft_tls n1.pem $1 ca.pem", VALID),
    (Ca, "ca.pem", "raft_tls n1.pem n1-key.pem $1", VALID),
    (Secret, "ops.token", "autopilot members --token-file $1", MEMBER),
    (Ca, "ca.pem", "autopilot members --ca-file $1", MEMBER),
    (Certificate, "n1.pem", "autopilot members --client-cert $1 --client-key n1-key.pem", MEMBER),
    (Key, "n1-key.pem", "autopilot members --client-key $1 --client-cert n1.pem", MEMBER),
    (Ca, "ca.pem", "watch etcd --cacert $1", NO_ETCD),
    (Certificate, "n1.pem", "watch etcd --cert $1 --key n1-key.pem --cacert ca.pem", NO_ETCD),
    (Key, "n1-key.pem", "watch etcd --key $1 --cert n1.pem --cacert ca.pem", NO_ETCD),
    (Secret, "ops.token", "watch etcd --password-file $1 --user root", NO_ETCD),
    (Text, "zones", "watch etcd --zones-file $1", NO_ETCD),
    (Text, "agent.toml", "watch etcd --config $1", NO_ETCD),
    (Certificate, "n1.pem", "watch etcd --tls-cert $1 --tls-key n1-key.pem --tls-ca ca.pem", NO_ETCD),
    (Key, "n1-key.pem", "watch etcd --tls-key $1 --tls-cert n1.pem --tls-ca ca.pem", NO_ETCD),
    (Ca, "ca.pem", "watch etcd --tls-ca $1 --tls-cert n1.pem --tls-key n1-key.pem", NO_ETCD),
    (Text, "plan.json", "autopilot operator autopilot apply $1", "0 done"),
    (Rounds, "rounds", "autopilot operator autopilot replay $1", REPLAYED),
    (Text, "settings.json", "autopilot operator autopilot replay --json @$1 rounds", REPLAYED),
    (Text, "settings.json", "autopilot operator autopilot set-config --json @$1", UPDATED),
    (Text, "empty.json", "autopilot operator autopilot set-config --promoter-settings @$1", UPDATED),
    (Value, "zones", "autopilot kv put a @$1 && autopilot kv get a | head -c -1 | cmp - f && echo unchanged", "unchanged"),
    (Text, "keys.json", "autopilot kv import @$1", "Imported: sample"),
    (Backup, "backup.snap", "autopilot snapshot inspect $1", "Total"),
    (Backup, "backup.snap", "autopilot snapshot restore $1", "Restored snapshot"),
];

enum Expected {
    Read,
    Refused(&'static str),
    NotApplicable,
}
use Expected::{NotApplicable, Read, Refused};

/// A value is opaque, so it is stored in any format.
const fn refused(kind: Kind, message: &'static str) -> Expected {
    if matches!(kind, Value) { Read } else { Refused(message) }
}

fn only(kinds: &[Kind], kind: Kind, expected: Expected) -> Expected {
    if kinds.contains(&kind) { expected } else { NotApplicable }
}

const PEM: &[Kind] = &[Certificate, Key, Ca];

/// A script that passes a form of the file `$VALID` to the command `give`, and the result. `f` begins as a copy.
type Form = (&'static str, fn(Kind) -> Expected);

#[rustfmt::skip]
const FORMS: &[Form] = &[
    ("give f", |_| Read),
    ("give - < f", |_| Read),
    ("cat f | give -", |_| Read),
    ("cat f | give /dev/stdin", |_| Read),
    ("give <(cat f)", |_| Read),
    ("rm -f pipe; mkfifo pipe; timeout 100 cp f pipe > out 2>&1 & give pipe", |_| Read),
    ("give other", |kind| if kind == Rounds { NotApplicable } else { Refused("is a directory") }),
    ("gzip < $VALID > f; give f", |kind| if matches!(kind, Backup | Rounds) { Read } else { refused(kind, NOT_TEXT) }),
    ("tar -cf f $VALID; give f", |kind| refused(kind, "tar archive|not text")),
    ("gunzip < $VALID > f; give f", |kind| only(&[Backup], kind, Read)),
    ("unpack f; tar -czf f --no-recursion x x/{meta.json,state.bin,SHA256SUMS}; give f", |kind| only(&[Backup], kind, Read)),
    ("unpack f; tar -czf f -C x state.bin meta.json SHA256SUMS; give f", |kind| only(&[Backup], kind, Refused("tar -czf"))),
    ("(gzip < /dev/null; gzip < $VALID) > f; give f", |kind| only(&[Backup, Rounds], kind, Read)),
    ("iconv -f latin1 -t utf-16 $VALID > f; give f", |kind| if matches!(kind, Backup | Rounds) { Refused(NOT_TEXT) } else { Read }),
    (r"sed '1s/^/\xef\xbb\xbf/; s/$/\r/' $VALID > f; cat f | give -", |kind| if kind == Backup { NotApplicable } else { Read }),
    // Any text can be a token or a password.
    ("base64 $VALID > f; give f", |kind| if kind == Secret { NotApplicable } else { refused(kind, OTHER_TEXT) }),
    ("cp certificate.der f; give f", |kind| refused(kind, NOT_TEXT)),
    ("cp bundle.p12 f; give f", |kind| refused(kind, NOT_TEXT)),
    ("sed 's/^/    /' $VALID > f; give f", |kind| if PEM.contains(&kind) { Refused("indented") } else if kind == Backup { NotApplicable } else { Read }),
    ("echo $(cat $VALID) > f; give f", |kind| only(PEM, kind, Refused("line breaks"))),
    ("give n1-key.pem", |kind| only(&[Certificate, Ca], kind, Refused("swapped"))),
    ("give n1.pem", |kind| if kind == Key { Refused("swapped") } else { only(&[Text, Backup, Rounds], kind, Refused(OTHER_TEXT)) }),
    ("head -c -1 other/ca.pem | cat - $VALID > f; give f", |kind| only(&[Ca], kind, Refused("line of their own"))),
    ("cat certificate.der >> f; give f", |kind| only(PEM, kind, Refused(NOT_TEXT))),
    ("head -n 3 other/ca.pem >> f; give f", |kind| only(PEM, kind, Refused("truncated"))),
    ("truncate -s 3G f; give f", |kind| Refused(if kind == Backup { "at its end" } else { "larger than" })),
    ("give /dev/zero", |kind| Refused(if kind == Backup { "not a snapshot" } else { "larger than" })),
];

/// Returns the file arguments in the help of a command and its subcommands, each as its command and flag.
fn file_arguments(shell: &Shell, command: &str) -> Vec<String> {
    let help = shell.ok(&format!("autopilot {command} --help"));
    let subcommands =
        help.lines().skip_while(|line| *line != "Commands:").skip(1).take_while(|line| !line.is_empty());
    let subcommands =
        subcommands.filter_map(|line| line.split_whitespace().next()).filter(|name| *name != "help");
    let mut found: Vec<_> =
        subcommands.flat_map(|name| file_arguments(shell, format!("{command} {name}").trim())).collect();
    for line in help.lines() {
        found.push(match line.split_whitespace().collect::<Vec<_>>()[..] {
            // All clients share these flags.
            [flag @ ("--token-file" | "--ca-file" | "--client-cert" | "--client-key"), ..] => {
                format!("members {flag} $1")
            }
            [flag, "<FILE>", ..] => format!("{command} {flag} $1"),
            [flag, "<OBJECT>", ..] => format!("{command} {flag} @$1"),
            ["<FILE>" | "[FILES]...", ..] => format!("{command} $1"),
            _ => continue,
        });
    }
    found
}

#[test]
#[ignore = "needs openssl"]
fn every_file_argument_takes_every_form() {
    let (shell, cluster) = Shell::with_cluster(1, "");
    let mut untested = file_arguments(&shell, "");
    untested.retain(|argument| !ARGUMENTS.iter().any(|(_, _, command, _)| command.contains(argument)));
    assert_eq!(untested, ["dev --json $1", "snapshot save $1"], "only outputs have tests of their own");

    shell.ok(SAMPLES);
    let data = cluster.agents[0].data.display();
    wait_for("a recorded round", || {
        let output = shell.run(&format!("zcat '{data}'/autopilot-rounds/* | head -n 1 > rounds; autopilot operator autopilot replay rounds"));
        if output.status.success() { Ok(()) } else { Err(printed(&output)) }
    });
    shell.ok("autopilot operator autopilot plan --format json > plan.json");
    let mut failures = Vec::new();
    for &(kind, valid, command, success) in ARGUMENTS {
        for (form, expected) in FORMS {
            let (succeeds, messages) = match expected(kind) {
                Read => (success != NO_ETCD, success),
                Refused(messages) => (false, messages),
                NotApplicable => continue,
            };
            let output = shell.run(&format!(
                "{FUNCTIONS} give() {{ {command}; }}; VALID={valid}; rm -f f; cp $VALID f; {form}"
            ));
            let text = printed(&output);
            if output.status.success() != succeeds
                || !messages.split('|').any(|message| text.contains(message))
            {
                failures.push(format!("{command} after {form:?} should print {messages:?}: {text}"));
            }
        }
    }
    assert!(failures.is_empty(), "{} failures:\n{}", failures.len(), failures.concat());
}
