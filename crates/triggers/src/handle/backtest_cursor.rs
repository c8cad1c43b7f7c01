//! Where a back-test ended, and what its conditions remembered then: everything that its next part needs.
//!
//! The text goes through the client, so it has a bound, and what is in it decides nothing but that client's answer.

use std::collections::HashMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_types::StreamId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::BacktestQuery;
use super::backtest_following::Remembered;
use crate::rules::State;
use crate::tables::TriggerRecord;

/// Bytes of memory that go into a cursor at most.
const MEMORY_BYTES_MAX: usize = 256 << 10;

/// Events that a cursor takes along for what may follow them, with what did.
const WAITING_MAX: usize = 2_000;

/// The conditions' state, by their index in the trigger and by agent.
pub(super) type Memories = HashMap<(usize, String), State>;

/// A cursor.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Cursor {
    name: String,
    pub(super) stream: StreamId,
    pub(super) next: u64,
    memory: Vec<(usize, String, State)>,
    /// Events that nothing may follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) waiting: Option<Remembered>,
}

impl Cursor {
    /// Which back-test it is of: trigger and range decide.
    pub(super) fn name(record: &TriggerRecord, query: &BacktestQuery) -> String {
        let mut hasher = Sha256::new();
        hasher.update(format!(
            "{:?} {:?} {:?} {:?}",
            record.chain_id, record.registry, query.since, query.until
        ));
        for condition in &record.conditions {
            let (kind, field, operator) = (&condition.condition_type, &condition.field, &condition.operator);
            hasher.update(format!(
                "\n{kind} {field:?} {operator:?} {:?} {:?}",
                condition.value, condition.config
            ));
        }
        hex::encode(hasher.finalize().get(..8).unwrap_or_default())
    }

    /// The cursor of a text, if it is of that back-test.
    pub(super) fn read(text: &str, name: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let cursor: Self = serde_json::from_slice(&bytes).ok()?;
        (cursor.name == name).then_some(cursor)
    }

    /// The text, and whether what is remembered was too much for it.
    pub(super) fn write(
        name: String,
        (stream, next): (StreamId, u64),
        memories: &Memories,
        waiting: Option<&Remembered>,
    ) -> (String, bool) {
        let memory =
            memories.iter().map(|((place, subject), state)| (*place, subject.clone(), state.clone()));
        let kept = waiting.filter(|waiting| waiting.len() <= WAITING_MAX).cloned();
        let is_cut = waiting.is_some() && kept.is_none();
        let mut cursor = Self { name, stream, next, memory: memory.collect(), waiting: kept };
        let mut bytes = serde_json::to_vec(&cursor).unwrap_or_default();
        let lost = bytes.len() > MEMORY_BYTES_MAX;
        if lost {
            cursor.memory.clear();
            cursor.waiting = None;
            bytes = serde_json::to_vec(&cursor).unwrap_or_default();
        }
        (URL_SAFE_NO_PAD.encode(bytes), lost || is_cut)
    }

    pub(super) fn memories(self) -> Memories {
        self.memory.into_iter().map(|(place, subject, state)| ((place, subject), state)).collect()
    }
}
