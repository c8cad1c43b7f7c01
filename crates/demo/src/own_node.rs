//! An in-process node for the demo, and its client.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_client::{ApiKey, Client};
use bowline_commands::operate::startup_errors::startup_failure;
use bowline_node::{Config, Node, RunningNode};
use bowline_runtime::{Clock, SystemClock};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use reqwest::Url;

/// How long to wait for the node to stop.
const STOP_TIME_MAX: Duration = Duration::from_secs(60);

/// A node that runs until `leave` is called.
#[derive(Debug)]
pub(super) struct InProcessDemoNode {
    url: Url,
    data: PathBuf,
    running: RunningNode,
}

impl InProcessDemoNode {
    /// Starts the node, and prints its address and data folder.
    pub(super) async fn start(config: Config) -> Result<Self, CommandError> {
        Self::start_with(config, Arc::new(SystemClock)).await
    }

    /// Like `start`, but with a custom clock.
    pub(super) async fn start_with(config: Config, clock: Arc<dyn Clock>) -> Result<Self, CommandError> {
        let data = config.data.clone();
        let node = Box::pin(Node::build_with(config, clock)).await.map_err(startup_failure)?;
        let url = Url::parse(&format!("http://{}/", node.address()))
            .map_err(|e| CommandError::usage(e.to_string()))?;
        let running = node.spawn();
        output::print_message(&format!(
            "A node runs on {url} and keeps its event log in {}.",
            data.display()
        ));
        Ok(Self { url, data, running })
    }

    pub(super) fn url(&self) -> &Url {
        &self.url
    }

    pub(super) fn data(&self) -> &Path {
        &self.data
    }

    /// Returns a client that uses the administrator key from the data folder, as a local user would.
    pub(super) fn client(&self) -> Result<Client, CommandError> {
        let key_file = self.data.join("admin.key");
        let secret = std::fs::read_to_string(&key_file)
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", key_file.display())))?;
        let in_shell = format!("$(cat {})", key_file.display());
        Ok(Client::new(self.url.clone(), Some(ApiKey::new(secret.trim()).in_shell(in_shell)))?)
    }

    /// Stops the node. If `serves_on` is set and the demo succeeded, first waits for the stop signal.
    pub(super) async fn finish(
        self,
        demo_result: Result<(), CommandError>,
        serves_on: bool,
        stop: impl Future<Output = ()>,
    ) -> CommandResult {
        let Self { url, running, .. } = self;
        if demo_result.is_ok() && serves_on {
            output::print_message(&format!(
                "\nThe node keeps running on {url} (API page: {url}docs). Ctrl-C stops it.\nConsole: {url}console"
            ));
            stop.await;
        }
        let failed = |cause: String| CommandError::new(CommandExitCode::Unreachable, cause);
        let ended = tokio::time::timeout(STOP_TIME_MAX, running.stop()).await;
        let ended = ended
            .map_err(|_| failed(format!("the node did not stop within {} s", STOP_TIME_MAX.as_secs())))?;
        let ended = ended.map_err(|error| failed(error.to_string()))?;
        demo_result?;
        ended.map_err(|error| failed(error.to_string()))?;
        Ok(CommandExitCode::Done)
    }
}
