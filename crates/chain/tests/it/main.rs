//! Integration tests of the chain's public API: encodings, state, execution, pool, event log, bridge and
//! JSON-RPC.
//!
//! Each module provides its own setup, and the modules share only this crate. Logic that is local to one file
//! has unit tests in that file.

// Clippy allows unwraps only in test functions, but these tests also use them in setup helpers.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod block_log;
mod bridge;
mod execution;
mod failover;
mod follower;
mod laws;
mod model;
mod nodes;
mod pool;
mod producer;
mod rpc;
mod state;

// The `laws` module uses this alias because libFuzzer also runs it.
use bowline_chain as formats;

// Code that writes to the event log is tested on both database engines.
bowline_conformance::conformance! {
    bowline_store::DatabaseSchema::with(&[bowline_chain::MIGRATIONS]);
    failover {
        a_demoted_node_forwards_its_pool_and_its_abandoned_blocks,
        a_block_is_final_once_enough_listed_followers_have_it,
        a_forced_promotion_first_fetches_the_blocks_of_other_followers,
        an_unknown_rules_version_stops_the_node_and_asks_for_an_upgrade,
        an_existing_chain_keeps_its_memory_limit,
    }
    block_log {
        a_block_of_several_mebibytes_reads_back_whole,
        new_branch_replaces_and_retracts_blocks,
        handover_fences_off_stale_writers,
    }
    producer {
        crash_at_any_stage_of_block_production_includes_each_transaction_once,
        missing_state_is_rebuilt_from_the_log,
        concurrent_sequencers_write_one_block_per_height,
        another_process_takes_over_when_the_lease_is_free,
        a_nonce_used_during_validation_is_rejected,
        two_mebibyte_module_fits_in_a_block,
        faulting_transaction_is_set_aside_and_reported,
        invalid_transactions_are_rejected_at_submission,
    }
    follower {
        follower_reaches_same_roots_and_resumes_after_restart,
        a_new_follower_starts_from_a_snapshot,
        promoted_follower_takes_over_pending_transactions,
        forced_promotion_abandons_the_old_branch,
        restored_sequencer_recovers_lost_blocks_from_follower,
        promoted_branch_wins_a_fork_within_one_epoch,
        previous_sequencer_without_peers_is_deposed,
        follower_removes_included_transactions_from_its_pool,
    }
    rpc {
        accumen_rpc_methods_are_supported,
        requests_during_the_start_wait_for_the_first_block,
        a_node_that_is_catching_up_does_not_serve_an_old_state,
        status_pages_match_runbook_and_enforce_api_keys,
        stream_subscribers_resume_after_their_last_block,
        main_listener_reports_transaction_lifecycle_and_writes_snapshots,
    }
}

/// Tests whose subject does not depend on the engine. The tests above run their SQL on PostgreSQL.
mod sqlite_only {
    bowline_conformance::conformance! {
        bowline_store::DatabaseSchema::with(&[bowline_chain::MIGRATIONS]);
        Sqlite:
        failover {
            rules_version_activates_at_height_and_never_decreases,
        }
        producer {
            block_time_never_decreases,
        }
        follower {
            diverged_follower_stops_and_reports_the_transaction,
            follower_rejects_block_with_forged_transaction,
            follower_syncs_when_external_clients_use_all_public_stream_slots,
        }
        rpc {
            errors_have_codes_and_batch_calls_are_independent,
            a_node_without_blocks_does_not_report_an_empty_state,
            follower_serves_reads_and_rejects_writes,
        }
    }
}
