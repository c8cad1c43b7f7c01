//! Runs a demo node as a child process, by invoking this binary with `serve`.
//!
//! It gets a settings file and an empty environment, so that the demo's nodes share nothing by accident. It
//! is killed when the demo ends, which is safe because everything it acknowledged is on disk.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bowline_chain::ChainStatus;
use bowline_client::{ApiKey, Call, Client, Url};
use bowline_commands::chain::rpc::ChainRpcClient;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::sleep;

/// The prefix of the log line that a node prints once it is listening.
const LISTENING_LOG_PREFIX: &str = "bowline listens on ";

/// How long to wait for a node to start.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running node.
#[derive(Debug)]
pub(super) struct DemoNodeProcess {
    child: Child,
    folder: PathBuf,
    url: Url,
}

/// The folder and settings of a demo node.
#[derive(Debug, Clone)]
pub(super) struct DemoNodeSettings {
    /// The folder for the node's settings, log and data.
    pub(super) folder: PathBuf,
    /// The settings file's content.
    pub(super) settings: Value,
}

impl DemoNodeSettings {
    /// Starts the node and waits until it listens.
    pub(super) async fn start(&self) -> Result<DemoNodeProcess, CommandError> {
        let folder = &self.folder;
        let failed = |error: std::io::Error| {
            CommandError::usage(format!("cannot start a node in {}: {error}", folder.display()))
        };
        fs::create_dir_all(folder).map_err(failed)?;
        let config = folder.join("settings.yaml");
        let log = folder.join("node.log");
        // JSON is valid YAML.
        fs::write(&config, self.settings.to_string()).map_err(failed)?;
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.arg("serve").args(["--port", "0", "--config"]).arg(&config);
        command.arg("--data").arg(folder.join("data")).env_clear();
        command.stdin(Stdio::null()).stdout(Stdio::null());
        command.stderr(File::create(&log).map_err(failed)?);
        // Use a separate process group, so that Ctrl-C reaches only the demo.
        command.process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(failed)?;
        let url = tokio::time::timeout(START_TIMEOUT, wait_for_address(&mut child, &log)).await;
        let url = url.unwrap_or(None).ok_or_else(|| {
            CommandError::new(CommandExitCode::Unreachable, "a demo node failed to start")
                .with_hint(format!("see {} for the cause", log.display()))
        })?;
        Ok(DemoNodeProcess { child, folder: folder.clone(), url })
    }
}

/// Waits for the node to log its listen address. Returns `None` if the node exits first.
async fn wait_for_address(child: &mut Child, log: &Path) -> Option<Url> {
    loop {
        let log_text = fs::read_to_string(log).unwrap_or_default();
        let line = log_text.lines().find_map(|line| line.strip_prefix(LISTENING_LOG_PREFIX));
        if let Some(url) = line.and_then(|rest| rest.split(' ').next()?.parse().ok()) {
            return Some(url);
        }
        if !matches!(child.try_wait(), Ok(None)) {
            return None;
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl DemoNodeProcess {
    pub(super) fn url(&self) -> &Url {
        &self.url
    }

    /// The node's data folder.
    pub(super) fn data(&self) -> PathBuf {
        self.folder.join("data")
    }

    /// A client with the administrator's key.
    pub(super) fn client(&self) -> Result<Client, CommandError> {
        let key_file = self.data().join("admin.key");
        let secret = fs::read_to_string(&key_file)
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", key_file.display())))?;
        Ok(Client::new(self.url.clone(), Some(ApiKey::new(secret)))?)
    }

    pub(super) fn rpc(&self) -> Result<ChainRpcClient, CommandError> {
        Ok(ChainRpcClient::from_client(self.client()?))
    }

    /// Fetches this node's chain status.
    pub(super) async fn status(&self) -> Result<ChainStatus, CommandError> {
        Ok(self.client()?.json(&Call::get(&["api", "v1", "chain", "status"])).await?)
    }

    /// Kills the node and waits for it to exit.
    pub(super) async fn kill(mut self) -> Result<(), CommandError> {
        self.child
            .kill()
            .await
            .map_err(|error| CommandError::usage(format!("a node failed to stop: {error}")))
    }
}
