//! The demo's EVM development node, either started by the demo or given by the user.
//!
//! The demo signs with well-known development keys, so it accepts only a chain on this machine.

use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use bowline_client::is_loopback;
use bowline_terminal::exit::CommandError;
use reqwest::Url;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

/// The chain id of development nodes.
pub(super) const DEV_CHAIN_ID: u64 = 31_337;

/// The environment variable that holds the path of the development node's executable.
const ANVIL_VARIABLE: &str = "BOWLINE_ANVIL";

/// How long to wait for the development node to start.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A shell script that runs a program, and kills it and its children as soon as the shell's standard input
/// closes.
const GUARD_SCRIPT: &str = r#""$0" "$@" & exec >&- 2>&-; read -r _; kill -9 0"#;

/// A development node on this machine.
#[derive(Debug)]
pub(crate) struct EvmDevNode {
    url: String,
    /// The process that the demo started, if any. It is killed when this is dropped.
    child: Option<Child>,
}

impl EvmDevNode {
    /// Uses the node at `rpc_url` if given. Otherwise starts `anvil`, or the executable found in the
    /// environment.
    ///
    /// # Errors
    /// Fails if no development node is available, with advice on how to get one.
    pub(crate) async fn start(rpc_url: Option<&str>, anvil: Option<&Path>) -> Result<Self, CommandError> {
        if let Some(given) = rpc_url {
            return Ok(Self { url: require_loopback_url(given)?, child: None });
        }
        let (url, child) = start_anvil(&find_anvil(anvil)?).await?;
        Ok(Self { url, child: Some(child) })
    }

    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    /// Whether the demo started the node, which then stops with the demo.
    pub(super) fn is_started_by_demo(&self) -> bool {
        self.child.is_some()
    }
}

/// Describes where the node came from, such as `Started anvil on http://…`.
impl fmt::Display for EvmDevNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = if self.is_started_by_demo() {
            "Started anvil on"
        } else {
            "Connected to the development node on"
        };
        write!(f, "{whose} {}", self.url)
    }
}

fn require_loopback_url(url: &str) -> Result<String, CommandError> {
    let parsed = Url::parse(url).map_err(|error| CommandError::usage(format!("--rpc-url: {error}")))?;
    match is_loopback(&parsed) {
        true => Ok(url.to_owned()),
        false => Err(CommandError::usage(
            "the demo signs with a published key, so it accepts only a chain on this machine",
        )
        .with_hint("specify a development node's address, such as http://127.0.0.1:8545, or omit --rpc-url")),
    }
}

/// Locates the executable: from the flag, else from the environment variable, else on `PATH`.
fn find_anvil(named: Option<&Path>) -> Result<PathBuf, CommandError> {
    if let Some(named) = named {
        return match named.is_file() {
            // Make the path absolute, because a bare name would be looked up on `PATH`.
            true => Ok(std::path::absolute(named).unwrap_or_else(|_| named.to_owned())),
            false => Err(CommandError::usage(format!(
                "--anvil points to {}, which is not a file",
                named.display()
            ))
            .with_hint("install it with `npm install -g @foundry-rs/anvil`, and omit --anvil")),
        };
    }
    let next = format!(
        "install it with `npm install -g @foundry-rs/anvil`, specify its path with --anvil or in {ANVIL_VARIABLE}, or \
         specify a running development node with --rpc-url"
    );
    let absent = |what: String| Err(CommandError::usage(what).with_hint(next.clone()));
    if let Some(named) = std::env::var_os(ANVIL_VARIABLE).filter(|named| !named.is_empty()) {
        let named = PathBuf::from(named);
        return if named.is_file() {
            Ok(std::path::absolute(&named).unwrap_or(named))
        } else {
            absent(format!("{ANVIL_VARIABLE} points to {}, which is not a file", named.display()))
        };
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path).map(|folder| folder.join("anvil")).find(|file| file.is_file());
    found.map_or_else(|| absent("anvil, the demo's development node, was not found on PATH".to_owned()), Ok)
}

/// Starts the executable on a free port, and returns its URL and process.
async fn start_anvil(program: &Path) -> Result<(String, Child), CommandError> {
    let failed = |problem: String| {
        CommandError::usage(format!("{} failed to start: {problem}", program.display()))
            .with_hint(format!("run it manually to see why, or set another executable in {ANVIL_VARIABLE}"))
    };
    let mut command = Command::new("/bin/sh");
    command.args(["-c", GUARD_SCRIPT]).arg(program).args(["--host", "127.0.0.1", "--port", "0"]);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    // Use a separate process group, so that the guard kills all of it and Ctrl-C reaches only the demo.
    command.process_group(0);
    let mut child = command.spawn().map_err(|error| failed(error.to_string()))?;
    let stdout = child.stdout.take().ok_or_else(|| failed("it has no output".to_owned()))?;
    let mut lines = BufReader::new(stdout).lines();
    let listening = async {
        while let Ok(Some(line)) = lines.next_line().await {
            if let Some(address) = line.strip_prefix("Listening on ") {
                return Some(format!("http://{}", address.trim()));
            }
        }
        None
    };
    let url = tokio::time::timeout(WAIT_MAX, listening).await;
    let url =
        url.map_err(|_| failed(format!("it did not start listening within {} s", WAIT_MAX.as_secs())))?;
    let url = url.ok_or_else(|| failed("it exited without listening".to_owned()))?;
    // Keep draining its output, so that it never blocks on a full pipe.
    bowline_runtime::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
    Ok((url, child))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_urls_are_accepted() {
        for url in ["http://127.0.0.1:8545", "http://localhost:8545", "http://[::1]:8545"] {
            assert_eq!(require_loopback_url(url).ok().as_deref(), Some(url));
        }
        for url in ["http://10.0.0.1:8545", "https://rpc.example", "http://127.0.0.1@rpc.example"] {
            let cause = require_loopback_url(url).unwrap_err().cause;
            assert!(cause.contains("accepts only a chain on this machine"), "{url}: {cause}");
        }
    }
}
