//! Registers the Casper sidecar tests. `main.rs` registers the tests that have no separate list.

on_both! {
    casper {
        a_casper_contracts_message_fires_a_trigger,
    }
    casper_faults {
        sidecar_survives_malformed_events_and_node_restarts,
    }
    casper_faults_process {
        gap_is_backfilled_once_despite_kills,
    }
    casper_gaps {
        missed_casper_block_is_backfilled,
    }
    casper_prune {
        old_payloads_are_removed_while_a_sidecar_runs,
    }

    ; Sqlite:
    casper {
        casper_sidecar_binary_name_and_config_work,
    }
}

tests! { Sqlite:
    casper_runbook {
        legacy_sidecar_runbook_commands_work,
        legacy_sidecar_metrics_exist_and_increase,
    }
    casper_faults {
        late_casper_node_is_read_from_start,
        concurrent_readers_of_a_large_event_share_one_copy_in_memory,
        backfilled_block_later_gains_contract_messages,
        shutdown_event_resent_on_reconnection_is_stored_once,
        events_of_a_wiped_casper_node_are_stored_although_their_ids_restart,
        conflicting_blocks_from_two_nodes_are_stored,
        casper_node_on_the_wrong_network_is_rejected_without_affecting_the_others,
        sidecar_serves_multi_validator_finality_fault_events_and_legacy_blocks,
    }
    casper_gaps {
        undecodable_block_does_not_stall_backfill,
    }
    casper_faults_process {
        casper_ingestion_pauses_while_disk_is_full,
        only_new_blocks_make_a_sidecar_ready,
        rpc_survives_node_limits_and_rate_limits_callers,
        many_readers_get_each_casper_event_once,
    }
    casper_upstream {
        an_rpc_only_sidecar_stores_nothing_and_opens_only_its_ports,
        cli_commands_find_the_database_of_a_sidecar_started_by_the_container_image,
        rpc_falls_back_to_stored_events_for_responses_with_unknown_enum_variants,
    }
    casper_real_node {
        sidecar_responses_match_its_casper_node,
    }
    demo_casper {
        casper_demo_replays_a_recorded_network,
    }
}

mod external {
    on_both! {
        casper {
            casper_events_are_stored_and_served_verbatim,
        }
    }

    tests! { Sqlite:
        casper_socket {
            websocket_delivers_events_and_closes_on_shutdown,
        }
        casper_faults_process {
            clock_jumps_lose_no_casper_events,
        }
    }
}
