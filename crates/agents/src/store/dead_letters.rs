//! Writes dead letters and enforces their limit.
//!
//! The tenant with the most dead letters loses its oldest, so one tenant's failures cannot evict the few of another. The
//! choice depends only on the table's contents. Long before that, the router rejects the messages of that tenant's clients.

use std::collections::{BTreeMap, BTreeSet};

use redb::{ReadableTable as _, ReadableTableMetadata as _};

use super::records::AgentDeadLetterRecord;
use super::tables::AgentStoreTables;

pub(super) struct DeadLetterIndex {
    /// The table's keys, by tenant.
    keys: BTreeMap<u128, BTreeSet<(i64, u128)>>,
    pub(super) dead_letters_max: u64,
    /// Evictions that have not been reported yet, by tenant.
    pub(super) evicted: BTreeMap<u128, u64>,
}

impl DeadLetterIndex {
    pub(super) fn load(tables: &AgentStoreTables<'_>, letters_max: u64) -> Result<Self, redb::Error> {
        let mut index =
            Self { keys: BTreeMap::new(), dead_letters_max: letters_max, evicted: BTreeMap::new() };
        for row in tables.dead_letters.iter()? {
            let (key, letter) = row?;
            index.keys.entry(letter.value().0).or_default().insert(key.value());
        }
        Ok(index)
    }

    /// The tenant that would lose dead letters first, once half of the limit is used. The other half is for the
    /// messages that have already been accepted.
    pub(super) fn tenant_near_eviction(&self, count: u64) -> Option<u128> {
        if count <= self.dead_letters_max / 2 {
            return None;
        }
        self.keys.iter().max_by_key(|(_, keys)| keys.len()).map(|(tenant, _)| *tenant)
    }

    pub(super) fn add(
        &mut self,
        tables: &mut AgentStoreTables<'_>,
        letter: &AgentDeadLetterRecord,
        record: &[u8],
    ) -> Result<(), redb::Error> {
        let message = letter.message.id.uuid().as_u128();
        let died_at = letter.dead_lettered_at.micros();
        self.remove(tables, message)?;
        let tenant = letter.message.tenant_id.uuid().as_u128();
        let receiver = letter.message.receiver.agent().map_or(0, |agent| agent.uuid().as_u128());
        tables.dead_letters.insert((died_at, message), (tenant, receiver, record))?;
        tables.dead_letter_times.insert(message, died_at)?;
        self.keys.entry(tenant).or_default().insert((died_at, message));
        while tables.dead_letters.len()? > self.dead_letters_max {
            let largest = self.keys.iter_mut().max_by_key(|(_, keys)| keys.len());
            let Some((tenant, oldest)) =
                largest.and_then(|(tenant, keys)| Some((*tenant, keys.pop_first()?)))
            else {
                break;
            };
            tables.dead_letters.remove(oldest)?;
            tables.dead_letter_times.remove(oldest.1)?;
            *self.evicted.entry(tenant).or_default() += 1;
        }
        Ok(())
    }

    pub(super) fn remove(
        &mut self,
        tables: &mut AgentStoreTables<'_>,
        message: u128,
    ) -> Result<(), redb::Error> {
        if let Some(died_at) = tables.dead_letter_times.remove(message)?.map(|time| time.value())
            && let Some(letter) = tables.dead_letters.remove((died_at, message))?
            && let Some(keys) = self.keys.get_mut(&letter.value().0)
        {
            keys.remove(&(died_at, message));
        }
        Ok(())
    }
}
