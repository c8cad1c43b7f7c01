//! The tests that need an external program or server, which `cargo xtask test --quick` leaves out.
//!
//! The per-subsystem lists have their own `external` modules.

on_both! {
    stateset {
        the_embedded_client_pushes_and_pulls,
    }
    inbound {
        authentic_messages_are_appended_once,
    }
    approvals {
        a_purchase_is_approved_and_proven,
    }
    agents_tools {
        the_official_mcp_client_calls_agents,
    }
    approvals_identity {
        only_a_verified_address_is_taken_from_the_provider,
        openid_works_with_each_algorithm_and_client_authentication,
    }
    console_sso {
        only_granted_people_sign_in,
        a_session_follows_the_current_grants,
    }
    approvals_faults {
        a_record_that_someone_else_moved_gets_no_more_calls,
        what_a_chain_takes_back_is_registered_again,
    }
    roles {
        health_tells_of_the_database_and_of_redis,
    }
    triggers_chain {
        every_address_tells_how_far_a_chain_is,
        an_endpoint_without_new_blocks_is_not_progress,
        a_retired_chain_passes_the_health_checks,
        a_person_has_blocks_compared_again,
        a_chains_events_are_proven_like_any_others,
        a_person_finds_out_when_a_trigger_would_have_fired,
    }
    triggers_followed {
        a_call_a_transfer_and_a_crossed_read_reach_their_triggers,
    }
    triggers_crashes {
        a_node_with_all_roles_is_killed_and_loses_and_doubles_nothing,
    }
    triggers_reorgs {
        what_the_chain_takes_back_is_taken_back_and_what_comes_again_is_not_doubled,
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
        the_doctor_names_what_is_in_the_way_of_anchors,
    }
    anchors {
        anchoring_fails_and_recovers_as_the_runbook_says,
        the_admin_tool_anchors_on_the_database,
    }
    anchor_crashes {
        a_node_that_is_killed_while_it_anchors_loses_and_doubles_nothing,
    }
    backups {
        a_bucket_keeps_backups_as_a_folder_does,
    }
}

tests! { Sqlite:
    approvals_contract {
        the_listener_answers_as_its_description_says,
    }
    approvals_people {
        people_come_from_an_openid_provider,
        a_step_is_asked_for_delegated_and_told,
    }
    clients {
        the_python_client_appends_follows_and_verifies,
        the_typescript_client_appends_follows_and_verifies,
    }
    console {
        a_person_sees_the_line_in_a_browser,
    }
    console_screens {
        narrow_and_light_screens_of_the_console_have_no_barrier,
        wide_and_dark_screens_of_the_console_have_no_barrier,
        a_person_does_the_tasks_of_the_console,
        forms_of_the_console_send_what_is_on_the_screen,
        a_tab_of_the_console_stays_open,
        an_approver_decides_in_the_console,
        passkeys_sign_in_the_console,
        an_operator_follows_stories_in_the_console,
    }
    console_sessions {
        a_browser_has_a_session_and_never_the_key,
    }
    console_story {
        a_story_is_drawn_and_its_bundle_is_checked,
    }
    console_agents {
        an_agent_is_deployed_asked_and_suspended,
    }
    console_chain {
        a_contract_is_looked_at_and_tried_out,
    }
    console_approvals {
        a_purchase_is_reviewed_in_a_browser,
        a_person_with_a_wallet_designs_a_workflow,
        people_decide_in_a_browser,
        people_come_to_the_console_from_a_provider,
        messages_are_chosen_in_a_browser,
    }
    docs_page {
        the_page_of_the_api_is_searched_and_makes_calls,
    }
    operations {
        alerts_fire_when_they_should_and_only_then,
        metrics_have_names_types_and_help_as_they_should,
        the_compose_file_starts_what_there_is,
        files_for_containers_follow_their_schemas,
        the_backends_files_start_what_there_is,
        the_units_start_what_there_is,
    }
    roles {
        redis_is_reached_over_tls,
    }
    anchors {
        a_person_sees_and_mends_anchors,
        anchors_go_to_another_contract_when_told,
        administrators_anchor_their_own_streams_alone,
    }
    contract {
        the_description_is_valid_and_makes_a_typed_client,
        a_generated_python_client_makes_typed_calls,
    }
    doctor {
        an_absent_database_is_named,
    }
    deploy_contract {
        a_contract_is_put_on_a_chain,
        nothing_is_sent_where_something_is_wrong,
        a_transaction_that_no_block_takes_is_named,
    }
    verify_anchor {
        an_export_is_held_against_the_chain,
        another_history_of_a_stream_is_a_no,
        corrections_are_held_against_the_chain,
        a_contract_of_the_originals_kind_is_asked_too,
    }
    demo_triggers {
        the_demo_shows_the_way_from_a_log_to_a_webhook,
        what_the_demo_says_to_type_works,
        the_triggers_demo_says_what_chain_it_wants,
    }
    triggers_chain {
        deliveries_fail_are_repeated_and_forgotten,
    }
    demo_anchor {
        the_demo_starts_a_chain_and_ends_it,
        the_demo_uses_a_chain_that_is_there,
        the_demo_says_what_chain_it_wants,
    }
    alerts {
        alerts_follow_the_database,
        alerts_follow_a_full_disk,
        alerts_follow_an_indexer_that_falls_behind,
    }
    outage {
        a_node_outlives_its_database,
        a_node_takes_up_renewed_certificates_of_its_database,
        a_database_url_verifies_certificates_as_libpq_does,
        clients_that_insist_get_through_every_outage,
        a_node_tells_that_its_database_takes_no_writes,
    }
    clock {
        a_clock_that_steps_back_turns_nothing_around,
    }
    faults {
        a_disk_that_fails_while_a_node_serves_loses_nothing,
        a_disk_that_fails_while_a_node_starts_loses_nothing,
        a_commit_of_unknown_outcome_is_settled_by_sending_it_again,
        a_disk_that_goes_on_failing_is_told_until_it_is_well,
    }
    full {
        a_full_disk_of_the_database_is_told_and_outlived,
    }
}

tests! { Postgres:
    rotation {
        other_nodes_follow_key_rotations,
    }
    distant_database {
        a_node_recovers_when_its_database_returns_far_away,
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
        the_health_check_finds_each_sick_state_in_time,
    }
    alerts {
        alerts_follow_processes_chains_and_deliveries,
        alerts_follow_what_is_unknown_and_unfit,
    }
    separate {
        the_gateway_shows_what_other_processes_do,
        a_chain_is_read_again_soon_after_its_endpoint_returns,
    }
    roles {
        each_role_runs_in_a_process_of_its_own,
        gateways_alone_commit_by_themselves,
        an_exhausted_pool_is_told_and_answered,
    }
    triggers_delivery {
        processes_of_their_own_deliver_through_redis,
        a_worker_with_another_key_says_so_and_goes_on,
    }
    triggers_crashes {
        two_of_every_process_are_killed_and_lose_and_double_nothing,
    }
    two_nodes {
        two_nodes_write_one_stream,
    }
    anchor_crashes {
        of_two_nodes_one_anchors_and_the_other_takes_over,
    }
    key_life {
        a_revocation_at_one_node_counts_at_the_other,
    }
    api_key_life {
        a_key_that_is_revoked_at_one_node_dies_at_the_other,
    }
    console_sessions {
        a_session_is_one_for_all_nodes,
    }
    rate_limits {
        two_nodes_share_one_limit,
    }
    schemas {
        another_node_hears_of_a_schema,
    }
    doctor {
        who_holds_the_counters_is_named_and_ended_by_the_fix,
    }
    backups {
        a_damaged_store_is_told_by_its_exit_code,
    }
}
