//! `bowline witness`: the only command that a counterparty needs to run.
//!
//! It needs no node of its own. The witness logic is implemented in `bowline-witness`.

mod status;
mod verify;

use std::fs::File;
use std::io::BufWriter;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_causation::names;
use bowline_client::{Call, Client};
use bowline_http::{HttpServer, PublicListenerLimits, ServerLimits, with_public_middleware};
use bowline_runtime::ShutdownSignal;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_tlog::{KeyKind, NoteKey};
use bowline_types::StreamId;
use bowline_witness::{LogMonitor, LogSource, REQUEST_BYTES_MAX, Witness, WitnessFolder};
use clap::{Args, Subcommand};
use futures_util::future::BoxFuture;
use serde_json::json;

use crate::archive::parse_age;
use crate::operate::serve::{install_logs, stop_signal};

/// The maximum response size, which exceeds the largest page of statements.
const RESPONSE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Args)]
#[command(
    subcommand_negates_reqs = true,
    after_help = "\
Its key and memory are in the folder `witness` of --data. Give the key that it prints, and its address, to the log's operator.

Example:
  bowline witness --name supplier.example/w1 --log LOG_KEY --listen 0.0.0.0:7380 \\
    --monitor TENANT/journal --monitor TENANT/STORE --url https://shop.example --api-key MONITOR_KEY"
)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Option<Command>,
    /// The witness's permanent name, such as supplier.example/w1; needed on the first start
    #[arg(long)]
    name: Option<String>,
    /// The key of a log to cosign, from `bowline checkpoints status`; may be repeated
    #[arg(long, value_name = "KEY", required = true, value_parser = parse_log_key)]
    log: Vec<NoteKey>,
    /// The address to listen on
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:7380")]
    listen: SocketAddr,
    /// Also check this stream's entries at --url; STORE is an ID, `approvals` or `journal`; may be repeated
    #[arg(long, value_name = "TENANT/STORE", value_parser = parse_stream)]
    monitor: Vec<StreamId>,
    /// The time between two polls of the node
    #[arg(long, value_name = "AGE", default_value = "10s", value_parser = parse_age)]
    interval: u64,
    /// Raise an alarm after this long without a current checkpoint
    #[arg(long, value_name = "AGE", default_value = "1h", value_parser = parse_age)]
    stale_after: u64,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// Show the witness's key, logs, monitored stream heads and alarms; exits with 1 while an alarm is open
    Status,
    /// Accept an alarm, so that the monitor cosigns again
    Accept {
        /// The alarm's number
        id: i64,
    },
    /// Verify the saved evidence of a fork, offline; exits with 1 if it proves none
    Verify {
        /// The folder of an alarm, or a copy of it
        folder: PathBuf,
        /// A key of the log, obtained independently of the files; may be repeated
        #[arg(long, value_name = "KEY", required = true, value_parser = parse_log_key)]
        log: Vec<NoteKey>,
    },
    /// Write the monitored log for `bowline checkpoints recover`
    Export {
        /// The file to write
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The log, if several were monitored
        #[arg(long)]
        origin: Option<String>,
    },
}

/// The monitored node.
#[derive(Debug)]
pub struct MonitoredNodeClient(pub Client);

impl LogSource for MonitoredNodeClient {
    fn get<'s>(
        &'s self,
        path: &'s str,
        query: &'s [(&'static str, String)],
    ) -> BoxFuture<'s, Result<Vec<u8>, String>> {
        Box::pin(async move {
            let segments: Vec<_> = ["api", "v1", "checkpoints"].into_iter().chain(path.split('/')).collect();
            let call =
                query.iter().fold(Call::get(&segments), |call, (name, value)| call.query(name, Some(value)));
            let failed = |error: bowline_client::ApiError| output::sanitize(&error.to_string(), 300);
            let mut response = self.0.open(&call).await.map_err(failed)?;
            let mut body = Vec::new();
            while let Some(chunk) = response.chunk().await.map_err(failed)? {
                body.extend_from_slice(&chunk);
                if body.len() > RESPONSE_BYTES_MAX {
                    return Err(format!("a response has more than {RESPONSE_BYTES_MAX} bytes"));
                }
            }
            Ok(body)
        })
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let open = || {
        WitnessFolder::open(&context.data_folder().join("witness"), options.name.as_deref()).map_err(
            |error| match options.name {
                None => CommandError::from(error)
                    .with_hint("pass the witness's folder with --data, or create one with --name and --log"),
                Some(_) => error.into(),
            },
        )
    };
    match &options.command {
        None => Box::pin(serve(context, open()?, options)).await,
        Some(Command::Status) => status::run(context, &open()?).await,
        Some(Command::Accept { id }) => accept(context, &open()?, *id).await,
        Some(Command::Verify { folder, log }) => verify::run(context, folder, log),
        Some(Command::Export { out, origin }) => export(context, &open()?, out, origin.as_deref()).await,
    }
}

/// Binds the witness's address.
pub async fn bind(address: SocketAddr) -> Result<HttpServer, CommandError> {
    let limits = ServerLimits { header_secs_max: 10, slow_reader_secs_max: 10, connections_max: 256 };
    HttpServer::bind(address, limits).await.map_err(|error| {
        CommandError::usage(error.to_string()).with_hint("choose another address with --listen")
    })
}

/// Serves until the shutdown begins.
pub async fn serve_on(
    server: HttpServer,
    witness: Witness,
    shutdown: ShutdownSignal,
) -> Result<(), CommandError> {
    let limits = PublicListenerLimits {
        body_bytes_max: REQUEST_BYTES_MAX,
        in_flight_bytes_max: 512 << 20,
        requests_max: 64,
        request_secs_max: 30,
    };
    let served = server
        .with_router(with_public_middleware(witness.into_router(), limits))
        .run(shutdown, Duration::from_secs(5))
        .await;
    served.map_err(|error| CommandError::new(CommandExitCode::Unreachable, error.to_string()))
}

async fn serve(context: &CommandContext, folder: WitnessFolder, options: Options) -> CommandResult {
    install_logs(&bowline_node::Config::default())?;
    let monitor = match options.monitor.is_empty() {
        true => None,
        false => Some(LogMonitor::new(
            folder.clone(),
            options.log.clone(),
            options.monitor,
            Box::new(MonitoredNodeClient(context.client()?)),
        )?),
    };
    let monitor = monitor.map(Arc::new);
    let server = bind(options.listen).await?;
    let stop = stop_signal()?;
    let url = format!("http://{}", server.address());
    match context.is_json() {
        true => output::line(&json!({ "key": folder.key(), "url": url }).to_string())?,
        false => output::fields([("key", folder.key().to_string()), ("url", url)])?,
    }
    output::flush()?;
    let shutdown = ShutdownSignal::new();
    let witness = Witness { folder, log_keys: options.log, monitor: monitor.clone() };
    let polling = async {
        let [interval, stale_after] =
            [options.interval, options.stale_after].map(|secs| Duration::from_secs(secs.max(1)));
        match monitor {
            Some(monitor) => monitor.run(interval, stale_after).await,
            None => std::future::pending().await,
        }
    };
    let until_stopped = async {
        tokio::select! {
            () = Box::pin(polling) => {}
            () = stop => {}
        }
        shutdown.begin();
        Ok(())
    };
    tokio::try_join!(serve_on(server, witness, shutdown.clone()), until_stopped)
        .map(|_| CommandExitCode::Done)
}

async fn accept(context: &CommandContext, folder: &WitnessFolder, id: i64) -> CommandResult {
    if !folder.accept_alarm(id).await? {
        return Err(CommandError::negative_result(format!("there is no alarm {id}"))
            .with_hint("see `bowline witness status`"));
    }
    status::run(context, folder).await.map(|_| CommandExitCode::Done)
}

async fn export(
    context: &CommandContext,
    folder: &WitnessFolder,
    out: &Path,
    origin: Option<&str>,
) -> CommandResult {
    let mut logs = folder.logs().await?;
    logs.retain(|log| log.monitored_size.is_some() && origin.is_none_or(|origin| origin == log.origin));
    let [log] = logs.as_slice() else {
        return Err(match logs.is_empty() {
            true => CommandError::usage("this witness has monitored no such log")
                .with_hint("only a witness with --monitor keeps entries"),
            false => CommandError::usage("this witness has monitored several logs")
                .with_hint("select one with --origin"),
        });
    };
    let file = File::create(out)
        .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", out.display())))?;
    let size = folder.export(&log.origin, BufWriter::new(file)).await?;
    output::line(&match context.is_json() {
        true => json!({ "file": out, "size": size }).to_string(),
        false => format!("wrote {} to {}", output::pluralize(size, "entry", "entries"), out.display()),
    })?;
    Ok(CommandExitCode::Done)
}

pub(crate) fn parse_log_key(text: &str) -> Result<NoteKey, bowline_tlog::Error> {
    text.parse::<NoteKey>()?.of_kind(KeyKind::Log)
}

fn parse_stream(text: &str) -> Result<StreamId, &'static str> {
    let stream = text.split_once('/').and_then(|(tenant, store)| {
        let store = match store {
            "approvals" => names::APPROVALS_STORE,
            "journal" => names::JOURNAL_STORE,
            id => id.parse().ok()?,
        };
        Some(StreamId::new(tenant.parse().ok()?, store))
    });
    stream.ok_or("expected a tenant's ID, a slash, and a store's ID, `approvals` or `journal`")
}
