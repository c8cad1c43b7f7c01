//! Registers the agent tests. `agents_page.rs` tests the agent runbook and the installed files.
//!
//! Tests that need no separate process are in `crates/agents/tests/it`.

on_both! {
    agents_life {
        user_deploys_invokes_inspects_and_proves_agent,
    }
    agents_tools {
        tool_secrets_authenticate_but_are_never_exposed,
    }
    backups {
        backup_includes_agent_state_and_mailboxes,
    }

    ; Sqlite:
    agents_tools {
        update_changes_only_specified_manifest_fields,
    }
}

tests! { Sqlite:
    agents_life {
        agents_bid_for_work_and_use_tools,
        upgrades_lose_no_messages_and_bad_canary_rolls_back,
        organizations_do_not_see_each_others_agents,
        only_modules_signed_by_deployer_run,
        caxton_runbook_metrics_exist_and_update,
        message_stream_prints_one_agents_messages_live,
    }
    agents_tools {
        tool_responses_may_be_large_and_calls_queue,
        a_module_has_its_own_size_limit,
        a_shutdown_waits_for_tool_calls_in_flight,
    }
    agents_faults {
        every_acknowledged_durable_message_is_handled_or_becomes_a_dead_letter,
        forwarded_messages_are_queued_beyond_the_mailbox_limit_without_loss,
        a_repeated_invocation_has_one_effect,
        poison_messages_are_isolated_and_traced,
        canary_version_shares_agent_state,
        undeliverable_messages_can_be_replayed,
        durable_messages_survive_repeated_kills,
        agent_is_notified_of_interrupted_tool_call,
        crashing_agent_is_quarantined_until_restarted,
        full_mailbox_rejects_without_losing_messages,
        emergency_stop_works_under_load_and_survives_restart,
        full_disk_rejects_durable_messages_but_agents_run,
        size_memory_and_chain_limits_are_enforced,
    }
}
