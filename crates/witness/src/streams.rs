//! The monitored streams and their heads, which an auditor compares with the data that the operator provides.
//!
//! A head comes only from entries that the monitor has verified, never from what the node reports about a
//! stream.

use std::collections::BTreeMap;

use bowline_runtime::{Clock as _, SystemClock};
use bowline_tlog::Statement;
use bowline_types::{StreamId, Timestamp};
use serde::Serialize;

use crate::folder::{Error, WitnessFolder, WitnessTransaction};

/// The schema of the table of monitored streams. It is created on demand, so it needs no new folder format
/// version.
pub(crate) const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS monitored_streams (
    origin TEXT, stream TEXT, checked_at INTEGER, problem TEXT, PRIMARY KEY (origin, stream)
) STRICT";

/// What a monitor knows about one stream.
#[derive(Debug, Serialize)]
pub struct MonitoredStreamStatus {
    /// The log.
    pub origin: String,
    /// The organization and the store.
    #[serde(flatten)]
    pub stream: StreamId,
    /// The last event that the log's commitments cover, or 0 if it has none.
    pub sequence_number: u64,
    /// The `new_state_root` of the last commitment, formatted as in the API: hex without a prefix.
    pub state_root: Option<String>,
    /// When the monitor was last up to date. Later commitments may exist.
    pub checked_at: Option<Timestamp>,
    /// Why this head may be useless or outdated.
    pub warning: Option<String>,
}

/// The result of a stream's latest polls.
struct StreamPollResult {
    checked_at: Option<Timestamp>,
    problem: Option<String>,
}

/// The warning for a stream that the log does not have.
pub(crate) const NO_COMMITMENT_WARNING: &str = "the log has no commitment of this stream, so nothing of it is monitored; check the IDs in --monitor, and that it is committed";

impl WitnessFolder {
    /// Returns the status of every stream that is or was monitored.
    pub async fn streams(&self) -> Result<Vec<MonitoredStreamStatus>, Error> {
        let mut streams = Vec::new();
        for origin in self.transact("", |tx| tx.monitored_origins()).await? {
            streams.extend(self.transact(&origin, |tx| tx.stream_statuses()).await?);
        }
        Ok(streams)
    }
}

impl WitnessTransaction<'_> {
    /// Replaces the list of monitored streams.
    pub(crate) fn set_monitored(&self, streams: &[StreamId]) -> Result<(), Error> {
        let names: Vec<_> = streams.iter().map(|stream| serde_json::json!(stream).to_string()).collect();
        self.sql.execute(
            "DELETE FROM monitored_streams WHERE origin <> ?1 OR stream NOT IN (SELECT value FROM json_each(?2))",
            (self.origin, serde_json::json!(names).to_string()),
        )?;
        for name in &names {
            self.sql.execute(
                "INSERT OR IGNORE INTO monitored_streams VALUES (?1, ?2, NULL, NULL)",
                (self.origin, name),
            )?;
        }
        Ok(())
    }

    /// Saves the result of a poll.
    pub(crate) fn record_poll(&self, problem: Option<&str>) -> Result<(), Error> {
        let update = "UPDATE monitored_streams SET problem = ?2, checked_at = iif(?2 IS NULL, ?3, checked_at) WHERE origin = ?1";
        self.sql.execute(update, (self.origin, problem, SystemClock.now().micros()))?;
        Ok(())
    }

    fn monitored_origins(&self) -> Result<Vec<String>, Error> {
        let mut select = self.sql.prepare(
            "SELECT origin FROM logs WHERE monitored IS NOT NULL UNION SELECT origin FROM monitored_streams ORDER BY 1",
        )?;
        Ok(select.query_map((), |row| row.get(0))?.collect::<Result<_, _>>()?)
    }

    fn stream_statuses(&self) -> Result<Vec<MonitoredStreamStatus>, Error> {
        let mut streams: BTreeMap<StreamId, Option<StreamPollResult>> = BTreeMap::new();
        for stream in self.chained_streams()? {
            streams.insert(stream, None);
        }
        let mut select = self.sql.prepare("SELECT * FROM monitored_streams WHERE origin = ?1")?;
        let mut rows = select.query([self.origin])?;
        while let Some(row) = rows.next()? {
            let stream = serde_json::from_str(&row.get::<_, String>("stream")?).map_err(Error::folder)?;
            let checked_at = row.get::<_, Option<i64>>("checked_at")?.map(Timestamp::from_micros);
            streams.insert(stream, Some(StreamPollResult { checked_at, problem: row.get("problem")? }));
        }
        streams.into_iter().map(|(stream, polled)| self.stream_status(stream, polled)).collect()
    }

    fn stream_status(
        &self,
        stream: StreamId,
        polled: Option<StreamPollResult>,
    ) -> Result<MonitoredStreamStatus, Error> {
        let last = self.last_link(stream)?;
        let warning = match &polled {
            None => Some("the monitor does not follow this stream at present".to_owned()),
            Some(StreamPollResult { problem: Some(problem), .. }) => {
                Some(format!("the monitor is not current: {problem}"))
            }
            Some(StreamPollResult { checked_at: None, .. }) => {
                Some("the monitor has not read the whole log yet".to_owned())
            }
            Some(_) if last.is_none() => Some(NO_COMMITMENT_WARNING.to_owned()),
            Some(_) if self.has_open_alarm()? => {
                Some("an alarm is open, so this head may belong to a second history".to_owned())
            }
            Some(_) => None,
        };
        Ok(MonitoredStreamStatus {
            origin: self.origin.to_owned(),
            stream,
            sequence_number: last.as_ref().map_or(0, |last| last.committed_end),
            state_root: last.map(|last| last.commitment.new_state_root.to_string()),
            checked_at: polled.and_then(|polled| polled.checked_at),
            warning,
        })
    }

    /// Returns the streams that have a chain. A tag does not reveal its stream, so the stream is read from a
    /// statement.
    fn chained_streams(&self) -> Result<Vec<StreamId>, Error> {
        let mut select = self.sql.prepare(
            "SELECT statement FROM entries WHERE origin = ?1
             AND entry_index IN (SELECT max(entry_index) FROM chains WHERE origin = ?1 GROUP BY tag)",
        )?;
        let mut streams = Vec::new();
        for json in select.query_map([self.origin], |row| row.get::<_, String>(0))? {
            let statement: Statement = serde_json::from_str(&json?).map_err(Error::folder)?;
            streams.extend(statement.stream());
        }
        Ok(streams)
    }
}
