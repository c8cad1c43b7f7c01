//! Tests the whole node through its public interface: the binary, its HTTP API and its exit codes.
//!
//! A test is an async function that takes a [`site::TestEnvironment`], which provides an empty directory and, on
//! PostgreSQL, an empty database. `tests!` and `on_both!` register such functions as tests.

// Clippy permits unwraps only in test functions, and these tests are ordinary async functions that a macro
// calls.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::print_stdout)]

mod access;
mod admin;
mod agents_faults;
mod agents_files;
mod agents_life;
mod agents_node;
mod alerts;
mod anchor_crashes;
mod anchor_doctor;
mod anchors;
mod api_key_life;
mod apply;
mod approvals;
mod approvals_chain;
mod approvals_cli;
mod approvals_contract;
mod approvals_customers;
mod approvals_decisions;
mod approvals_faults;
mod approvals_identity;
mod approvals_lists;
mod approvals_messages;
mod approvals_paths;
mod approvals_people;
mod approvals_permissions;
mod approvals_recordings;
mod approvals_upgrade;
mod author;
mod automatic;
mod backup_history;
mod backup_links;
mod backups;
mod browser;
mod casper;
mod casper_faults;
mod casper_faults_process;
mod casper_gaps;
mod casper_prune;
mod casper_real_node;
mod casper_runbook;
mod casper_socket;
mod casper_upstream;
mod census;
mod certificates;
mod chain;
mod chain_authoring;
mod chain_clients;
mod chain_commands;
mod chain_failover;
mod chain_faults;
mod chain_node;
mod chain_originals;
mod chain_payments;
mod chain_runbook;
mod chain_triggers;
mod client;
mod clients;
mod clock;
mod cluster_agents;
mod cluster_nodes;
mod cluster_operations;
mod commands;
mod compatibility;
mod console;
mod console_agents;
mod console_approvals;
mod console_chain;
mod console_screens;
mod console_sessions;
mod console_sso;
mod console_story;
mod consumers;
mod contract;
mod corrections;
mod crashes;
mod demo_agents;
mod demo_anchor;
mod demo_approvals;
mod demo_casper;
mod demo_chain;
mod demo_story;
mod demo_triggers;
mod deploy_contract;
mod distant_database;
mod docs_page;
mod doctor;
mod encryption;
mod endpoints;
mod event_log;
mod evm;
mod exactly_once;
mod explain;
mod faults;
mod file_faults;
mod filesystem;
mod follow;
mod full;
mod health_check;
mod hostile;
mod import_erc_8004;
mod import_sidecar;
mod import_source;
mod import_stateset;
mod inbound;
mod isolation;
mod key_commands;
mod key_life;
mod letters;
mod limits;
mod load;
mod native_actions;
mod node;
mod node_events;
mod offline;
mod operations;
mod original_settings;
mod outage;
mod pressure;
mod procedures;
mod prometheus;
mod rate_limits;
mod receiver;
mod redis;
mod registry;
mod released_cluster;
mod released_data;
mod released_node;
mod rights;
mod roles;
mod runbook;
mod saved_files;
mod schema_changes;
mod schemas;
mod separate;
mod server;
mod shop;
mod site;
mod stalled_work;
mod stateset;
mod stateset_hybrid;
mod stopping;
mod stories;
mod strace;
mod terminal;
mod triggers_api;
mod triggers_chain;
mod triggers_crashes;
mod triggers_delivery;
mod triggers_followed;
mod triggers_native_rights;
mod triggers_queue;
mod triggers_reorgs;
mod two_nodes;
mod verify_anchor;
mod verify_audit;
mod verify_corpus;
mod wire;

macro_rules! tests {
    ($engine:ident: $($file:ident { $($name:ident,)* })*) => {
        $($(
            #[test]
            fn $name() {
                crate::site::run(crate::site::TestEngine::$engine, crate::$file::$name);
            }
        )*)*
    };
}

/// Registers tests on both engines. Those after `; Sqlite:` run on SQLite only, because their subject does not
/// depend on the engine and other tests run their SQL on PostgreSQL.
macro_rules! on_both {
    ($($file:ident { $($name:ident,)* })* ; Sqlite: $($sqlite_only:tt)*) => {
        mod sqlite {
            tests! { Sqlite: $($file { $($name,)* })* $($sqlite_only)* }
        }

        mod postgres {
            tests! { Postgres: $($file { $($name,)* })* }
        }
    };
    ($($tests:tt)*) => {
        mod sqlite {
            tests! { Sqlite: $($tests)* }
        }

        mod postgres {
            tests! { Postgres: $($tests)* }
        }
    };
}

mod action_clients;
mod agents_page;
mod agents_tools;
mod apply_actions;
mod apply_dry_run;
mod archive;
mod buckets;
mod cluster_faults;
mod cluster_formation;
mod cluster_log;
mod deployments;
mod erasure;
mod external;
mod import_cewce;
mod mcp_servers;
mod oauth_actions;
mod of_agents;
mod of_backups;
mod of_casper;
mod of_chain;
mod of_cluster;
mod of_compatibility;
mod of_imports;
mod of_originals;
mod released_actions;
mod restore_defaults;
mod retention;
mod rewinds;
mod rotation;
mod safe_defaults;
mod shared_database;
mod storage_levels;
mod story_control;
mod surroundings;
mod total_loss;
mod trace_collector;
mod whole_product;
mod witness_peers;
mod witness_restores;
mod witnessed_erasures;
mod witnesses;

on_both! {
    stateset {
        version_2_events_are_exported_and_proven,
        paginated_responses_use_the_stateset_or_native_format_as_selected,
        agent_cursors_only_move_forward,
        agent_write_policies_are_enforced_on_newly_ingested_events,
        ingest_reports_rejections_and_accurate_sequence_ranges,
    }
    stateset_hybrid {
        both_hybrid_signatures_are_required_stored_and_verified,
        the_key_directory_is_signed_and_complete,
    }
    apply {
        apply_validates_the_whole_file_before_writing_and_is_idempotent,
    }
    native_actions {
        loops_invalid_events_and_overspending_become_dead_letters,
        agents_receive_events_and_act_within_their_grants,
    }
    node_events {
        only_the_nodes_events_are_signed_by_the_node,
    }
    stories {
        stories_happen_exactly_once_across_kills,
        a_story_is_found_by_any_id_and_proven,
    }
    saved_files {
        a_resaved_export_verifies_and_imports,
    }
    schema_changes {
        a_node_runs_on_the_expanded_schema_of_the_next_release,
        a_rolled_back_database_can_be_upgraded_again,
    }
    stalled_work {
        due_jobs_are_reported_despite_recent_successes,
        a_job_that_no_process_can_run_is_reported,
        a_stalled_follower_is_reported_until_it_advances,
        followers_wait_at_a_damaged_event,
        damaged_trigger_state_is_not_treated_as_empty,
    }
    event_log {
        ingested_events_are_read_committed_proven_and_exported,
    }
    exactly_once {
        resent_event_gets_the_same_receipt,
        concurrent_duplicates_are_accepted_only_once,
    }
    follow {
        readers_get_history_and_then_live_without_a_gap,
    }
    crashes {
        acknowledged_events_survive_every_kill,
    }
    limits {
        errors_have_uniform_body_and_request_id,
    }
    key_life {
        no_event_is_accepted_after_key_revocation,
        client_keeps_sending_during_key_rotation,
    }
    pressure {
        a_tenant_with_a_backlog_gets_an_equal_share_of_the_writes,
        a_neighbour_is_served_while_a_tenant_attacks,
        stream_list_spanning_several_chunks_is_complete,
        unread_responses_stay_within_tenant_memory_share,
    }
    rate_limits {
        request_over_limit_is_rejected_and_appends_nothing,
    }
    census {
        census_lists_event_types_of_a_stream,
    }
    consumers {
        competing_readers_get_each_event_once_and_in_order,
        unacknowledged_batch_survives_reader_exit_and_node_restart,
        consumers_filtering_on_many_event_types_use_bounded_memory,
        cli_reads_events_through_a_consumer,
    }
    approvals_customers {
        only_the_assigned_customer_can_confirm_and_the_customer_cannot_approve,
        customer_can_reject_a_request_or_be_replaced_by_another_customer,
    }
    approvals_recordings {
        an_approval_is_recorded_once_across_a_crash,
        unapproved_outcomes_are_recorded_on_chain_when_configured,
    }
    approvals_faults {
        killed_node_delivers_a_webhook_for_every_approval_transition_after_restart,
        approval_completes_while_chain_is_unreachable,
        runbook_sql_repairs_corrupt_approval_rows,
    }
    approvals_decisions {
        a_missing_outcome_never_means_approved,
        a_decision_is_bound_to_the_reviewed_version,
        repeated_creation_with_one_idempotency_key_creates_one_approval_request,
        the_end_of_a_request_is_announced_once,
        a_blocked_request_is_reported_and_an_administrator_resolves_it,
        the_documented_template_routes_by_manager_department_and_amount,
        reassigned_approver_counts_as_one_vote_for_one_approval_rule,
        stale_edits_fail_with_version_conflict,
    }
    approvals_permissions {
        each_role_and_relation_permits_only_its_actions,
    }
    approvals_identity {
        people_sign_in_without_an_organization_id,
        administrators_set_managers_and_delegations,
    }
    approvals_cli {
        approval_requests_have_typed_fields_and_are_created_idempotently,
    }
    approvals_lists {
        approval_list_pagination_is_stable_while_rows_change,
        requests_are_searched_and_exported,
        multipart_uploads_store_the_file,
        trigger_list_pagination_is_stable_while_rows_change,
        a_rebuild_repairs_rows_on_a_running_node,
    }
    approvals_upgrade {
        upgrade_corrects_requests_wrongly_stored_as_approved,
        upgrade_keeps_questionable_approval_outcomes_and_doctor_reports_them,
    }
    approvals_messages {
        killed_node_notifies_each_person_once,
    }
    approvals_paths {
        legacy_backend_routes_still_work,
    }
    schemas {
        schema_versions_are_sequential_and_retrievable,
        invalid_payload_is_rejected_without_failing_the_batch,
    }
    letters {
        rejected_events_can_be_retried_after_fix,
    }
    corrections {
        a_damaged_commitment_is_found_and_corrected,
    }
    doctor {
        doctor_detects_direct_database_modifications,
        the_server_reports_the_same_checks_as_doctor,
    }
    explain {
        event_lifecycle_is_explained_and_verified,
    }
    admin {
        admin_tool_operates_directly_on_database,
    }
    roles {
        migrations_are_listed_while_a_node_runs,
    }
    triggers_api {
        triggers_are_created_updated_and_deleted,
        cli_creates_tests_and_deletes_a_trigger,
    }
    endpoints {
        time_range_is_replayed_to_recovered_receiver,
    }
    triggers_delivery {
        event_is_delivered_and_the_delivery_is_reported,
        a_requests_trace_reaches_its_webhook,
        deliveries_sharing_a_dedup_key_stay_in_order_across_triggers_and_retries,
        an_endpoints_breaker_is_listed_and_closed,
    }
    triggers_queue {
        delivery_backlog_pauses_trigger_matching_without_losing_events,
        slow_receiver_backlog_does_not_block_other_tenants,
    }
    anchors {
        external_service_reports_its_anchors,
    }
    backups {
        backup_under_load_restores_and_accepts_appends,
        an_administrator_makes_and_verifies_a_backup_over_the_api,
    }

    ; Sqlite:
    apply {
        apply_preserves_yaml_values_exactly_or_rejects_the_file,
    }
    node_events {
        clients_cannot_use_the_nodes_stores_and_signers,
    }
    saved_files {
        append_warns_of_ignored_fields_and_csv_output_escapes_spreadsheet_formulas,
        triggers_and_schemas_can_be_yaml,
    }
    approvals_customers {
        legacy_routes_keep_their_meaning,
    }
    approvals_decisions {
        an_api_key_changes_only_its_own_requests,
    }
    approvals_cli {
        decision_must_match_the_subcommand_and_the_request_version_last_shown,
    }
    roles {
        node_starts_with_any_one_role_omitted,
    }
    triggers_api {
        trigger_validation_errors_name_the_field,
    }
    triggers_delivery {
        missing_certificates_pause_jobs_and_are_logged,
    }
}

tests! { Sqlite:
    saved_files {
        settings_can_be_json_and_have_empty_sections,
    }
    backup_history {
        a_rejected_restore_places_no_keys_and_a_differing_key_is_reported,
    }
    approvals {
        approvals_reject_unauthenticated_and_untrusted_callers,
    }
    approvals_people {
        approver_signs_decision_with_own_key,
        person_creates_request_with_cli,
    }
    approvals_chain {
        an_approval_is_registered_through_the_sidecar,
        the_runbooks_emergency_procedures_work,
    }
    clients {
        the_rust_client_appends_follows_and_verifies,
    }
    operations {
        alerts_and_dashboards_use_only_exported_metrics,
        series_used_by_alerts_exist_from_startup,
        commands_suggested_by_alerts_exist,
        pods_meet_the_restricted_standard,
        doctor_reports_an_untrusted_proxy,
        casper_sidecar_deployment_files_are_consistent,
    }
    roles {
        an_embedded_database_belongs_to_one_process,
        background_role_without_shared_database_is_rejected,
        json_logs_include_the_level_in_lowercase_and_uppercase,
        requests_are_logged_only_when_enabled,
    }
    isolation {
        invalid_event_does_not_affect_rest_of_batch,
    }
    limits {
        oversized_or_invalid_request_is_rejected_entirely,
    }
    access {
        non_public_paths_reject_unauthenticated_requests,
        secondary_listeners_expose_only_public_paths,
        sidecar_listeners_expose_only_network_data,
        bootstrap_key_works_in_every_header_format,
        api_keys_stay_within_their_scope,
        jwt_claims_are_validated_and_enforced,
        disabled_authentication_gives_local_callers_full_access,
    }
    contract {
        responses_conform_to_openapi_document,
    }
    rights {
        every_route_matches_the_documented_permission_matrix,
        a_read_only_key_reads_the_chain_and_sends_no_transaction,
    }
    key_life {
        key_registration_verifies_proof_of_possession,
        proof_of_possession_is_bound_to_one_registration,
        grace_period_accepts_events_created_before_key_expiry,
    }
    api_key_life {
        an_api_key_is_listed_expires_and_is_revoked,
        derived_key_cannot_exceed_its_creator,
        admin_ip_allowlist_is_enforced,
    }
    key_commands {
        cli_rotates_and_revokes_agent_keys,
        cli_accepts_original_admin_tool_flags,
        cli_creates_and_revokes_api_keys,
    }
    runbook {
        health_and_metrics_match_the_runbook,
        detailed_health_reflects_actual_node_state,
    }
    doctor {
        doctor_lists_checks_and_reports_unreachable_node,
        doctor_queries_listener_at_given_url,
        a_planted_defect_is_logged_and_fails_doctor,
    }
    stopping {
        shutdown_completes_in_flight_requests,
        data_folder_is_locked_by_one_node,
        a_node_warns_of_a_lost_store,
    }
    automatic {
        automatic_commitments_skip_streams_that_a_client_commits_manually,
    }
    hostile {
        stalled_clients_are_disconnected,
        stalled_stream_reader_is_disconnected_and_counted,
        malformed_requests_do_not_affect_other_clients,
        aborted_requests_leave_no_connections_or_events,
        announced_but_unsent_bodies_reserve_no_memory,
    }
    commands {
        cli_appends_reads_proves_and_verifies,
        tail_prints_newly_appended_events,
        settings_and_schemas_are_checked_without_a_node,
        the_demo_catches_a_tampered_copy,
        demo_labels_throughput_of_debug_build,
    }
    terminal {
        events_have_short_names_and_tables_fit_a_terminal,
        first_readme_code_block_runs_verbatim,
        an_export_is_imported_once,
        error_messages_explain_the_cause,
        startup_reports_ignored_environment_variables,
        scripts_get_json_and_deletions_need_confirmation,
        top_shows_a_node_in_80_columns_and_24_lines,
    }
    demo_story {
        the_demo_proves_an_approved_order_and_stops_a_rejected_one,
    }
    triggers_native_rights {
        an_agents_key_cannot_manage_native_actions,
    }
    demo_approvals {
        approvals_demo_approves_and_proves_a_purchase,
    }
    triggers_api {
        trigger_secrets_are_never_disclosed,
        delivery_allowlist_is_scoped_to_its_organization,
        excess_backtests_are_rejected_with_retry_after,
    }
    schemas {
        validation_modes_accept_and_reject_as_documented,
        malicious_schemas_are_rejected_without_network_access,
    }
    outage {
        a_node_that_waits_for_its_database_can_be_stopped,
    }
    full {
        nearly_full_disk_stops_only_ingestion,
        full_disk_loses_no_acknowledged_events,
    }
}
