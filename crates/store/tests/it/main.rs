//! The conformance suite, which checks the whole `EventLogStore` contract on both engines.
//!
//! A test is an async function that takes a [`bowline_conformance::TestDatabase`], which is an empty SQLite
//! folder or an empty PostgreSQL database. `conformance!` generates `sqlite::name` and `postgres::name` from
//! it. Engine-specific tests are in `embedded`, `outages` and `runbook`.

// Clippy allows unwraps only in test functions, and these tests are async functions that a macro calls.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod append;
mod audit_log;
mod backlogs;
mod budgets;
mod commitments;
mod corrections;
mod costs;
mod dead_letters;
mod diagnostics;
mod embedded;
mod erasures;
mod id_filter;
mod id_levels;
mod key_lifecycle;
mod keys;
mod leases;
mod lifecycle;
mod model;
mod outages;
mod payloads;
mod prepared;
mod races;
mod reading;
mod rescans;
mod runbook;
mod schemas;
mod servers;
mod sessions;
mod sources;
mod support;

bowline_conformance::conformance! {
    bowline_store::DatabaseSchema::default();
    append {
        sequence_numbers_are_gapless_and_receipts_verify,
        signed_envelopes_are_stored_unchanged,
        replay_always_returns_the_original_receipt,
        different_event_with_existing_id_is_rejected,
        command_id_is_unique_within_a_stream,
        a_base_version_is_checked_against_the_entity,
        rejected_event_stores_nothing,
        batch_can_span_several_streams,
        sequencing_time_is_monotonic_within_a_stream,
    }
    audit_log {
        actions_are_listed_newest_first_by_tenant_subject_and_page,
        old_actions_are_deleted,
    }
    backlogs {
        backlog_exceeding_limits_returns_no_events,
        stream_head_query_returns_a_limited_number_of_streams_per_tenant,
        only_cursors_at_the_expected_position_advance,
    }
    budgets {
        budget_swap_requires_the_current_version,
        only_one_concurrent_budget_swap_succeeds,
        inserting_a_budget_removes_expired_budgets,
    }
    erasures {
        corrupt_legal_hold_blocks_only_its_tenants_new_erasures,
    }
    diagnostics {
        diagnostics_match_the_stored_rows,
        diagnostics_detect_external_database_changes,
        diagnostics_report_indexed_chains,
    }
    commitments {
        commitment_with_stale_predecessor_is_superseded,
        commitments_are_found_by_id_number_and_page,
        commitment_of_missing_events_is_rejected,
        only_one_concurrent_commitment_is_inserted,
    }
    corrections {
        correction_extends_chain_and_marks_corrected_commitment,
        mismatched_correction_leaves_the_chain_unchanged,
        only_one_concurrent_correction_is_inserted,
        commitments_from_before_corrections_keep_their_order,
    }
    dead_letters {
        repeated_dead_letter_updates_the_existing_one,
        dead_letters_are_filtered_and_paged,
        dead_letters_respect_capacity_limits,
        one_tenant_cannot_exhaust_dead_letter_capacity,
        retry_outcome_updates_dead_letter_status,
        sweep_resolves_accepted_and_deletes_expired_dead_letters,
    }
    keys {
        an_agent_key_id_is_bound_to_one_key,
        agent_keys_are_listed_oldest_first,
        only_one_concurrent_key_registration_succeeds,
        api_key_record_is_stored_and_fully_replaced,
        unknown_statuses_and_permissions_grant_no_access,
        a_sequencer_key_keeps_its_version,
        follower_cursor_never_moves_backward,
    }
    key_lifecycle {
        rotation_registers_new_key_and_expires_old_one,
        agent_key_revocation_is_permanent,
        validity_bounds_can_be_changed_separately,
        keys_are_filtered_by_current_status,
        concurrent_rotations_register_both_keys,
        batch_verified_before_key_change_is_rejected,
        key_registration_does_not_invalidate_batches,
        api_keys_are_listed_and_revoked,
        api_keys_are_revoked_with_their_creator,
        api_key_created_during_revocation_is_revoked,
    }
    leases {
        lease_epoch_increases_when_the_holder_changes,
        held_lease_excludes_other_holders,
        expired_lease_remains_valid_until_taken_over,
        competing_lease_holders_are_fenced,
        lease_takeover_waits_for_in_flight_write,
    }
    lifecycle {
        events_and_receipts_survive_reopening,
        migrations_are_applied_once,
        newer_schema_is_rejected,
        old_schema_is_migrated_only_when_allowed,
        a_closed_store_is_unavailable,
        closing_completes_in_flight_appends,
    }
    payloads {
        payload_removal_keeps_events_provable,
        payloads_are_prunable_only_once_read_and_committed,
        payload_removal_respects_byte_limit_and_rejects_organization_streams,
    }
    prepared {
        prepared_batches_are_written_one_after_another,
        sequence_stays_gap_free_when_prepared_batches_are_reordered_or_dropped,
        outdated_batch_can_be_prepared_again,
        prepared_batches_account_for_unwritten_predecessors,
        key_change_rejects_a_prepared_batch,
    }
    races {
        concurrent_appends_leave_no_gaps_or_lost_events,
        streams_can_be_created_concurrently,
        concurrent_duplicates_are_accepted_only_once,
        cancelled_append_is_atomic,
        append_wakes_waiting_readers,
    }
    reading {
        pagination_returns_each_matching_event_once,
        page_ends_at_the_byte_limit,
        an_event_is_found_by_its_id_in_its_stream,
        heads_report_each_streams_position,
        stored_leaves_match_recomputed_hashes,
    }
    schemas {
        schema_version_is_never_reused,
        schema_list_pages_end_at_the_byte_limit,
        newest_active_schema_is_selected,
        every_process_is_notified_of_schema_changes,
    }
    sessions {
        a_session_is_found_until_it_ends,
        sessions_are_limited_per_credential_and_expire,
    }
    rescans {
        new_rescan_replaces_the_previous_one,
        events_are_found_by_a_range_of_ids,
    }
    sources {
        checkpoint_advances_atomically_with_events,
        step_from_wrong_checkpoint_is_rejected,
        duplicate_event_fails_the_whole_step,
        reorg_drops_blocks_and_increments_the_generation,
        a_sources_time_moves_with_its_checkpoint,
        only_the_newest_blocks_are_retained,
        each_source_has_its_own_checkpoint,
        only_one_concurrent_source_step_succeeds,
        cancelled_source_step_is_atomic,
        step_signed_before_key_change_is_rejected,
        chain_event_receipts_are_signed_on_demand,
    }
    costs {
        event_page_cost_is_independent_of_stream_length,
        stream_operation_cost_is_independent_of_table_size,
        diagnosis_cost_is_independent_of_commitment_count,
        request_and_follower_costs_ignore_table_size,
        source_checkpoint_advance_cost_is_independent_of_stream_length,
        session_cost_is_independent_of_session_count,
    }
}
