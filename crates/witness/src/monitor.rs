//! Downloads a log, recomputes its root, and checks every entry under the tags of some streams.
//!
//! The node cannot hide an entry of those streams, because their tags are in the tree that it signs. All progress is stored, so a
//! check may be dropped at any point.

use std::collections::BTreeMap;
use std::time::Duration;

use bowline_tlog::{Entry, NoteKey, SignedCheckpoint, Statement, TILE_WIDTH, Tile, restore_tag, stream_tag};
use bowline_types::StreamId;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::alarms::{AlarmKind, Finding};
use crate::folder::{Error, Folder, Latest, Tx};

/// The entries that one request for statements searches.
const RANGE_ENTRIES: u64 = 1_024;
/// An index from which a request finds no statement, and only reports the chain's length.
const BEYOND_THE_LOG: u64 = 1 << 62;

/// The monitored node's routes below `/api/v1/checkpoints/`.
pub trait LogSource: std::fmt::Debug + Send + Sync {
    /// The body of a successful response, or what went wrong.
    fn get<'s>(
        &'s self,
        path: &'s str,
        query: &'s [(&'static str, String)],
    ) -> BoxFuture<'s, Result<Vec<u8>, String>>;
}

/// A monitor of some streams in one log.
#[derive(Debug)]
pub struct Monitor {
    folder: Folder,
    origin: String,
    log_keys: Vec<NoteKey>,
    streams: Vec<StreamId>,
    source: Box<dyn LogSource>,
    /// Held during a check.
    turn: Mutex<()>,
}

#[derive(Deserialize)]
struct Statements {
    data: Vec<IndexedStatement>,
    chain_length: u64,
}

#[derive(Deserialize)]
struct IndexedStatement {
    index: u64,
    statement: Box<RawValue>,
}

impl Monitor {
    /// All keys must be of one log.
    pub fn new(
        folder: Folder,
        log_keys: Vec<NoteKey>,
        streams: Vec<StreamId>,
        source: Box<dyn LogSource>,
    ) -> Result<Self, Error> {
        let origin = log_keys
            .first()
            .map(NoteKey::name)
            .filter(|origin| log_keys.iter().all(|key| key.name() == *origin));
        let origin = origin
            .ok_or_else(|| {
                Error::Usage("a monitor follows one log; pass only the keys of its present origin".to_owned())
            })?
            .to_owned();
        Ok(Self { folder, origin, log_keys, streams, source, turn: Mutex::default() })
    }

    pub(crate) fn origin(&self) -> &str {
        &self.origin
    }

    /// Polls the node until it is dropped. It raises an alarm once it has not been current for `stale_after`.
    pub async fn run(&self, interval: Duration, stale_after: Duration) {
        let (mut current_at, mut lengths, mut reported) = (Instant::now(), BTreeMap::new(), None);
        loop {
            let polled = tokio::time::timeout(stale_after, self.poll(&mut lengths)).await;
            let problem = polled.map_or_else(
                |_| Some("the node is too slow".to_owned()),
                |polled| polled.err().map(|error| error.to_string()),
            );
            if let Some(problem) = problem.as_ref().filter(|_| problem != reported) {
                tracing::warn!(component = "witness", problem, "The monitor is not current; retrying");
            }
            match &problem {
                None => current_at = Instant::now(),
                Some(problem) if current_at.elapsed() >= stale_after => {
                    let message =
                        format!("the monitor was not current for {} s: {problem}", stale_after.as_secs());
                    match self
                        .folder
                        .transact(&self.origin, |tx| tx.raise(Finding::new(AlarmKind::Stale, "", message)))
                        .await
                    {
                        Ok(()) => current_at = Instant::now(),
                        Err(error) => tracing::error!(component = "witness", %error, "Cannot save an alarm"),
                    }
                }
                Some(_) => {}
            }
            reported = problem;
            tokio::time::sleep(interval).await;
        }
    }

    /// Succeeds if the log has all commitments that the node named in an earlier poll. `lengths` are those that it awaits.
    async fn poll(&self, lengths: &mut BTreeMap<StreamId, u64>) -> Result<(), Error> {
        let note = String::from_utf8(self.source.get("checkpoint", &[]).await.map_err(Error::Source)?)
            .unwrap_or_default();
        let checkpoint =
            note.parse::<SignedCheckpoint>().and_then(|checkpoint| checkpoint.verified(&self.log_keys));
        self.check(&checkpoint.map_err(|error| Error::Source(error.to_string()))?).await?;
        let mut behind = None;
        for &stream in &self.streams {
            let stated = self.statements(Some(stream), BEYOND_THE_LOG).await?.chain_length;
            let logged = self
                .folder
                .transact(&self.origin, move |tx| {
                    tx.check_length(stream, stated).and_then(|()| tx.chain_length(stream))
                })
                .await?;
            let awaited = lengths.entry(stream).or_default();
            match (*awaited).min(stated) > logged {
                true => behind = Some(stream),
                false => *awaited = stated,
            }
        }
        behind.map_or(Ok(()), |stream| {
            Err(Error::Source(format!("the log lacks a commitment of stream {stream}")))
        })
    }

    /// Checks everything up to a checkpoint whose signature is verified. Returns false if it contradicts the entries.
    pub(crate) async fn check(&self, checkpoint: &SignedCheckpoint) -> Result<bool, Error> {
        let (_turn, size) = (self.turn.lock().await, checkpoint.head().size);
        let mut count = self.folder.transact(&self.origin, |tx| tx.entry_count()).await?;
        while count < size {
            let tile = Tile::with_entry(count, size);
            let bytes = self.source.get(&format!("tile/{tile}"), &[]).await.map_err(Error::Source)?;
            let entries = tile
                .decode_entries(&bytes)
                .ok_or_else(|| Error::Source(format!("the tile {tile} is malformed")))?;
            count = self
                .folder
                .transact(&self.origin, move |tx| tx.append(tile.index * TILE_WIDTH, entries))
                .await?;
        }
        let checkpoint = checkpoint.clone();
        let Some(size) = self.folder.transact(&self.origin, move |tx| adopt(tx, &checkpoint)).await? else {
            return Ok(false);
        };
        for stream in &self.streams {
            self.check_tag(Some(*stream), size).await?;
        }
        self.check_tag(None, size).await.map(|()| true)
    }

    async fn check_tag(&self, stream: Option<StreamId>, size: u64) -> Result<(), Error> {
        let tag = stream.map_or_else(restore_tag, stream_tag);
        loop {
            let entries =
                self.folder.transact(&self.origin, move |tx| tx.unchecked(tag, size, RANGE_ENTRIES)).await?;
            let Some((first, _)) = entries.first() else { return Ok(()) };
            let statements = self.statements(stream, *first).await?.data;
            let statements: BTreeMap<_, _> =
                statements.into_iter().map(|one| (one.index, one.statement)).collect();
            let reviewed = self.folder.transact(&self.origin, move |tx| {
                entries.iter().try_for_each(|(index, entry)| {
                    review(tx, stream, (*index, entry), statements.get(index).map(|json| json.get()))
                })
            });
            reviewed.await?;
        }
    }

    async fn statements(&self, stream: Option<StreamId>, from: u64) -> Result<Statements, Error> {
        let mut query = vec![("from", from.to_string())];
        if let Some(StreamId { tenant_id, store_id }) = stream {
            query.extend([("tenant_id", tenant_id.to_string()), ("store_id", store_id.to_string())]);
        }
        let body = self.source.get("statements", &query).await.map_err(Error::Source)?;
        serde_json::from_slice(&body)
            .map_err(|error| Error::Source(format!("the node's statements are malformed: {error}")))
    }
}

/// Returns the monitored size afterwards, or `None` if the entries do not lead to the checkpoint's root.
fn adopt(tx: &Tx<'_>, checkpoint: &SignedCheckpoint) -> Result<Option<u64>, Error> {
    let (head, known) = (checkpoint.head(), tx.latest(Latest::Monitored)?);
    let known_size = known.as_ref().map(|known| known.head().size);
    if tx.head(head.size)? != head {
        tx.truncate(known_size.unwrap_or(0))?;
        return tx.raise(Finding::of_checkpoints(known.as_ref(), checkpoint)).map(|()| None);
    }
    if known_size < Some(head.size) {
        tx.set_latest(Latest::Monitored, checkpoint)?;
    }
    Ok(known_size.max(Some(head.size)))
}

fn review(
    tx: &Tx<'_>,
    stream: Option<StreamId>,
    (index, entry): (u64, &Entry),
    json: Option<&str>,
) -> Result<(), Error> {
    let statement = json
        .and_then(|json| serde_json::from_str::<Statement>(json).ok())
        .filter(|statement| entry.is_of(statement));
    tx.set_checked(entry.tag(), index, statement.as_ref())?;
    let finding = match &statement {
        Some(statement) => tx.review(index, statement)?,
        None => {
            let subject = stream.map_or_else(|| "a restore".to_owned(), |stream| format!("stream {stream}"));
            Some(Finding::new(
                AlarmKind::Withheld,
                &subject,
                format!("entry {index} is about {subject}, but the node does not show what it states"),
            ))
        }
    };
    finding.map_or(Ok(()), |finding| tx.raise(finding))
}
