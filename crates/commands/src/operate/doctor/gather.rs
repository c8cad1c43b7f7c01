//! Gathers the inputs of the event log's checks: the node's HTTP responses, a direct view of its store, and
//! the backups. It also gives subsystems access to the node, so that they can gather their own inputs.
//!
//! An input that cannot be obtained is replaced by the reason, and the checks that need it are skipped with
//! that reason.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_client::{Call, Client};
use bowline_event_log::checks::{
    BackupFacts, ClockOffset, EventLogFacts, HealthCheckMetrics, HealthProbeFailure, HealthProbeResponse,
    NodeFacts,
};
use bowline_node::{BackupDestinationOptions, DataFolder};
use bowline_runtime::{Clock, Fact, SystemClock, async_trait};
use bowline_store::{DiagnosisScope, Diagnostics, PostgresInspector, SqliteInspector, StoreFacts};
use bowline_subsystem::HealthResponseSource;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::CommandError;
use bowline_terminal::output;
use bowline_types::{EngineKind, Timestamp, json_value, parse_foreign};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Options;

/// The timeout for connecting to the database.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(4);

/// The timeout for node requests that query its store. They block if a table is locked, and the other results
/// must still be reported.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(4);

/// Gathers the facts about the event log, and returns them with the database connection that they came from.
pub(super) async fn gather_event_log_facts(
    context: &CommandContext,
    options: &Options,
) -> Result<(EventLogFacts, Fact<Arc<dyn Diagnostics>>), CommandError> {
    let client = context.client()?;
    let (health, node_clock) = probe_health(&client).await;
    // Send no further requests to an unreachable node.
    let of_node = async {
        match &health {
            Err(reason) => (Err(reason.clone()), Ok(Err(reason.clone())), Err(reason.clone())),
            Ok(_) => {
                let path = ["health", "detailed"];
                let ready = with_timeout(probe_readiness(&client));
                let node = with_timeout(get_typed(&client, &path));
                tokio::join!(ready, fetch_metrics(context, &client, options), node)
            }
        }
    };
    // Examine an explicitly specified database concurrently. An embedded one can be located only after the
    // node has responded.
    let of_database = async {
        match options.database_url {
            Some(_) => Some(inspect_database(context, options, &Err(String::new())).await),
            None => None,
        }
    };
    let ((ready, metrics, node), found) = tokio::join!(of_node, of_database);
    let metrics = metrics?;
    let (inspector, store, database_clock) = match found {
        Some(found) => found,
        None => inspect_database(context, options, &node).await,
    };
    let backup = match &options.backups {
        Some(place) => newest_backup(place).await,
        None => Err("no backup destination specified: pass --backups PLACE".to_owned()),
    };
    let now = SystemClock.now();
    let line = EventLogFacts {
        health,
        ready,
        metrics,
        window_secs: options.window,
        node,
        node_clock,
        store,
        database_clock,
        backup,
        now,
    };
    Ok((line, inspector))
}

async fn newest_backup(place: &str) -> Fact<BackupFacts> {
    let options =
        BackupDestinationOptions { location: place.to_owned(), ..BackupDestinationOptions::default() };
    let destination = crate::operate::backup::open(&options).map_err(|failure| failure.cause)?;
    bowline_node::checks::backup_facts(&destination, place).await
}

/// Clients for the node and its listeners, used by subsystem checks.
pub(super) struct DoctorNodeClients {
    client: Client,
    /// Clients for the listeners that the operator specified, by name.
    listeners: BTreeMap<String, Client>,
    /// The reason why the node is unreachable, if it is. It is then not called.
    unreachable_reason: Option<String>,
}

impl DoctorNodeClients {
    /// Creates the clients for the node that `line` describes.
    pub(super) fn new(
        context: &CommandContext,
        options: &Options,
        line: &EventLogFacts,
    ) -> Result<Self, CommandError> {
        let mut listeners = BTreeMap::new();
        let indexer = options.indexer_url.iter().map(|url| ("indexer", url));
        for (name, url) in indexer.chain(options.listener.iter().map(|(name, url)| (name.as_str(), url))) {
            listeners.insert(name.to_owned(), context.anonymous_client_at(url)?);
        }
        let unreachable_reason = line.health.as_ref().err().cloned();
        Ok(Self { client: context.client()?, listeners, unreachable_reason })
    }
}

#[async_trait]
impl HealthResponseSource for DoctorNodeClients {
    async fn node(&self, path: &[&str]) -> Fact<Value> {
        match &self.unreachable_reason {
            Some(reason) => Err(reason.clone()),
            None => get_json(&self.client, path).await,
        }
    }

    async fn listener(&self, name: &str, path: &[&str]) -> Option<Fact<Value>> {
        Some(get_json(self.listeners.get(name)?, path).await)
    }
}

/// Returns the JSON body of a 200 response, or the reason why there is none.
async fn get_json(client: &Client, path: &[&str]) -> Fact<Value> {
    match get(client, path).await? {
        (200, text, _) => {
            parse_foreign(text.as_bytes()).map_err(|error| format!("cannot parse the response: {error}"))
        }
        (status, ..) => Err(describe_error_status(&format!("/{}", path.join("/")), status)),
    }
}

/// Like `value`, but deserializes the body.
async fn get_typed<T: DeserializeOwned>(client: &Client, path: &[&str]) -> Fact<T> {
    let value = get_json(client, path).await?;
    serde_json::from_value(value).map_err(|error| format!("cannot parse the response: {error}"))
}

/// Awaits a fact for at most [`RESPONSE_TIME_MAX`].
async fn with_timeout<T>(future: impl Future<Output = Fact<T>>) -> Fact<T> {
    let late = |_| Err(format!("the node did not respond within {} s", RESPONSE_TIME_MAX.as_secs()));
    tokio::time::timeout(RESPONSE_TIME_MAX, future).await.unwrap_or_else(late)
}

/// Sends a GET request, and returns the status, the body and the elapsed milliseconds.
async fn get(client: &Client, path: &[&str]) -> Fact<(u16, String, u64)> {
    let began = Instant::now();
    let answer = client.answer(&Call::get(path)).await;
    let (status, text) = answer.map_err(|error| CommandError::from(error).cause)?;
    Ok((status, text, u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)))
}

async fn probe_health(client: &Client) -> (Fact<HealthProbeResponse>, Fact<ClockOffset>) {
    let sent_at = SystemClock.now();
    let got = get(client, &["health"]).await;
    let received_at = SystemClock.now();
    let (status, text, took_ms) = match got {
        Ok(got) => got,
        Err(reason) => return (Err(reason.clone()), Err(reason)),
    };
    let body = json_value(&text).unwrap_or_default();
    let reported_time: Option<Timestamp> = body["timestamp"].as_str().and_then(|text| text.parse().ok());
    let clock =
        reported_time.map(|reported_time| ClockOffset::from_round_trip(reported_time, sent_at, received_at));
    let (says, obstacle) = match (body["planted_defect"].as_str(), body["status"].as_str()) {
        (Some(defect), _) => (defect, Some(HealthProbeFailure::PlantedDefect)),
        (None, Some("healthy")) if status == 200 => ("healthy", None),
        (None, other) => (other.unwrap_or("not a node's JSON response"), Some(HealthProbeFailure::NotANode)),
    };
    (
        Ok(HealthProbeResponse { status, message: says.to_owned(), failure: obstacle, took_ms }),
        clock.ok_or_else(|| "the node does not report its time".to_owned()),
    )
}

async fn probe_readiness(client: &Client) -> Fact<HealthProbeResponse> {
    let (status, text, took_ms) = get(client, &["ready"]).await?;
    let body = json_value(&text).unwrap_or_default();
    let listed = |name: &str| -> Vec<&str> {
        body[name].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    };
    let failing = listed("failing");
    let stopped = listed("stopped");
    if status == 200 && !stopped.is_empty() {
        return Ok(HealthProbeResponse {
            status,
            message: stopped.join("; "),
            failure: Some(HealthProbeFailure::WorkStopped),
            took_ms,
        });
    }
    let refuses_writes = body["database"].as_str().filter(|state| *state == "refuses_writes");
    let obstacle = match status {
        200 => None,
        _ if failing.contains(&"schema") => Some(HealthProbeFailure::IncompatibleSchema),
        _ if failing.contains(&"rewind") => Some(HealthProbeFailure::Rewound),
        _ if refuses_writes.is_some() => Some(HealthProbeFailure::DatabaseReadOnly),
        _ if failing.contains(&"database") => Some(HealthProbeFailure::DatabaseUnavailable),
        _ if failing.contains(&"disk") => Some(HealthProbeFailure::DiskFull),
        _ if failing.contains(&"draining") => Some(HealthProbeFailure::Draining),
        _ => Some(HealthProbeFailure::NotANode),
    };
    let words: Vec<&str> = body["status"].as_str().into_iter().chain(failing).chain(refuses_writes).collect();
    Ok(HealthProbeResponse { status, message: words.join(" "), failure: obstacle, took_ms })
}

async fn fetch_metrics(
    context: &CommandContext,
    client: &Client,
    options: &Options,
) -> Result<Fact<HealthCheckMetrics>, CommandError> {
    let path = ["health", "counters"];
    let before: Fact<HealthCheckMetrics> = get_typed(client, &path).await;
    let (Ok(before), Some(secs)) = (&before, options.window) else { return Ok(before) };
    if !context.quiet() {
        output::print_message(&format!("watching the node for {secs} s"));
    }
    let pause = async {
        tokio::time::sleep(Duration::from_secs(secs)).await;
        Ok(())
    };
    until_interrupted(pause).await?;
    Ok(get_typed::<HealthCheckMetrics>(client, &path).await.map(|after| after.since(before)))
}

fn describe_error_status(path: &str, status: u16) -> String {
    match status {
        401 | 403 => {
            format!("{path} returned {status}: pass an administrator's key with --api-key or BOWLINE_API_KEY")
        }
        501 => format!("this node does not run the subsystem that serves {path}"),
        status => format!("{path} returned {status}"),
    }
}

/// Connects directly to the store, and returns the connection, the store's facts and the database's clock
/// offset.
async fn inspect_database(
    context: &CommandContext,
    options: &Options,
    node: &Fact<NodeFacts>,
) -> (Fact<Arc<dyn Diagnostics>>, Fact<StoreFacts>, Fact<ClockOffset>) {
    let inspector = open_diagnostics(context, options, node).await;
    let (store, clock) = match &inspector {
        Ok(inspector) => query_store_facts(inspector.as_ref(), options).await,
        Err(reason) => (Err(reason.clone()), Err(reason.clone())),
    };
    (inspector, store, clock)
}

/// Opens the connection for store checks: to the specified database, or else to the data folder's file.
async fn open_diagnostics(
    context: &CommandContext,
    options: &Options,
    node: &Fact<NodeFacts>,
) -> Fact<Arc<dyn Diagnostics>> {
    if let Some(url) = &options.database_url {
        let connecting =
            tokio::time::timeout(CONNECT_TIME_MAX, PostgresInspector::connect(url, bowline_node::schema()))
                .await;
        let connected =
            connecting.map_err(|_| format!("no connection within {} s", CONNECT_TIME_MAX.as_secs()))?;
        return connected.map_err(|error| error.to_string());
    }
    if node.as_ref().is_ok_and(|node| node.store.engine == EngineKind::Postgres) {
        return Err("the node's line is in PostgreSQL: set --database-url or DATABASE_URL".to_owned());
    }
    let file = DataFolder::database_in(context.data_folder());
    if !context.is_local() || !file.is_file() {
        let place = file.display();
        return Err(format!("there is no {place} on this machine: pass --data or --database-url"));
    }
    SqliteInspector::open(&file, bowline_node::schema()).await.map_err(|error| error.to_string())
}

async fn query_store_facts(
    inspector: &dyn Diagnostics,
    options: &Options,
) -> (Fact<StoreFacts>, Fact<ClockOffset>) {
    let sent_at = SystemClock.now();
    let reported_time = inspector.database_time().await;
    let clock = reported_time
        .map(|reported_time| ClockOffset::from_round_trip(reported_time, sent_at, SystemClock.now()));
    let pages = options.check.iter().any(|check| check == "database_file");
    let scope = if options.deep {
        DiagnosisScope::FULL
    } else {
        DiagnosisScope { check_pages: pages, ..DiagnosisScope::default() }
    };
    let facts = inspector.diagnose(scope).await;
    (facts.map_err(|error| error.to_string()), clock.map_err(|error| error.to_string()))
}
