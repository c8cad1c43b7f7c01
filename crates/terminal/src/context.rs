//! The context of every command: the global flags, and everything derived from them.
//!
//! It resolves the API key, the stream and local files, and is the only place that creates an async runtime.
//! A key read from the data folder is never sent to another machine.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use bowline_client::{ApiError, ApiKey, Call, Client, Url, is_loopback, quoted};
use bowline_types::{Secret, StreamId, TenantId};

use crate::args::{GlobalArgs, StreamArgs};
use crate::exit::{CommandError, CommandExitCode};
use crate::local::SavedStreamDefaults;
use crate::output::{self, CliOutputFormat};
use crate::program;

/// How long to wait for a local server to start.
const SERVER_START_TIMEOUT: Duration = Duration::from_secs(5);

/// The polling interval during that wait.
const SERVER_START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The global flags, with methods that interpret them.
#[derive(Debug)]
pub struct CommandContext {
    global: GlobalArgs,
    database_url: Option<Secret>,
}

impl CommandContext {
    pub fn new(global: GlobalArgs) -> Self {
        output::set_format(global.output);
        Self { global, database_url: None }
    }

    /// Uses a Casper sidecar's folder and database in place of the data folder.
    pub fn with_store(self, data: std::path::PathBuf, database_url: Option<Secret>) -> Self {
        Self { global: GlobalArgs { data: Some(data), ..self.global }, database_url }
    }

    /// The PostgreSQL URL passed to [`Self::with_store`], for commands that were given no other database.
    pub fn database_url(&self) -> Option<&Secret> {
        self.database_url.as_ref()
    }

    pub fn is_json(&self) -> bool {
        self.global.output == CliOutputFormat::Json
    }

    pub fn quiet(&self) -> bool {
        self.global.quiet
    }

    /// The data folder.
    pub fn data_folder(&self) -> &Path {
        self.explicit_data_folder().unwrap_or(Path::new("data"))
    }

    /// The data folder, if a flag or the environment names it.
    pub fn explicit_data_folder(&self) -> Option<&Path> {
        self.global.data.as_deref()
    }

    /// Whether requests are printed instead of sent (`--curl`).
    pub fn is_curl_mode(&self) -> bool {
        self.global.curl
    }

    /// The server's address, for display.
    pub fn server(&self) -> &str {
        self.global.url.as_str().trim_end_matches('/')
    }

    /// Whether the server is on this machine.
    pub fn is_local(&self) -> bool {
        is_loopback(&self.global.url)
    }

    /// Creates a client for the server.
    pub fn client(&self) -> Result<Client, CommandError> {
        Ok(Client::new(self.global.url.clone(), self.api_key(&self.global.url)?)?)
    }

    /// Waits briefly for a local server that is still starting, as after `bowline serve &` in a script. Once
    /// it responds, the key that it creates on its first start also exists.
    pub async fn wait_for_local_server(&self) -> Result<(), CommandError> {
        if !self.is_local() {
            return Ok(());
        }
        let client = self.anonymous_client_at(&self.global.url)?;
        let health = Call::get(&["health"]);
        let started = async {
            while let Err(ApiError::Unreachable { .. }) = client.answer(&health).await {
                tokio::time::sleep(SERVER_START_POLL_INTERVAL).await;
            }
        };
        // Ignore a timeout, because the command's own request will report the missing server.
        let _ = tokio::time::timeout(SERVER_START_TIMEOUT, started).await;
        Ok(())
    }

    /// Creates a client without a credential, for a process other than the node.
    pub fn anonymous_client_at(&self, url: &Url) -> Result<Client, CommandError> {
        Ok(Client::new(url.clone(), None)?)
    }

    /// Creates a client for another of the node's listeners, with the same credential.
    pub fn client_at(&self, url: &Url) -> Result<Client, CommandError> {
        Ok(Client::new(url.clone(), self.api_key(url)?)?)
    }

    /// Sends one request and returns the response body. With `--curl`, only prints the request and returns
    /// `None`.
    pub async fn call(&self, call: &Call) -> Result<Option<String>, CommandError> {
        let client = self.client()?;
        if self.print_if_curl(&client, call) {
            return Ok(None);
        }
        Ok(Some(client.text(call).await?))
    }

    /// With `--curl`: prints the call and returns true.
    pub fn print_if_curl(&self, client: &Client, call: &Call) -> bool {
        if self.global.curl {
            output::print_message(&client.curl(call));
            if call.shows_masks() {
                output::print_message(
                    "secrets are masked as ********: fill them in before you run the command",
                );
            }
        }
        self.global.curl
    }

    /// Rejects `--curl` for a command that does not make exactly one request.
    pub fn reject_curl(&self) -> Result<(), CommandError> {
        match self.global.curl {
            true => Err(CommandError::usage("--curl only supports commands that make exactly one request")
                .with_hint("omit --curl, or use it with head, events, tail, commitments or keys")),
            false => Ok(()),
        }
    }

    /// Returns the stream given by the flags. Omitted IDs default to the saved ones.
    pub fn stream(&self, args: StreamArgs) -> Result<StreamId, CommandError> {
        if let (Some(tenant), Some(store)) = (args.tenant, args.store) {
            return Ok(StreamId::new(tenant, store));
        }
        let remembered = SavedStreamDefaults::load(self.data_folder())?.ok_or_else(|| {
            CommandError::usage("no stream is specified or saved")
                .with_hint("specify one with --tenant and --store, or create one with `bowline append`")
        })?;
        Ok(remembered.stream(args))
    }

    /// Returns the given tenant, or else the saved one.
    pub fn tenant(&self, tenant: Option<TenantId>) -> Result<TenantId, CommandError> {
        let remembered = match tenant {
            Some(tenant) => return Ok(tenant),
            None => SavedStreamDefaults::load(self.data_folder())?,
        };
        let tenant = remembered.map(|remembered| remembered.tenant_id);
        tenant.ok_or_else(|| {
            CommandError::usage("no tenant is specified or saved").with_hint("specify one with --tenant")
        })
    }

    /// Returns the credential for the server at `url`.
    fn api_key(&self, url: &Url) -> Result<Option<ApiKey>, CommandError> {
        if let Some(key) = self.global.api_key.as_deref().map(str::trim) {
            // A script whose sign-in failed passes an empty key, and must not continue as the administrator.
            if key.is_empty() {
                let option = program::running().api_key;
                return Err(CommandError::usage(format!("the key in {option} is empty"))
                    .with_hint("pass a key, or leave it unset to use the local administrator's"));
            }
            return Ok(Some(ApiKey::new(key)));
        }
        let path = self.data_folder().join("admin.key");
        if !is_loopback(url) {
            return Ok(None);
        }
        let text = match bowline_files::read_text(&path) {
            Ok(text) => text,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                return Ok(bootstrap_key());
            }
            Err(error) => {
                return Err(CommandError::new(
                    CommandExitCode::NotAllowed,
                    format!("cannot read {}: {error}", path.display()),
                )
                .with_hint(format!(
                    "run as the user that runs the node, or set {}",
                    program::running().api_key
                )));
            }
        };
        let secret = text.trim();
        let in_shell = format!("$(cat {})", quoted(&path.to_string_lossy()));
        Ok((!secret.is_empty()).then(|| ApiKey::new(secret).in_shell(in_shell)))
    }
}

/// Reads `BOOTSTRAP_ADMIN_API_KEY`. A node with this variable writes no `admin.key`, and commands in its
/// container inherit the variable.
fn bootstrap_key() -> Option<ApiKey> {
    let key = std::env::var("BOOTSTRAP_ADMIN_API_KEY").ok()?;
    let key = key.trim();
    (!key.is_empty()).then(|| ApiKey::new(key).in_shell("$BOOTSTRAP_ADMIN_API_KEY".to_owned()))
}

/// Runs an async command to completion on a new runtime.
pub fn block_on<T>(work: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(|error| {
        CommandError::new(CommandExitCode::Usage, format!("cannot start the runtime: {error}"))
    })?;
    let outcome = runtime.block_on(work);
    // A thread that waits for standard input must not keep the process alive.
    runtime.shutdown_background();
    outcome
}

/// Runs `work` until it is done or the person presses Ctrl-C.
pub async fn until_interrupted<T>(
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    tokio::select! {
        result = work => result,
        () = interrupt() => Err(CommandError::new(CommandExitCode::Interrupted, "interrupted")),
    }
}

/// Resolves on Ctrl-C. Never resolves if the signal handler cannot be installed.
pub async fn interrupt() {
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};

    use super::*;

    #[test]
    fn an_empty_key_does_not_fall_back_to_the_administrators() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("admin.key"), "secret").unwrap();
        let key_for = |given: Option<&str>| {
            let matches = GlobalArgs::augment_args(clap::Command::new("test")).get_matches_from(["test"]);
            let mut global = GlobalArgs::from_arg_matches(&matches).unwrap();
            global.data = Some(data.path().to_owned());
            global.api_key = given.map(str::to_owned);
            CommandContext::new(global).api_key(&"http://localhost".parse().unwrap())
        };
        assert!(key_for(None).unwrap().is_some());
        assert!(key_for(Some("")).is_err());
        assert!(key_for(Some(" \n")).is_err());
    }
}
