//! The tests of the chain of contracts, in a list of their own; `main.rs` has those of all other subjects. `chain` is an EVM chain there.

on_both! {
    chain_commands {
        a_person_deploys_calls_and_proves,
    }
    chain_faults {
        what_was_acknowledged_is_executed_once,
        a_backup_of_a_running_sequencer_goes_on,
    }
    chain_triggers {
        a_contracts_event_fires_a_trigger,
    }
}

tests! { Sqlite:
    chain_commands {
        a_state_travels_in_a_file,
        blocks_are_anchored_on_the_outside_ledger,
    }
    chain_faults {
        a_follower_with_a_flipped_bit_stops_and_is_mended,
        a_follower_takes_over_also_from_a_slow_sequencer,
        a_chain_waits_for_a_full_disk,
        a_flood_of_one_sender_leaves_room_for_the_others,
    }
    chain_originals {
        the_chains_unit_and_settings_start_a_node,
        the_originals_tool_works,
        the_originals_tool_signs_for_the_outside_ledger,
        a_load_is_reported_as_it_was,
        the_chains_metrics_are_there_and_count,
        blocks_come_in_the_time_that_is_set,
    }
    chain_runbook {
        the_logs_patterns_are_found_under_their_faults,
    }
    demo_chain {
        the_demo_runs_a_chain_on_three_nodes,
    }
}

mod external {
    on_both! {
        procedures {
            every_block_of_the_chain_page_runs,
        }
    }

    tests! { Sqlite:
        chain_faults {
            a_clock_that_steps_back_stops_no_chain,
        }
        chain_runbook {
            the_former_chains_commands_work,
        }
    }
}
