//! Integration tests of the node crate's whole-store operations on both engines: audit, backup and restore.
//! [`subsystems`] tests the subsystems that need a complete node.
//!
//! A test is an async function that takes a [`database::Engine`]. `on_engines!` generates `sqlite::name` and
//! `postgres::name` from it.

// Clippy allows unwraps only in test functions, and these tests are async functions that a macro calls.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod audit;
mod audit_reactions;
mod backups;
mod casper_index;
mod composition;
mod database;
mod error_codes;
mod restore_rules;
mod revocations;
mod settings;
mod sources;
mod subsystems;
mod upgrades;

bowline_conformance::on_engines! {
    crate::database::run_on;
    audit {
        every_fault_is_found_and_nothing_else,
        audit_respects_stream_scope_and_quick_mode,
        audit_detects_anchors_that_contradict_their_sends,
        a_correction_at_a_page_boundary_is_checked,
    }
    audit_reactions {
        audit_detects_corrupt_triggers_and_jobs,
    }
    backups {
        restored_store_matches_backup_and_accepts_writes,
        interrupted_restore_leaves_old_or_new_store,
        damaged_backup_is_reported_and_not_restored,
        backup_with_audit_findings_is_not_restored,
        restore_rejects_a_store_in_use,
        key_backup_is_optional_and_never_overwrites,
        pruning_keeps_newest_and_removes_incomplete_backups,
        old_schema_backup_is_migrated_during_restore,
    }
    restore_rules {
        every_table_has_one_restore_rule,
    }
    casper_index {
        audit_detects_index_rows_that_contradict_events,
    }
    revocations {
        keys_revoked_after_the_backup_stay_revoked,
        unreadable_old_store_does_not_block_restore,
        revocations_carry_over_from_an_old_schema,
    }
    sources {
        audit_detects_inconsistent_source_checkpoints,
        audit_accepts_removed_chain_payloads,
    }
    upgrades {
        store_from_an_earlier_build_is_fully_migrated,
    }
}
