//! One tab of a headless Chromium, steered over its debugging pipe.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use live_tests::PATIENCE;
use serde_json::{Value, json};
use tempfile::TempDir;

/// It keeps to this machine: whatever it would ask the network for by itself has no address.
const FLAGS: &str = "--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run --disable-sync \
    --disable-extensions --hide-scrollbars --disable-component-update --disable-background-networking --disable-default-apps \
    --remote-debugging-pipe";

pub(super) struct Browser {
    process: Child,
    commands: File,
    answers: mpsc::Receiver<Value>,
    sent: u64,
    tab: Option<String>,
    _folder: TempDir,
}

impl Browser {
    pub(super) fn start() -> Self {
        // Without this check, opening the pipes below would block forever.
        let version = Command::new("chromium").arg("--version").stdout(Stdio::null()).status();
        assert!(
            version.is_ok_and(|status| status.success()),
            "chromium is missing; install Debian's package"
        );
        let folder = TempDir::new().expect("a temporary folder");
        let [commands, answers] = ["commands", "answers"].map(|name| folder.path().join(name));
        assert!(Command::new("mkfifo").args([&commands, &answers]).status().expect("mkfifo").success());
        // It reads commands from its descriptor 3 and answers on 4.
        let script = format!(
            "exec chromium {FLAGS} --user-data-dir=\"$1\" --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' 3<\"$2\" 4>\"$3\""
        );
        let process = Command::new("bash")
            .args(["-c", &script, "bash"])
            .args([&folder.path().join("profile"), &commands, &answers])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("bash runs");
        let commands = File::options().write(true).open(commands).expect("the browser reads");
        let answers = BufReader::new(File::open(answers).expect("the browser answers"));
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let texts = answers.split(0).map_while(Result::ok);
            texts
                .filter_map(|text| serde_json::from_slice(&text).ok())
                .all(|answer| sender.send(answer).is_ok())
        });
        let mut browser = Self { process, commands, answers: receiver, sent: 0, tab: None, _folder: folder };
        let target = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", &attach);
        browser.tab = Some(session["sessionId"].as_str().expect("a session").to_owned());
        browser
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.sent += 1;
        let mut command = json!({"id": self.sent, "method": method, "params": parameters});
        if let Some(tab) = &self.tab {
            command["sessionId"] = tab.as_str().into();
        }
        self.commands.write_all(format!("{command}\0").as_bytes()).expect("the browser runs");
        loop {
            let answer = self.answers.recv_timeout(PATIENCE).expect("the browser answers");
            if answer["id"] == self.sent {
                assert!(answer["error"].is_null(), "{method}: {answer}");
                return answer["result"].clone();
            }
        }
    }

    pub(super) fn resize(&mut self, width: u32, height: u32) {
        let size = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &size);
    }

    pub(super) fn visit(&mut self, url: &str) {
        self.call("Page.navigate", &json!({"url": url}));
    }

    /// What a script gives in the page.
    pub(super) fn run(&mut self, script: &str) -> Value {
        let answer = self.call("Runtime.evaluate", &json!({"expression": script, "returnByValue": true}));
        assert!(answer["exceptionDetails"].is_null(), "{script}: {answer}");
        answer["result"]["value"].clone()
    }

    /// All of the page as a PNG.
    pub(super) fn picture(&mut self) -> Vec<u8> {
        let answer = self.call("Page.captureScreenshot", &json!({"captureBeyondViewport": true}));
        BASE64_STANDARD.decode(answer["data"].as_str().expect("a picture")).expect("base64")
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
