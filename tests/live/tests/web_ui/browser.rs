//! One tab of a headless Chromium, controlled through its debugging pipe.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use live_tests::TIMEOUT;
use live_tests::process::Process;
use serde_json::{Value, json};
use tempfile::TempDir;

/// Chromium stays on this machine: its background requests are disabled, and no host name resolves.
const FLAGS: &str = "--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --no-first-run --disable-sync \
    --disable-extensions --hide-scrollbars --disable-component-update --disable-background-networking --disable-default-apps \
    --remote-debugging-pipe";

pub(super) struct Browser {
    _process: Process,
    commands: File,
    responses: mpsc::Receiver<Value>,
    last_id: u64,
    tab: Option<String>,
    _dir: TempDir,
}

impl Browser {
    pub(super) fn start() -> Self {
        // Without this check, opening the pipes below would block forever.
        let version = Command::new("chromium").arg("--version").stdout(Stdio::null()).status();
        assert!(
            version.is_ok_and(|status| status.success()),
            "chromium is missing; install Debian's package"
        );
        let dir = TempDir::new().expect("a temporary directory");
        let [commands, responses] = ["commands", "responses"].map(|name| dir.path().join(name));
        assert!(Command::new("mkfifo").args([&commands, &responses]).status().expect("mkfifo").success());
        // Chromium reads commands from descriptor 3 and writes responses to descriptor 4.
        let script = format!(
            "exec chromium {FLAGS} --user-data-dir=\"$1\" --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' 3<\"$2\" 4>\"$3\""
        );
        let process = Command::new("bash")
            .args(["-c", &script, "bash"])
            .args([&dir.path().join("profile"), &commands, &responses])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("failed to run bash");
        let commands = File::options().write(true).open(commands).expect("the command pipe");
        let responses = BufReader::new(File::open(responses).expect("the response pipe"));
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            let texts = responses.split(0).map_while(Result::ok);
            texts
                .filter_map(|text| serde_json::from_slice(&text).ok())
                .all(|response| sender.send(response).is_ok())
        });
        let mut browser = Self {
            _process: Process(process),
            commands,
            responses: receiver,
            last_id: 0,
            tab: None,
            _dir: dir,
        };
        let target = browser.call("Target.createTarget", &json!({"url": "about:blank"}));
        let attach = json!({"targetId": target["targetId"], "flatten": true});
        let session = browser.call("Target.attachToTarget", &attach);
        browser.tab = Some(session["sessionId"].as_str().expect("a session").to_owned());
        browser
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": parameters});
        if let Some(tab) = &self.tab {
            command["sessionId"] = tab.as_str().into();
        }
        self.commands
            .write_all(format!("{command}\0").as_bytes())
            .expect("failed to send a command to the browser");
        loop {
            let response = self.responses.recv_timeout(TIMEOUT).expect("a response from the browser");
            if response["id"] == self.last_id {
                assert!(response["error"].is_null(), "{method}: {response}");
                return response["result"].clone();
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

    /// Evaluates a script in the page and returns its value.
    pub(super) fn run(&mut self, script: &str) -> Value {
        let response = self.call("Runtime.evaluate", &json!({"expression": script, "returnByValue": true}));
        assert!(response["exceptionDetails"].is_null(), "{script}: {response}");
        response["result"]["value"].clone()
    }

    /// Returns a PNG screenshot of the whole page.
    pub(super) fn screenshot(&mut self) -> Vec<u8> {
        let response = self.call("Page.captureScreenshot", &json!({"captureBeyondViewport": true}));
        BASE64_STANDARD.decode(response["data"].as_str().expect("a screenshot")).expect("base64")
    }
}
