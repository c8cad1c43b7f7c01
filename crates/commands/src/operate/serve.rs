//! `bowline serve`: runs a node until SIGTERM or Ctrl-C, or explains why it cannot start.
//!
//! This module wires up settings and signals; the node itself is in its own crate. With JSON logging, nothing
//! else is written to stderr, because a log collector parses it line by line.

use std::env;
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use bowline_node::{Config, Error, LogConfig, LogFormatSetting, Node, ProcessRole, ProcessRoles};
use bowline_runtime::LogFormat;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use futures_util::future::BoxFuture;

use crate::event_log::product_import::require_complete_import;
use crate::operate::config::unread_variables;
use crate::operate::startup_errors::startup_failure;

// Where the settings come from: defaults, then the file, then the environment, then these flags.
#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    pub(crate) settings: SettingsArgs,
    /// The IP address or host name to listen on
    #[arg(long, value_name = "ADDRESS", value_parser = bowline_node::listen_address)]
    host: Option<IpAddr>,
    /// The port to listen on; 0 for any free one
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// The roles of this process: all, gateway, indexer, triggers, worker, sidecar, chain or agents; comma-separated or repeated
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// Start although the last `import --from` left events behind, and assign their numbers again
    #[arg(long)]
    accept_incomplete_import: bool,
    /// Bootstrap a cluster from this node; needs cluster.ca_cert
    #[cfg(feature = "agents")]
    #[arg(long, conflicts_with = "join")]
    bootstrap: bool,
    /// Join a cluster through these members; needs cluster.ca_cert
    #[cfg(feature = "agents")]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    join: Vec<String>,
    /// Wait until a member runs `cluster add-node` for this node
    #[cfg(feature = "agents")]
    #[arg(long, conflicts_with_all = ["bootstrap", "join"])]
    await_add: bool,
}

// The settings file.
#[derive(Debug, Clone, Args)]
pub(crate) struct SettingsArgs {
    /// A settings file: YAML, TOML or JSON, depending on its extension
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

impl SettingsArgs {
    pub(crate) fn has_file(&self) -> bool {
        self.config.is_some()
    }

    /// Returns the usable settings, and all problems found in the others.
    pub(crate) fn check(&self, context: &CommandContext) -> (Config, Vec<String>) {
        Config::check(self.config.as_deref(), |config| apply_overrides(config, context))
    }

    /// Loads the settings and applies the global flags, such as the data folder.
    pub(crate) fn load(&self, context: &CommandContext) -> Result<Config, CommandError> {
        let mut config = Config::load(self.config.as_deref()).map_err(|error| {
            CommandError::usage(error.message_with_lines(self.config.as_deref()))
                .with_hint("`bowline config dump` shows every setting with its default")
        })?;
        apply_overrides(&mut config, context);
        Ok(config)
    }
}

/// Applies the global flags, and then the original products' variables, whose effect depends on the data folder.
fn apply_overrides(config: &mut Config, context: &CommandContext) {
    if let Some(data) = context.explicit_data_folder() {
        config.data = data.to_owned();
    }
    config.store.url = config.store.url.take().or_else(|| context.database_url().cloned());
    config.apply_original_variables();
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let config = options.config(context).map_err(|failure| {
        let log = LogConfig { format: Config::log_style(), ..LogConfig::default() };
        match install_logger(&log) {
            Ok(()) => log_failure_if_json(failure, log.format),
            Err(_) => failure,
        }
    })?;
    install_logs(&config)?;
    let style = config.log.format;
    let stop = Box::pin(stop_signal()?);
    let served = Box::pin(serve(config, startup_failure, stop, options.accept_incomplete_import)).await;
    served.map_err(|failure| log_failure_if_json(failure, style))
}

impl Options {
    /// Loads the settings and applies this command's flags.
    fn config(&self, context: &CommandContext) -> Result<Config, CommandError> {
        let mut config = self.settings.load(context)?;
        config.api.host = self.host.unwrap_or(config.api.host);
        config.api.port = self.port.unwrap_or(config.api.port);
        #[cfg(feature = "agents")]
        if self.bootstrap || self.await_add || !self.join.is_empty() {
            config.cluster.enabled = true;
            config.cluster.bootstrap = self.bootstrap;
            config.cluster.seeds.clone_from(&self.join);
        }
        if !self.roles.is_empty() {
            config.roles = ProcessRoles::parse(self.roles.iter().map(String::as_str))
                .map_err(|problem| CommandError::usage(format!("--role: {problem}")))?;
        }
        Ok(config)
    }
}

/// Installs the logger configured in the settings.
pub fn install_logs(config: &Config) -> Result<(), CommandError> {
    install_logger(&config.log)
}

fn install_logger(log: &LogConfig) -> Result<(), CommandError> {
    let format = match log.format {
        LogFormatSetting::Text => LogFormat::Text,
        LogFormatSetting::Json => LogFormat::Json,
    };
    // The cluster reports elections and failures itself; the consensus library logs every retry.
    let filter = if log.filter.is_empty() || log.filter.contains("openraft") {
        log.filter.clone()
    } else {
        format!("{},openraft=off", log.filter)
    };
    bowline_runtime::install_logs(&filter, format, log.output == bowline_node::LogOutput::Stdout)
        .map_err(|error| CommandError::usage(error.to_string()).with_hint("try log.filter (RUST_LOG) `info`"))
}

/// With JSON logging, logs the failure and returns one with an empty message, so that nothing else is
/// printed.
fn log_failure_if_json(failure: CommandError, style: LogFormatSetting) -> CommandError {
    match style {
        LogFormatSetting::Text => failure,
        LogFormatSetting::Json => {
            let CommandError { exit, cause, hint: next, .. } = failure;
            tracing::error!(component = "node", cause, next, "The node cannot run");
            CommandError::new(exit, "")
        }
    }
}

/// Runs a node until a stop signal. `refused` converts a startup error into terms that match the caller's
/// settings format.
#[cfg(feature = "agents")]
pub async fn start(config: Config, refused: impl FnOnce(Error) -> CommandError) -> CommandResult {
    start_until(config, refused, Box::pin(stop_signal()?)).await
}

/// Like `start`, for a caller that already watches for the signal. Replacing its watcher with a new one could
/// lose a signal.
#[cfg(any(feature = "agents", feature = "casper", feature = "chain"))]
pub async fn start_until(
    config: Config,
    refused: impl FnOnce(Error) -> CommandError,
    stop: BoxFuture<'static, ()>,
) -> CommandResult {
    let style = config.log.format;
    Box::pin(serve(config, refused, stop, false)).await.map_err(|failure| log_failure_if_json(failure, style))
}

/// Builds and runs the node until `stop` resolves. `stop` is watched before anything is opened, so that
/// a signal during startup is not lost.
async fn serve(
    config: Config,
    refused: impl FnOnce(Error) -> CommandError,
    mut stop: BoxFuture<'static, ()>,
    accepts_incomplete_import: bool,
) -> CommandResult {
    #[cfg(feature = "agents")]
    let (config, program) = super::member::InstalledExecutablePath::launch(config)?;
    #[cfg(not(feature = "agents"))]
    let program = installed_program();
    let style = config.log.format;
    for remark in &config.adoption.warnings {
        tracing::warn!(component = "node", remark, "Setting of a replaced product has no effect");
    }
    for problem in &config.store.unmet_settings {
        tracing::error!(component = "node", problem, "Setting of a replaced product cannot be honoured");
    }
    for remark in Config::environment_warnings() {
        tracing::warn!(
            component = "node",
            remark,
            "Environment variable is ignored or was adjusted before use"
        );
    }
    for (name, nearest) in unread_variables() {
        tracing::warn!(component = "node", name, nearest, "Environment variable is set but not used");
    }
    if config.roles.has(ProcessRole::GATEWAY) && config.api.auth.jwt_secret.is_none() {
        tracing::warn!(
            component = "node",
            "JWT_SECRET (api.auth.jwt_secret) is not set: tokens are rejected, and only API keys are accepted"
        );
    }
    let data = config.data.clone();
    let scheme = config.api.tls.scheme();
    let large_request_share = config.line.large_request_share_percent;
    let build = async {
        #[cfg(feature = "agents")]
        super::member::wait_on_standby(&config).await?;
        let node = Node::build(config).await.map_err(refused)?;
        require_complete_import(&node, accepts_incomplete_import).await?;
        Ok::<_, CommandError>(node)
    };
    let node = tokio::select! {
        built = Box::pin(build) => built?,
        // Startup may wait a long time for the database, and is safe to abort because nothing has been
        // acknowledged yet.
        () = &mut stop => {
            tracing::info!(component = "node", "Stopped during startup");
            return Ok(CommandExitCode::Done);
        }
    };
    let started =
        node.line().store.background().start(crate::scheduler::lower_thread_priority, large_request_share);
    started.map_err(|error| CommandError::usage(format!("cannot start the runtime: {error}")))?;
    bowline_runtime::spawn(release_startup_memory());
    let engine = node.line().store.engine().name();
    let address = node.address();
    let version = env!("CARGO_PKG_VERSION");
    let roles = node.roles();
    tracing::info!(component = "node", %address, engine, %roles, data = %data.display(), version, "Listening");
    if style == LogFormatSetting::Text {
        let page = match roles.has(ProcessRole::GATEWAY) {
            true => format!("API page: {scheme}://{address}/docs"),
            false => format!("roles: {roles}; health: {scheme}://{address}/status"),
        };
        output::print_message(&format!("bowline listens on {scheme}://{address} ({engine}); {page}"));
        if roles.has(ProcessRole::GATEWAY) {
            output::print_message(&format!("Console: {scheme}://{address}/console"));
        }
    }
    let restart = node.restart_request();
    let mut is_signalled = false;
    let stop_or_restart = async {
        tokio::select! {
            () = &mut stop => is_signalled = true,
            () = restart.begun() => {}
        }
    };
    let ended = node.run(stop_or_restart).await;
    if restart.has_begun() && !is_signalled && futures_util::FutureExt::now_or_never(stop).is_none() {
        if let Err(error) = &ended {
            tracing::warn!(component = "node", %error, "Shutdown before the restart was incomplete");
        }
        tracing::info!(component = "node", "Restarting");
        #[cfg(feature = "agents")]
        return Err(program.restart());
        #[cfg(not(feature = "agents"))]
        return Err(exec_replace(&mut Command::new(program)));
    }
    ended.map_err(|error| CommandError::new(CommandExitCode::Unreachable, error.to_string()))?;
    Ok(CommandExitCode::Done)
}

pub(super) fn installed_program() -> PathBuf {
    env::current_exe().unwrap_or_else(|_| env::args_os().next().unwrap_or_default().into())
}

/// Replaces this process, with the same arguments. Returns only if that fails.
pub(super) fn exec_replace(command: &mut Command) -> CommandError {
    let mut arguments = env::args_os();
    let error = command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    CommandError::usage(format!("cannot execute {}: {error}", command.get_program().display()))
}

/// Releases the memory that only startup needed, which exceeds what an idle node uses.
async fn release_startup_memory() {
    /// By this time, every task has finished its first iteration.
    const STARTUP_SETTLE_TIME: std::time::Duration = std::time::Duration::from_secs(1);
    tokio::time::sleep(STARTUP_SETTLE_TIME).await;
    bowline_runtime::spawn_blocking(crate::allocator::release_free_memory);
}

/// Resolves on SIGTERM or Ctrl-C.
pub fn stop_signal() -> Result<impl Future<Output = ()> + Send, CommandError> {
    use tokio::signal::unix::{SignalKind, signal};
    let watch =
        |kind| signal(kind).map_err(|error| CommandError::usage(format!("can't watch for signals: {error}")));
    let mut terminate = watch(SignalKind::terminate())?;
    let mut interrupt = watch(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
