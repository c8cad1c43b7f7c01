//! A real browser with one page, which tests fill in, read, and press buttons of.
//!
//! `console/e2e/remote.js` drives it with Playwright, and passes commands of its DevTools protocol on. Tests wait for what the page
//! shows, and never for a time.

use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use crate::node::Node;
use crate::site::{TestSite, from_xtask};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../console/e2e/remote.js");

/// Pixels of a small phone.
pub(crate) const WIDTH: u32 = 360;
/// A state of the page that must come may take so long on a busy machine.
const SHOWN_MAX: Duration = Duration::from_secs(60);

/// The faults of the page as it is: too wide, made of markup that came as text, or with a control that has no name.
pub(crate) const FAULTS_OF_PAGE: &str = "[
    document.documentElement.scrollWidth > innerWidth && `it is ${document.documentElement.scrollWidth} pixels wide`,
    document.querySelector('main img, main script, main iframe') && 'a text became markup',
    ...[...document.querySelectorAll('input, select, textarea')].map((one) => one.labels.length === 0 && `${one.name} has no label`),
    ...[...document.querySelectorAll('button, a')].map((one) => (one.ariaLabel ?? one.textContent).trim() === '' && 'a control has no name'),
    document.querySelectorAll('h1').length !== 1 && 'it has not one heading',
].filter(Boolean)";

/// A browser with one page; it ends with the test.
pub(crate) struct Browser {
    commands: ChildStdin,
    answers: Lines<BufReader<ChildStdout>>,
    _process: Child,
}

impl Browser {
    pub(crate) fn start(site: &TestSite) -> Self {
        let mut command = Command::new("node");
        command.arg(SCRIPT).env("BOWLINE_TEST_CHROMIUM", from_xtask("BOWLINE_TEST_CHROMIUM"));
        // The browser's profile ends with the site.
        command.env("TMPDIR", site.path(""));
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let (commands, answers) = (process.stdin.take().unwrap(), process.stdout.take().unwrap());
        Self { commands, answers: BufReader::new(answers).lines(), _process: process }
    }

    /// A command of the protocol, or of the script. The browser takes its time to start; the test's own deadline is enough.
    pub(crate) async fn call(&mut self, method: &str, params: Value) -> Value {
        let line = format!("{}\n", json!({ "method": method, "params": params }));
        self.commands.write_all(line.as_bytes()).await.unwrap();
        let answer = self.answers.next_line().await.unwrap().expect("the browser has ended");
        let mut answer: Value = serde_json::from_str(&answer).unwrap();
        assert!(answer.get("error").is_none(), "{method}: {answer}");
        answer["result"].take()
    }

    /// The value of a script in the page.
    pub(crate) async fn run(&mut self, script: &str) -> Value {
        let params = json!({ "expression": script, "awaitPromise": true, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", params).await;
        assert!(answer.get("exceptionDetails").is_none(), "{script}: {answer}");
        answer["result"]["value"].take()
    }

    /// Waits until a script says yes.
    pub(crate) async fn until(&mut self, script: &str) {
        let began = Instant::now();
        while self.run(script).await != json!(true) {
            if began.elapsed() > SHOWN_MAX {
                let shown = self.run("[location.href, document.body.innerText]").await;
                let faults = self.call("faults", json!({})).await;
                panic!("`{script}` does not come true at {shown}, with the faults {faults}");
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the page has this text.
    pub(crate) async fn until_told(&mut self, text: &str) {
        self.until(&format!("document.querySelector('main')?.innerText.includes({})", json!(text))).await;
    }

    /// A screen of so many pixels.
    pub(crate) async fn screen(&mut self, width: u32) {
        let screen = json!({ "width": width, "height": 740, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", screen).await;
    }

    /// Goes to an address, and waits until a page begins to come from there.
    pub(crate) async fn go(&mut self, address: &str) {
        self.call("Page.navigate", json!({ "url": address })).await;
    }

    /// Goes to the node, and signs in with an API key. Its address is enough, and a link to a page is kept meanwhile.
    pub(crate) async fn sign_in(&mut self, node: &Node, key: &str) {
        self.go(&format!("{}/#/streams", node.address())).await;
        self.until("document.getElementById('key') !== null").await;
        assert_eq!(self.run("location.pathname").await, "/console");
        assert_eq!(self.run(FAULTS_OF_PAGE).await, json!([]));
        self.write("key", key).await;
        self.submit("key").await;
        self.until_headed("Streams").await;
    }

    /// Writes into the field with that name.
    pub(crate) async fn write(&mut self, name: &str, text: &str) {
        self.call("write", json!({ "name": name, "text": text })).await;
    }

    /// Sends the form that has the field with that name.
    pub(crate) async fn submit(&mut self, name: &str) {
        self.call("submit", json!({ "name": name })).await;
    }

    /// Waits until a page is there whose heading begins with this.
    pub(crate) async fn until_headed(&mut self, heading: &str) {
        let is_there = "!document.querySelector('main')?.ariaBusy && document.querySelector('h1')?.innerText.startsWith(TEXT)";
        self.until(&is_there.replace("TEXT", &json!(heading).to_string())).await;
    }

    /// Goes to a page of the console, and waits for its heading.
    pub(crate) async fn open(&mut self, place: &str, heading: &str) {
        self.run(&format!("location.hash = {}; true", json!(place))).await;
        self.until_headed(heading).await;
        assert_eq!(self.run(FAULTS_OF_PAGE).await, json!([]), "{place}");
    }

    /// Presses the button with this text.
    pub(crate) async fn press(&mut self, text: &str) {
        self.call("press", json!({ "text": text })).await;
    }

    /// Chooses a file where the page asks for one.
    pub(crate) async fn choose(&mut self, file: &Path) {
        // The browser reads no file whose path has `..`.
        self.call("choose", json!({ "file": std::fs::canonicalize(file).unwrap() })).await;
    }
}
