//! The tests of agents, in a list of their own. `agents_page.rs` has those of their runbook and installed files.
//!
//! Tests that need no process of their own are in `crates/agents/tests/it`.

on_both! {
    agents_life {
        a_person_deploys_asks_reads_and_proves,
    }
    backups {
        what_agents_keep_and_what_waits_for_them_is_in_a_backup,
    }
}

tests! { Sqlite:
    agents_life {
        agents_bid_for_work_and_use_tools,
        new_versions_lose_no_message_and_a_bad_one_leaves,
        organizations_do_not_see_each_others_agents,
        only_what_a_deployer_signed_runs,
        the_metrics_of_the_former_runbook_are_there_and_move,
        a_stream_prints_messages_of_one_agent_as_they_are_handled,
    }
    agents_faults {
        promised_messages_outlive_every_kill,
        an_agent_hears_of_a_tool_call_that_a_kill_cut_short,
        a_crashing_agent_is_put_in_quarantine_and_comes_back,
        a_full_mailbox_says_so_and_loses_nothing,
        an_emergency_stop_works_on_a_busy_node_and_outlives_it,
        a_full_disk_takes_no_promise_and_stops_no_agent,
        what_is_too_much_ends_where_its_limit_is,
    }
}
