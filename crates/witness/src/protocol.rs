//! The witness protocol over HTTP: `add-checkpoint`, and the latest cosigned checkpoint for others to compare.
//!
//! Requests need no credential, because only a trusted log's signature changes anything.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_tlog::{AddCheckpoint, NoteKey, SignedCheckpoint, TreeHead};
use sha2::{Digest as _, Sha256};

use crate::Monitor;
use crate::alarms::Finding;
use crate::folder::{Error, Folder, Latest, Tx};

/// The size of a request's body.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;

/// How long a request waits for the monitor; less than logs wait for a response.
const MONITOR_WAIT: Duration = Duration::from_secs(7);

/// A witness of some logs.
#[derive(Debug)]
pub struct Witness {
    /// Its key and memory.
    pub folder: Folder,
    /// The keys of the logs that it serves, each named after its origin.
    pub log_keys: Vec<NoteKey>,
    /// Checks the entries of one of those logs before they are cosigned.
    pub monitor: Option<Arc<Monitor>>,
}

#[derive(Debug)]
enum Rejection {
    /// The witness has cosigned this size instead.
    OldSize(u64),
    Status(StatusCode, String),
}

impl Witness {
    /// The routes.
    pub fn into_router(self) -> Router {
        let routes = Router::new()
            .route("/add-checkpoint", post(add_checkpoint))
            .route("/{log}/checkpoint", get(latest));
        routes.layer(DefaultBodyLimit::max(REQUEST_BYTES_MAX)).with_state(Arc::new(self))
    }

    fn authenticate(&self, body: &[u8]) -> Result<AddCheckpoint, Rejection> {
        let malformed = |problem: &dyn std::fmt::Display| Rejection::new(StatusCode::BAD_REQUEST, problem);
        let request: AddCheckpoint = str::from_utf8(body)
            .map_err(|error| malformed(&error))?
            .parse()
            .map_err(|error| malformed(&error))?;
        if self.log_keys.iter().all(|key| key.name() != request.checkpoint.origin()) {
            return Err(Rejection::new(StatusCode::NOT_FOUND, "unknown origin"));
        }
        let checkpoint = request
            .checkpoint
            .verified(&self.log_keys)
            .map_err(|error| Rejection::new(StatusCode::FORBIDDEN, error))?;
        if request.old_size > checkpoint.head().size {
            return Err(malformed(&"the old size exceeds the checkpoint's"));
        }
        Ok(AddCheckpoint { checkpoint, ..request })
    }
}

async fn add_checkpoint(State(witness): State<Arc<Witness>>, body: Bytes) -> Result<String, Rejection> {
    let request = witness.authenticate(&body)?;
    let (folder, origin) = (&witness.folder, request.checkpoint.origin().to_owned());
    let monitor = witness.monitor.as_ref().filter(|monitor| monitor.origin() == origin);
    if let Some(monitor) = monitor {
        let early = request.clone();
        folder.transact(&origin, move |tx| compare(tx, &early)).await??;
        match tokio::time::timeout(MONITOR_WAIT, monitor.check(&request.checkpoint)).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) => return Err(Rejection::alarm()),
            Ok(Err(Error::Source(problem))) => {
                return Err(Rejection::unavailable(format!("the monitor cannot read the log: {problem}")));
            }
            Ok(Err(error)) => return Err(error.into()),
            Err(_) => return Err(Rejection::unavailable("the monitor is still reading the log")),
        }
    }
    let is_monitored = monitor.is_some();
    let cosigned = folder.transact(&origin, move |tx| {
        if let Err(rejection) = compare(tx, &request)? {
            return Ok(Err(rejection));
        }
        if is_monitored && tx.has_open_alarm()? {
            return Ok(Err(Rejection::alarm()));
        }
        let (mut checkpoint, secs) = (request.checkpoint, SystemClock.now().micros() / 1_000_000);
        let line = checkpoint.cosign(&tx.folder.signer, secs.max(1).unsigned_abs()).map_err(Error::folder)?;
        tx.set_latest(Latest::Cosigned, &checkpoint).map(|()| Ok(line))
    });
    cosigned.await?
}

/// Whether the request extends the latest cosigned checkpoint. Two roots of one size prove a fork, which is saved.
fn compare(
    tx: &Tx<'_>,
    AddCheckpoint { old_size, proof, checkpoint }: &AddCheckpoint,
) -> Result<Result<(), Rejection>, Error> {
    let latest = tx.latest(Latest::Cosigned)?;
    let (old, new) = (latest.as_ref().map_or(TreeHead::EMPTY, SignedCheckpoint::head), checkpoint.head());
    if latest.is_some() && old.size == new.size && old != new {
        tx.raise(Finding::of_checkpoints(latest.as_ref(), checkpoint))?;
    }
    Ok(if *old_size != old.size {
        Err(Rejection::OldSize(old.size))
    } else if !new.extends(&old, proof) {
        Err(Rejection::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            "the checkpoint does not extend the last one that was cosigned",
        ))
    } else {
        Ok(())
    })
}

async fn latest(State(witness): State<Arc<Witness>>, Path(log): Path<String>) -> Result<String, Rejection> {
    let unknown = || Rejection::new(StatusCode::NOT_FOUND, "no checkpoint of this log was cosigned");
    let key = witness
        .log_keys
        .iter()
        .find(|key| hex::encode(Sha256::digest(key.name())) == log)
        .ok_or_else(unknown)?;
    let checkpoint = witness.folder.transact(key.name(), |tx| tx.latest(Latest::Cosigned)).await?;
    Ok(checkpoint.ok_or_else(unknown)?.to_string())
}

impl Rejection {
    fn new(status: StatusCode, problem: impl std::fmt::Display) -> Self {
        Self::Status(status, format!("{problem}\n"))
    }

    fn unavailable(problem: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, problem)
    }

    fn alarm() -> Self {
        Self::unavailable("the monitor has raised an alarm that its operator has not accepted")
    }
}

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        tracing::error!(component = "witness", %error, "Cannot handle a request");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "the witness's storage failed")
    }
}

impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        match self {
            Self::OldSize(size) => {
                (StatusCode::CONFLICT, [(header::CONTENT_TYPE, "text/x.tlog.size")], format!("{size}\n"))
                    .into_response()
            }
            Self::Status(status, text) => (status, text).into_response(),
        }
    }
}
