//! Prepares Bowline's trigger matching for the final run, in which the imported triggers take over.
//!
//! A node that ran before the switch has already matched logs that the backend had not yet fired, at a time
//! when the triggers were disabled. Each organization's matching is therefore rewound to the first such log.
//! Meanwhile, matching is paused in every process.

use std::collections::{BTreeMap, BTreeSet};

use bowline_store::{Lease, ReadQuery, StoreError};
use bowline_triggers::TriggerImporter;
use bowline_types::{StreamId, TenantId, chain_source, source_chain, source_stream};
use serde::Deserialize;
use uuid::Uuid;

use super::fired_logs::SourceProcessedLogs;
use super::source_triggers::SourceTrigger;
use crate::{ImportError, ImportRun};

const PAGE_EVENTS: usize = 2_000;

/// Holds the leases that pause matching on all chains.
#[derive(Debug)]
pub(super) struct TriggerMatchingHandover<'a> {
    trigger_importer: &'a TriggerImporter,
    chains: BTreeSet<u64>,
    pause_leases: BTreeMap<u64, Lease>,
    /// A cache of rewind positions by chain and block: the last matched event before the first log of that
    /// block or a later one.
    positions: BTreeMap<(u64, u64), u64>,
}

#[derive(Deserialize)]
struct LogBlockPosition {
    block_number: u64,
}

impl<'a> TriggerMatchingHandover<'a> {
    /// Prepares a handover for the source's `chains` and all chains that Bowline indexes.
    pub(super) async fn begin(
        import: &ImportRun<'_>,
        takeover: &'a TriggerImporter,
        mut chains: BTreeSet<u64>,
    ) -> Result<Self, ImportError> {
        chains.extend(import.config.indexer.chains.iter().map(|chain| chain.chain_id));
        let checkpoints = import.line.store.source_checkpoints().await?;
        chains.extend(checkpoints.iter().filter_map(|checkpoint| source_chain(&checkpoint.source)));
        Ok(Self {
            trigger_importer: takeover,
            chains,
            pause_leases: BTreeMap::new(),
            positions: BTreeMap::new(),
        })
    }

    /// Pauses matching, or extends the pause. Call it at least once a minute.
    pub(super) async fn pause(&mut self) -> Result<(), ImportError> {
        for &chain_id in &self.chains {
            let Some(lease) = self.trigger_importer.pause(stream_of(chain_id)).await? else {
                return Err(ImportError::Usage(format!(
                    "a node is matching the logs of chain {chain_id}: stop the nodes with the `triggers` role for the final run"
                )));
            };
            if self
                .pause_leases
                .insert(chain_id, lease.clone())
                .is_some_and(|previous| previous.epoch != lease.epoch)
            {
                return Err(ImportError::Target(
                    "a node has matched logs during the final run; repeat it".to_owned(),
                ));
            }
        }
        Ok(())
    }

    /// Lets matching continue.
    pub(super) async fn end(self, import: &ImportRun<'_>) -> Result<(), StoreError> {
        for lease in self.pause_leases.values() {
            import.line.store.release_lease(lease).await?;
        }
        Ok(())
    }

    /// The streams in which a trigger keeps state.
    pub(super) fn streams_of(&self, trigger: &SourceTrigger) -> Vec<StreamId> {
        self.chains_of(trigger).map(stream_of).collect()
    }

    /// Rewinds an organization's matching on each chain to the first log of the first block in which a
    /// trigger can still fire. The inner error explains why that would be unsafe. `imported` are the IDs of
    /// the organization's imported triggers.
    pub(super) async fn rewind(
        &mut self,
        import: &ImportRun<'_>,
        tenant_id: TenantId,
        first_blocks: BTreeMap<u64, u64>,
        imported: &[Uuid],
    ) -> Result<Result<(), String>, ImportError> {
        self.pause().await?;
        let mut rewinds = Vec::new();
        for (chain_id, block) in first_blocks {
            self.trigger_importer.match_history(stream_of(chain_id)).await?;
            let matched = self.trigger_importer.matched_through(stream_of(chain_id)).await?;
            let position = self.position(import, chain_id, block, matched).await?;
            if position < matched {
                rewinds.push((chain_id, position));
            }
        }
        if !rewinds.is_empty()
            && let Some(own) = self
                .trigger_importer
                .enabled_on_chains(tenant_id)
                .await?
                .iter()
                .find(|id| !imported.contains(id))
        {
            return Ok(Err(format!(
                "its trigger {own} was created in Bowline and would match logs again; disable it until matching has caught up"
            )));
        }
        for (chain_id, position) in rewinds {
            let pause = self.pause_leases[&chain_id].clone();
            self.trigger_importer.rewind_matching(pause, stream_of(chain_id), tenant_id, position).await?;
        }
        Ok(Ok(()))
    }

    /// For each chain, the first block in which one of the triggers can still fire.
    pub(super) fn first_blocks(
        &self,
        triggers: &[&SourceTrigger],
        fired: &SourceProcessedLogs,
    ) -> BTreeMap<u64, u64> {
        let mut first_blocks = BTreeMap::new();
        for trigger in triggers {
            for chain_id in self.chains_of(trigger) {
                let block = fired.first_open_block(trigger, chain_id).unwrap_or(0);
                first_blocks
                    .entry(chain_id)
                    .and_modify(|first: &mut u64| *first = block.min(*first))
                    .or_insert(block);
            }
        }
        first_blocks
    }

    fn chains_of(&self, trigger: &SourceTrigger) -> impl Iterator<Item = u64> {
        let wanted = trigger.chain_id;
        self.chains.iter().copied().filter(move |chain_id| wanted.is_none_or(|id| id == *chain_id))
    }

    /// Finds the rewind position for `block`. Late logs and rescans put blocks out of order, so this scans
    /// the stream from its start instead of searching it.
    async fn position(
        &mut self,
        import: &ImportRun<'_>,
        chain_id: u64,
        block: u64,
        matched: u64,
    ) -> Result<u64, ImportError> {
        if let Some(position) = self.positions.get(&(chain_id, block)) {
            return Ok(*position);
        }
        let mut position = 0;
        'pages: while position < matched {
            let query = ReadQuery {
                to: Some(matched),
                ..ReadQuery::from(stream_of(chain_id), position + 1, PAGE_EVENTS)
            };
            let events = import.line.store.read(query).await?.events;
            if events.is_empty() {
                return Err(StoreError::damaged(format_args!("the stream of chain {chain_id}")).into());
            }
            for event in events {
                // An event whose payload has been pruned can match nothing.
                let log_position = serde_json::from_str::<LogBlockPosition>(event.envelope.payload.text());
                if log_position.is_ok_and(|log_position| log_position.block_number >= block) {
                    break 'pages;
                }
                position = event.receipt.sequence_number;
            }
            self.pause().await?;
        }
        self.positions.insert((chain_id, block), position);
        Ok(position)
    }
}

fn stream_of(chain_id: u64) -> StreamId {
    source_stream(&chain_source(chain_id))
}
