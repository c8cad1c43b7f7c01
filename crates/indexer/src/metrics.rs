//! The indexer's metrics. They are initialized to zero for each chain, so that graphs show them from the
//! start.
//!
//! The metrics count what was written and observed. The reason for a stall is reported in the chain's status
//! instead.

use std::sync::Arc;

use bowline_types::Timestamp;
use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

use crate::block_event::BlockEventKind;
use crate::sign::BlockRangeEventCounts;

const LOGS: &str = "bowline_indexer_logs_total";
const UNDECODED: &str = "bowline_indexer_undecoded_total";
const NON_LOG_EVENTS: &str = "bowline_indexer_events_total";
const SKIPPED_EVENTS: &str = "bowline_indexer_left_out_total";
const FACTORY_CONTRACTS: &str = "bowline_indexer_made_contracts";
const RETRACTED: &str = "bowline_indexer_retracted_total";
const FOUND_LATE: &str = "bowline_indexer_found_late_total";
const REORGS: &str = "bowline_indexer_reorgs_total";
const HEAD: &str = "bowline_indexer_head_block";
const BLOCK: &str = "bowline_indexer_block";
const LAG: &str = "bowline_indexer_lag_blocks";
const LAST_RESPONSE_TIME: &str = "bowline_indexer_answered_timestamp_seconds";
/// Metric names that dashboards and alerts written for Ponder expect.
const PONDER_LAG: &str = "ponder_sync_lag_blocks";
const PONDER_SYNCED: &str = "ponder_last_sync_timestamp";
const PONDER_ERRORS: &str = "ponder_rpc_errors_total";

/// The metrics of one chain.
#[derive(Debug, Clone)]
pub(crate) struct IndexerChainMetrics {
    chain: Arc<str>,
}

impl IndexerChainMetrics {
    /// Registers a chain's metrics and initializes them to zero.
    pub(crate) fn declare(chain_id: u64, registries: &[Arc<str>]) -> Self {
        describe_counter!(LOGS, Unit::Count, "Logs that were written, by what the contract is called");
        describe_counter!(UNDECODED, Unit::Count, "Logs that could not be decoded and are kept raw");
        describe_counter!(
            NON_LOG_EVENTS,
            Unit::Count,
            "Events that were written and are no logs, by their type: calls, transfers, intervals and reads"
        );
        describe_counter!(
            SKIPPED_EVENTS,
            Unit::Count,
            "Calls and transfers that were left out since no endpoint has receipts, and reads without a value"
        );
        describe_gauge!(
            FACTORY_CONTRACTS,
            Unit::Count,
            "Contracts that factories have made and that are followed"
        );
        describe_counter!(RETRACTED, Unit::Count, "Events retracted by reorgs");
        describe_counter!(FOUND_LATE, Unit::Count, "Logs that an endpoint omitted and a rescan found");
        describe_counter!(REORGS, Unit::Count, "Reorganizations of the chain that were written down");
        describe_gauge!(HEAD, Unit::Count, "The chain's last block, as far as an endpoint said");
        describe_gauge!(BLOCK, Unit::Count, "The last block whose logs are in the event log");
        describe_gauge!(LAG, Unit::Count, "Blocks that count and whose logs are not in the event log yet");
        describe_gauge!(
            LAST_RESPONSE_TIME,
            Unit::Seconds,
            "Unix time at which an endpoint last reported the chain's head, or polling started; 0 if this process does not poll"
        );
        describe_gauge!(PONDER_LAG, Unit::Count, "The same as bowline_indexer_lag_blocks");
        describe_gauge!(PONDER_SYNCED, Unit::Seconds, "When the checkpoint last moved or was up to date");
        describe_counter!(
            PONDER_ERRORS,
            Unit::Count,
            "Rounds that ended because the chain could not be asked"
        );
        let chain: Arc<str> = chain_id.to_string().into();
        for registry in registries {
            counter!(LOGS, "chain" => Arc::clone(&chain), "registry" => Arc::clone(registry)).absolute(0);
        }
        for kind in BlockEventKind::ALL {
            counter!(NON_LOG_EVENTS, "chain" => Arc::clone(&chain), "type" => kind.event_type()).absolute(0);
        }
        for name in [UNDECODED, SKIPPED_EVENTS, RETRACTED, FOUND_LATE, REORGS, PONDER_ERRORS] {
            counter!(name, "chain" => Arc::clone(&chain)).absolute(0);
        }
        for name in [HEAD, BLOCK, LAG, FACTORY_CONTRACTS, LAST_RESPONSE_TIME, PONDER_LAG, PONDER_SYNCED] {
            gauge!(name, "chain" => Arc::clone(&chain)).set(0.0);
        }
        Self { chain }
    }

    pub(crate) fn count_written(&self, counted: &BlockRangeEventCounts) {
        for (registry, count) in &counted.registries {
            counter!(LOGS, "chain" => Arc::clone(&self.chain), "registry" => Arc::clone(registry))
                .increment(*count);
        }
        for (kind, count) in &counted.others {
            counter!(NON_LOG_EVENTS, "chain" => Arc::clone(&self.chain), "type" => kind.event_type())
                .increment(*count);
        }
        counter!(UNDECODED, "chain" => Arc::clone(&self.chain)).increment(counted.undecoded);
    }

    pub(crate) fn count_skipped(&self, events: u64) {
        counter!(SKIPPED_EVENTS, "chain" => Arc::clone(&self.chain)).increment(events);
    }

    pub(crate) fn set_factory_contracts(&self, contracts: usize) {
        gauge!(FACTORY_CONTRACTS, "chain" => Arc::clone(&self.chain)).set(contracts as f64);
    }

    pub(crate) fn count_retracted(&self, events: u64) {
        counter!(RETRACTED, "chain" => Arc::clone(&self.chain)).increment(events);
    }

    pub(crate) fn count_found_late(&self, events: u64) {
        counter!(FOUND_LATE, "chain" => Arc::clone(&self.chain)).increment(events);
    }

    pub(crate) fn count_reorg(&self) {
        counter!(REORGS, "chain" => Arc::clone(&self.chain)).increment(1);
    }

    pub(crate) fn count_rpc_error(&self) {
        counter!(PONDER_ERRORS, "chain" => Arc::clone(&self.chain)).increment(1);
    }

    /// Sets the gauges to the present state of the chain.
    pub(crate) fn set_position(&self, head: Option<u64>, block: Option<u64>, lag: Option<u64>) {
        let values = [(HEAD, head), (BLOCK, block), (LAG, lag), (PONDER_LAG, lag)];
        for (name, value) in values {
            if let Some(value) = value {
                gauge!(name, "chain" => Arc::clone(&self.chain)).set(value as f64);
            }
        }
    }

    /// Records that an endpoint responded, or that this process has started polling.
    pub(crate) fn record_response(&self, now: Timestamp) {
        gauge!(LAST_RESPONSE_TIME, "chain" => Arc::clone(&self.chain)).set(now.micros() as f64 / 1e6);
    }

    /// Records that the checkpoint advanced or is already up to date.
    pub(crate) fn record_synced(&self, now: Timestamp) {
        gauge!(PONDER_SYNCED, "chain" => Arc::clone(&self.chain)).set(now.micros() as f64 / 1e6);
    }
}
