//! Alarms: what the witness has found, with the signed statements that prove it.
//!
//! Findings of one kind about one subject join the alarm that is still open. Evidence is on disk before its alarm exists.

use std::path::PathBuf;

use bowline_runtime::{Clock as _, SystemClock};
use bowline_tlog::SignedCheckpoint;
use bowline_types::Timestamp;
use rusqlite::OptionalExtension as _;
use serde::Serialize;

use crate::folder::{Error, Folder, Tx};

/// The findings that one alarm lists.
const LINES_MAX: usize = 50;

/// What an alarm is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AlarmKind {
    /// The log has signed two histories.
    Fork,
    /// Commitments or events are missing from a stream's chain.
    Gap,
    /// A commitment does not fit its own fields or its predecessor.
    Broken,
    /// The node does not show what an entry of the stream stands for.
    Withheld,
    /// A commitment replaces an earlier one.
    Correction,
    /// The operator's database has lost data.
    Restore,
    /// The monitor has not been current for too long.
    Stale,
}

/// One alarm.
#[derive(Debug, Clone, Serialize)]
pub struct Alarm {
    /// Its number.
    pub id: i64,
    /// The log.
    pub origin: String,
    /// See [`AlarmKind`].
    pub kind: String,
    /// One line for each finding.
    pub message: String,
    /// When it was raised.
    pub raised_at: Timestamp,
    /// Whether the witness's operator has accepted it.
    pub is_accepted: bool,
    /// The folder with the signed statements, if there are any.
    pub evidence: Option<PathBuf>,
}

/// A finding that is not stored yet.
#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) kind: AlarmKind,
    pub(crate) subject: String,
    pub(crate) message: String,
    /// Names and contents of files.
    pub(crate) evidence: Vec<(&'static str, String)>,
}

impl AlarmKind {
    /// The name in [`Alarm::kind`].
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Finding {
    pub(crate) fn new(kind: AlarmKind, subject: impl ToString, message: impl ToString) -> Self {
        Self { kind, subject: subject.to_string(), message: message.to_string(), evidence: Vec::new() }
    }

    pub(crate) fn of_checkpoints(first: Option<&SignedCheckpoint>, second: &SignedCheckpoint) -> Self {
        let size = second.head().size;
        let message = match first.map(|first| first.head().size) {
            Some(earlier) => {
                format!("the log's checkpoint of size {size} contradicts its earlier one of size {earlier}")
            }
            None => format!("the log's entries do not lead to its checkpoint of size {size}"),
        };
        let files = first.map(|first| ("first.checkpoint", first.to_string())).into_iter();
        Self {
            evidence: files.chain([("second.checkpoint", second.to_string())]).collect(),
            ..Self::new(AlarmKind::Fork, "checkpoint", message)
        }
    }
}

impl Tx<'_> {
    pub(crate) fn raise(&self, Finding { kind, subject, message, evidence }: Finding) -> Result<(), Error> {
        let (kind, origin) = (kind.name(), self.origin);
        let select = "SELECT id, message FROM alarms WHERE origin = ?1 AND kind = ?2 AND subject = ?3 AND NOT is_accepted";
        let open: Option<(i64, String)> =
            self.sql.query_row(select, (origin, &kind, &subject), |row| row.try_into()).optional()?;
        if let Some((id, known)) = open {
            if known.lines().count() < LINES_MAX && known.lines().all(|line| line != message) {
                self.sql.execute(
                    "UPDATE alarms SET message = ?2 WHERE id = ?1",
                    (id, format!("{known}\n{message}")),
                )?;
                tracing::error!(component = "witness", id, kind, message, "An alarm has a further finding");
            }
            return Ok(());
        }
        let insert = "INSERT INTO alarms VALUES (NULL, ?1, ?2, ?3, ?4, ?5, false)";
        self.sql.execute(insert, (origin, &kind, subject, &message, SystemClock.now().micros()))?;
        let id = self.sql.last_insert_rowid();
        let folder = self.folder.evidence_of(id);
        for (name, content) in &evidence {
            std::fs::create_dir_all(&folder).map_err(Error::folder)?;
            bowline_durable::write_file(&folder.join(name), content.as_bytes()).map_err(Error::folder)?;
            folder.ancestors().take(3).try_for_each(bowline_durable::sync_folder).map_err(Error::folder)?;
        }
        tracing::error!(component = "witness", id, kind, message, "Alarm; see `bowline witness status`");
        Ok(())
    }

    pub(crate) fn has_open_alarm(&self) -> Result<bool, Error> {
        let select = "SELECT EXISTS (SELECT 1 FROM alarms WHERE origin = ?1 AND NOT is_accepted)";
        Ok(self.sql.query_row(select, [self.origin], |row| row.get(0))?)
    }
}

impl Folder {
    /// All alarms, oldest first.
    pub async fn alarms(&self) -> Result<Vec<Alarm>, Error> {
        let listed = self.transact("", |tx| {
            let mut select = tx.sql.prepare("SELECT * FROM alarms ORDER BY id")?;
            let alarms = select.query_map((), |row| {
                Ok(Alarm {
                    id: row.get("id")?,
                    origin: row.get("origin")?,
                    kind: row.get("kind")?,
                    message: row.get("message")?,
                    raised_at: Timestamp::from_micros(row.get("raised_at")?),
                    is_accepted: row.get("is_accepted")?,
                    evidence: Some(tx.folder.evidence_of(row.get("id")?)).filter(|folder| folder.exists()),
                })
            })?;
            Ok(alarms.collect::<Result<_, _>>()?)
        });
        listed.await
    }

    /// Accepts an alarm. Returns false if there is none with that number.
    pub async fn accept(&self, id: i64) -> Result<bool, Error> {
        self.transact("", move |tx| {
            Ok(tx.sql.execute("UPDATE alarms SET is_accepted = true WHERE id = ?1", [id])? > 0)
        })
        .await
    }

    fn evidence_of(&self, id: i64) -> PathBuf {
        self.path.join("alarms").join(id.to_string())
    }
}
