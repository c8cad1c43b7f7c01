//! Integration tests that create, match, dry-run and explain triggers on real stores.
//!
//! Each test is an async function that takes a [`support::TestStore`]. `conformance!` generates
//! `sqlite::name` and `postgres::name` from it.

// Clippy allows unwraps only in test functions, and these tests are plain async functions called by a macro.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod costs;
mod endpoints;
mod events;
mod facts;
mod groups;
mod handle;
mod matching;
mod outages;
mod queue_races;
mod retractions;
mod revocations;
mod room;
mod support;
mod tables;
mod trials;
mod watch_model;
mod watches;

bowline_conformance::conformance! {
    crate::tables::schema();
    endpoints {
        endpoint_can_be_created_updated_and_deleted,
        endpoint_receives_subscribed_and_forwarded_events,
        gone_endpoint_keeps_its_pending_jobs,
        endpoint_guide_examples_are_accepted,
    }
    groups {
        streams_of_many_organizations_are_found_and_matched_once,
    }
    handle {
        trigger_can_be_created_updated_and_deleted,
        trigger_guide_examples_are_accepted,
        legacy_out_of_range_priority_is_clamped,
        conditions_and_actions_keep_their_ids,
        action_stays_disabled_until_it_is_updated,
        a_disabled_triggers_jobs_are_parked_and_counted,
    }
    matching {
        two_services_match_each_event_exactly_once,
        retraction_reverts_state_and_cancels_jobs,
        an_event_without_its_payload_matches_nothing,
        full_queue_applies_backpressure_to_matching,
        organization_filling_the_queue_does_not_block_others,
        full_queue_pauses_only_the_organizations_own_stream,
        event_that_crashes_processes_is_dead_lettered,
        a_large_event_is_not_copied_into_each_of_its_jobs,
        organization_with_open_breaker_does_not_block_others,
        unmatchable_event_is_dead_lettered,
        large_events_match_but_oversized_are_dead_lettered,
        events_from_before_a_trigger_do_not_fire,
        events_are_matched_without_a_wakeup,
        an_organization_matches_its_own_stream,
        many_matches_of_one_event_are_all_written,
    }
    outages {
        endpoint_failing_for_days_is_disabled_with_a_notice,
        intermittent_success_keeps_endpoint_enabled,
        success_between_rounds_keeps_endpoint_enabled,
    }
    retractions {
        opted_in_receiver_is_notified_of_retractions,
    }
    revocations {
        a_revocation_counts_after_any_number_of_feedbacks,
    }
    room {
        one_organization_cannot_exhaust_trigger_memory,
    }
    trials {
        dry_run_explains_its_result,
        backtest_finds_every_firing,
        backtest_stops_at_its_memory_limit,
    }
    watches {
        event_without_follow_up_fires_exactly_once,
        retracted_events_neither_open_nor_satisfy_watches,
        trigger_at_watch_limit_opens_no_more_watches,
        the_watch_quota_covers_all_triggers_of_one_tenant,
        tenant_stream_watches_use_the_wall_clock,
        more_streams_than_lanes_are_all_matched_and_watched,
        busy_streams_yield_their_lanes_to_others,
        backtest_accounts_for_following_events,
        backtest_discards_follow_ups_that_no_watch_needs,
        backtest_evaluates_remined_event_at_its_new_position,
    }
}

/// Tests whose subject does not depend on the engine. The tests above run their SQL on PostgreSQL.
mod sqlite_only {
    bowline_conformance::conformance! {
        crate::tables::schema();
        Sqlite:
        endpoints {
            endpoint_validation_errors_name_endpoint_fields,
        }
        handle {
            trigger_with_unknown_registry_is_rejected,
            event_type_unknown_to_registry_is_rejected,
            validation_errors_name_the_invalid_fields,
        }
        watches {
            follow_up_type_unknown_to_contract_is_rejected,
            not_followed_by_config_is_validated,
        }
    }
}

mod locked {
    bowline_conformance::conformance! { crate::tables::schema(); Postgres:
        groups {
            small_steps_share_transactions,
            locked_rows_do_not_block_other_organizations,
            rejected_step_does_not_fail_other_steps,
        }
        matching {
            slow_store_does_not_dead_letter_events,
        }
    }
}
