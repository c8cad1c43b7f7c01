//! The tests that need an external program or server, which `cargo xtask test --quick` leaves out.
//!
//! Files that register the tests of one subsystem keep such tests in an `external` module of their own.

on_both! {
    inbound {
        authentic_messages_are_appended_once,
    }
    approvals {
        a_purchase_is_approved_and_proven,
    }
    approvals_identity {
        openid_works_with_each_algorithm_and_client_authentication,
    }
    console_sso {
        a_session_follows_the_current_grants,
    }
    approvals_faults {
        externally_modified_on_chain_record_fails_recording_without_more_transactions,
        reverted_registration_is_submitted_again,
    }
    roles {
        health_reports_database_and_redis_status,
    }
    triggers_chain {
        every_listener_reports_chain_indexing_progress,
        stalled_endpoint_is_not_reported_as_progress,
        a_retired_chain_passes_the_health_checks,
        cli_rescans_a_range_of_indexed_blocks,
        a_chains_events_are_proven_like_any_others,
        a_new_chains_history_fires_no_trigger,
        backtest_shows_when_a_trigger_would_have_fired,
    }
    triggers_followed {
        calls_transfers_and_threshold_crossings_fire_triggers,
    }
    triggers_crashes {
        a_node_with_all_roles_is_killed_and_delivers_each_event_once,
    }
    triggers_reorgs {
        reorg_cancels_retracted_deliveries_without_duplicates,
    }
    procedures {
        every_block_of_the_runbook_runs,
        every_block_of_the_upgrading_page_runs,
        every_block_of_the_anchors_page_runs,
        every_block_of_the_triggers_page_runs,
        every_block_of_the_casper_page_runs,
        every_block_of_the_approvals_page_runs,
        every_block_of_the_tutorial_runs,
    }
    anchor_doctor {
        doctor_reports_each_anchoring_problem,
    }
    anchors {
        anchoring_fails_and_recovers_as_the_runbook_says,
        admin_tool_anchors_directly_from_database,
    }
    anchor_crashes {
        a_node_that_is_killed_while_it_anchors_sends_each_anchor_once,
    }
    backups {
        s3_backups_behave_like_directory_backups,
    }

    ; Sqlite:
    stateset {
        the_embedded_client_pushes_and_pulls,
    }
    agents_tools {
        the_official_mcp_client_calls_agents,
    }
    approvals_identity {
        only_verified_provider_email_is_accepted,
    }
    console_sso {
        only_granted_people_sign_in,
    }
}

tests! { Sqlite:
    approvals_contract {
        listener_responses_match_openapi_document,
    }
    approvals_people {
        people_sign_in_through_openid_provider,
        approval_is_assigned_and_delegated_and_its_transitions_reach_a_webhook,
    }
    clients {
        the_python_client_appends_follows_and_verifies,
        the_typescript_client_appends_follows_and_verifies,
    }
    console {
        console_shows_event_log_and_escapes_hostile_text,
    }
    console_screens {
        narrow_light_console_screens_are_accessible,
        wide_dark_console_screens_are_accessible,
        user_completes_common_tasks_in_console,
        console_types_are_current,
        console_forms_submit_the_displayed_values,
        long_lived_console_tab_keeps_working,
        an_approver_decides_in_the_console,
        users_sign_in_to_console_with_passkeys,
        an_operator_follows_stories_in_the_console,
    }
    console_sessions {
        browser_stores_session_but_never_the_key,
    }
    console_story {
        console_renders_story_and_verifies_bundle,
    }
    console_agents {
        console_deploys_invokes_and_suspends_agent,
    }
    console_chain {
        console_shows_contract_and_simulates_call,
    }
    console_approvals {
        a_purchase_is_reviewed_in_a_browser,
        a_person_with_a_wallet_designs_a_workflow,
        users_approve_and_reject_in_a_browser,
        users_sign_in_to_console_through_provider,
        notification_preferences_are_set_in_a_browser,
    }
    docs_page {
        api_docs_page_supports_search_and_calls,
    }
    operations {
        alert_rules_are_valid_tested_and_annotated,
        exported_metrics_pass_promtool_checks,
        compose_file_uses_valid_commands_and_settings,
        container_manifests_conform_to_their_schemas,
        backend_deployment_files_use_valid_settings,
        systemd_units_use_valid_commands_and_settings,
    }
    roles {
        redis_is_reached_over_tls,
    }
    anchors {
        operator_inspects_and_retries_anchors,
        anchors_switch_to_new_contract_on_request,
        admins_can_anchor_only_their_own_streams,
    }
    contract {
        openapi_document_is_valid_and_generates_typed_client,
        a_generated_python_client_makes_typed_calls,
    }
    doctor {
        doctor_reports_an_unreachable_database,
    }
    deploy_contract {
        anchor_contract_is_deployed_to_a_chain,
        failed_precondition_sends_no_transaction,
        unmined_transaction_is_reported_with_its_hash,
    }
    verify_anchor {
        export_is_verified_against_the_chain,
        conflicting_stream_history_fails_verification,
        corrections_are_verified_against_the_chain,
        export_is_verified_against_the_original_contract_kind,
    }
    demo_triggers {
        triggers_demo_delivers_chain_log_to_webhook,
        commands_suggested_by_triggers_demo_work,
        triggers_demo_explains_its_chain_requirements,
    }
    triggers_chain {
        failed_deliveries_can_be_redelivered_and_purged,
    }
    demo_anchor {
        anchor_demo_starts_and_stops_a_chain,
        anchor_demo_uses_an_existing_chain,
        anchor_demo_explains_its_chain_requirements,
    }
    alerts {
        alerts_follow_the_database,
        alerts_follow_a_full_disk,
        alerts_follow_an_indexer_that_falls_behind,
    }
    outage {
        node_recovers_from_database_outage_without_restart,
        node_reloads_renewed_database_certificates,
        a_database_url_verifies_certificates_as_libpq_does,
        retrying_clients_lose_no_events_across_outages,
        node_reports_read_only_database,
    }
    clock {
        receipt_times_stay_monotonic_across_clock_steps,
    }
    faults {
        a_disk_that_fails_while_a_node_serves_loses_nothing,
        a_disk_that_fails_while_a_node_starts_loses_nothing,
        commit_with_unknown_outcome_is_resolved_by_retry,
        persistent_disk_failure_is_reported_until_recovery,
    }
    full {
        node_reports_and_survives_full_database_disk,
    }
}

tests! { Postgres:
    rotation {
        other_nodes_follow_key_rotations,
    }
    distant_database {
        node_recovers_when_database_returns_with_high_latency,
    }
    schema_changes {
        a_node_that_cannot_use_the_schema_releases_its_leases,
        only_compatible_migrations_run_while_a_node_is_connected,
        a_sql_ascii_database_stores_any_text,
    }
    terminal {
        the_first_start_is_quiet,
    }
    contract {
        schemathesis_finds_no_fault_of_a_node,
    }
    approvals_contract {
        schemathesis_finds_no_fault_of_the_listener,
    }
    health_check {
        health_check_detects_each_unhealthy_state_in_time,
    }
    alerts {
        alerts_follow_processes_chains_and_deliveries,
        alerts_follow_undecodable_logs_and_unmatchable_events,
    }
    separate {
        gateway_exports_metrics_of_other_processes,
        indexing_resumes_soon_after_endpoint_outage,
    }
    roles {
        each_role_runs_in_a_process_of_its_own,
        only_gateways_create_automatic_commitments,
        exhausted_pool_is_logged_and_returns_503,
    }
    triggers_delivery {
        separate_processes_deliver_through_redis,
        worker_with_wrong_secrets_key_leaves_jobs_waiting,
    }
    triggers_crashes {
        killing_redundant_processes_loses_and_duplicates_no_deliveries,
    }
    two_nodes {
        two_nodes_write_one_stream,
    }
    anchor_crashes {
        second_node_takes_over_anchoring_after_kill,
    }
    key_life {
        key_revocation_applies_on_every_node,
    }
    api_key_life {
        key_revocation_propagates_to_other_node,
    }
    console_sessions {
        session_is_shared_by_all_nodes,
    }
    rate_limits {
        two_nodes_share_one_limit,
    }
    schemas {
        schema_changes_propagate_to_other_nodes,
    }
    doctor {
        suggested_sql_terminates_the_session_that_locks_a_sequence_counter,
    }
    backups {
        verify_store_exit_code_reports_corruption,
    }
}
