//! Registers the contract chain tests. `main.rs` registers the tests that have no separate list; its `chain`
//! module is about EVM chains.

on_both! {
    chain_commands {
        cli_deploys_calls_and_proves_a_contract,
    }
    chain_failover {
        concurrent_commands_with_one_key_are_separate_transactions,
        dropped_transactions_report_their_reason_across_a_restart,
    }
    chain_faults {
        acknowledged_transactions_execute_exactly_once,
        chain_resumes_from_live_sequencer_backup,
        a_restored_sequencer_waits_for_an_unlisted_follower,
    }
    chain_triggers {
        a_contracts_event_fires_a_trigger,
    }

    ; Sqlite:
    chain_authoring {
        a_simulation_is_traced_and_runs_as_the_signer,
    }
}

tests! { Sqlite:
    chain_commands {
        snapshot_is_exported_and_imported_as_file,
        blocks_are_anchored_on_the_external_ledger,
    }
    chain_failover {
        pending_and_abandoned_transactions_survive_a_forced_promotion,
        receipts_are_withheld_until_a_follower_has_the_block,
    }
    chain_faults {
        follower_with_corrupt_state_stops_and_recovers,
        follower_takes_over_from_live_or_stalled_sequencer,
        chain_pauses_while_disk_is_full,
        flooding_sender_cannot_fill_the_mempool,
    }
    chain_originals {
        accumen_unit_and_config_start_a_node,
        accucli_commands_work_against_node,
        accucli_signs_for_external_ledger,
        accustress_reports_load_accurately,
        chain_metrics_exist_and_increase,
        blocks_follow_configured_block_time,
    }
    chain_payments {
        a_resend_after_a_forced_promotion_is_paid_once,
        a_resend_after_a_restore_is_paid_once,
        explain_shows_a_payment_that_has_not_been_sent,
        blocks_recovered_from_a_peer_are_not_paid_again,
    }
    chain_runbook {
        runbook_log_patterns_appear_for_their_faults,
    }
    demo_chain {
        the_demo_runs_a_chain_on_three_nodes,
    }
}

mod external {
    tests! { Postgres:
        chain_payments {
            sequencers_sharing_a_database_fail_over_and_pay_once,
            a_takeover_keeps_the_budget_dead_letters_and_transaction_ids,
        }
    }

    on_both! {
        procedures {
            every_block_of_the_chain_page_runs,
        }
    }

    tests! { Postgres:
        chain_failover {
            a_standby_takes_over_with_every_acknowledged_transaction,
        }
    }

    tests! { Sqlite:
        chain_failover {
            wrong_host_clock_is_reported_and_recoverable,
        }
        chain_faults {
            backward_clock_step_does_not_stop_chain,
        }
        chain_clients {
            python_sends_transactions,
            typescript_client_can_be_installed_and_sends_transactions,
        }
        chain_runbook {
            legacy_chain_runbook_commands_work,
            follower_runs_alongside_resource_constrained_sequencer,
            a_restored_sequencer_recovers_the_blocks_of_its_local_follower,
        }
    }
}
