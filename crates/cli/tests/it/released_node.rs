//! Starts the current binary on the data that a release recorded in `fixtures/`.
//!
//! Every address in the node's settings belongs to the test, and deliveries are allowed only to the test's receiver.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use bowline_conformance::free_port;
use bowline_test_servers::Anvil;
use serde_json::Value;

use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{Node, NodeLaunchSpec};
use crate::receiver::TestWebhookReceiver;
use crate::site::{TestEnvironment, from_xtask, until};

pub(crate) const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../fixtures");

/// One store of one release, unpacked.
pub(crate) struct ReleasedStoreRecording {
    /// The store's folder in `fixtures/`.
    pub(crate) folder: PathBuf,
    pub(crate) context: Value,
    pub(crate) receiver: TestWebhookReceiver,
    /// Ports, keyed by their variable name in the settings template. `API_PORT` is not included.
    pub(crate) ports: BTreeMap<String, u16>,
    pub(crate) spec: NodeLaunchSpec,
    _anvil: Anvil,
}

/// The folder of every release.
pub(crate) fn releases() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path());
    let mut folders: Vec<_> = entries.filter(|path| path.extension().is_none()).collect();
    assert!(folders.len() >= 2, "{folders:?}");
    folders.sort();
    folders
}

/// A text file, decompressed if its name ends in `.gz`.
pub(crate) fn read_text(path: &Path) -> String {
    let file = std::fs::File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    match path.extension().is_some_and(|extension| extension == "gz") {
        true => std::io::read_to_string(flate2::read::GzDecoder::new(file)).unwrap(),
        false => std::io::read_to_string(file).unwrap(),
    }
}

pub(crate) fn read_json(path: &Path) -> Value {
    serde_json::from_str(&read_text(path)).unwrap()
}

/// The path that now serves what a release served at `path`.
pub(crate) fn current_path(path: &str) -> String {
    path.replace("/agent-letters", "/agent-dead-letters")
}

/// Runs a command, asserts that it succeeds, and returns its standard output.
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

impl ReleasedStoreRecording {
    /// Replaces the site's `data` folder and database with those of the release.
    pub(crate) async fn unpack(site: &TestEnvironment, release: &Path) -> Self {
        let folder = release.join(if site.database_url().is_some() { "postgres" } else { "sqlite" });
        println!("Opening {}", folder.display());
        if site.path("data").exists() {
            std::fs::remove_dir_all(site.path("data")).unwrap();
        }
        output_of(Command::new("tar").arg("xzf").arg(folder.join("data.tar.gz")).current_dir(site.path("")));
        load_dump(site, &folder).await;
        let state = site.write("evm-state.json", read_text(&folder.join("evm-state.json.gz")));
        let anvil = Anvil::start(&["--load-state", state.to_str().unwrap()]);
        let receiver = TestWebhookReceiver::start().await;
        let port_of = |url: &str| reqwest::Url::parse(url).unwrap().port().unwrap();
        let mut settings = read_text(&folder.join("settings.template")).replace("${API_PORT}", "0");
        let archive = folder.join("archive.tar.gz");
        if archive.exists() {
            output_of(Command::new("tar").arg("xzf").arg(archive).current_dir(site.path("")));
            let destination = format!(r#""destination": {:?}"#, site.path("archive"));
            settings = settings.replace(r#""destination": "archive""#, &destination);
        }
        let mut ports = BTreeMap::new();
        while let Some((_, rest)) = settings.split_once("${") {
            let name = rest.split_once('}').unwrap().0.to_owned();
            let port = match name.as_str() {
                "EVM_PORT" => port_of(anvil.url()),
                "RECEIVER_PORT" => port_of(&receiver.url("")),
                _ => free_port(),
            };
            settings = settings.replace(&format!("${{{name}}}"), &port.to_string());
            ports.insert(name, port);
        }
        let spec = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").config(&settings);
        Self {
            context: read_json(&folder.join("context.json")),
            folder,
            receiver,
            ports,
            spec,
            _anvil: anvil,
        }
    }

    pub(crate) async fn start(&self, roles: &str) -> Node {
        let node = self.spec.clone().env("BOWLINE_ROLES", roles).start().await;
        until(async || node.api().get("/ready").await.status == 200).await;
        node
    }

    /// A string from `context.json`.
    pub(crate) fn context_string(&self, name: &str) -> &str {
        self.context[name].as_str().unwrap()
    }

    /// Returns a client for one of the node's listeners, authenticated with the administrator's key.
    pub(crate) fn api(&self, node: &Node, port: &str) -> TestApiClient {
        let api = if port == "API_PORT" { node.api() } else { TestApiClient::new(&self.url(port)) };
        api.with_key(self.context_string("admin_key"))
            .with_header("x-organization-id", self.context_string("tenant_id"))
    }

    pub(crate) fn url(&self, port: &str) -> String {
        format!("http://127.0.0.1:{}", self.ports[port])
    }

    pub(crate) fn administrator(&self, site: &TestEnvironment, node: &Node) -> CliUser {
        CliUser::with_key(site, node, self.context_string("admin_key"))
    }
}

/// Replaces the site's PostgreSQL database, if it has one, with the dump in a folder.
pub(crate) async fn load_dump(site: &TestEnvironment, folder: &Path) {
    if let Some(url) = site.database_url() {
        site.start_unmigrated().await;
        let dump =
            site.write("dump.sql", strip_unsupported_dump_lines(&read_text(&folder.join("dump.sql.gz"))));
        let mut psql = Command::new(Path::new(&from_xtask("BOWLINE_TEST_PG_BINDIR")).join("psql"));
        psql.args(["--no-psqlrc", "--set=ON_ERROR_STOP=1", "-1", "--file"]).arg(dump);
        output_of(psql.arg("--file").arg(Path::new(FIXTURES).join("adopt-dump.sql")).arg(url));
    }
}

/// Removes the lines of a dump that older versions of PostgreSQL reject.
fn strip_unsupported_dump_lines(dump: &str) -> String {
    let is_recent = |line: &str| {
        ["SET transaction_timeout", "\\restrict ", "\\unrestrict "]
            .iter()
            .any(|start| line.starts_with(start))
    };
    dump.split_inclusive('\n').filter(|line| !is_recent(line)).collect()
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
