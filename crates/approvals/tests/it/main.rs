//! Integration tests for approvals on both engines. They run the service on a real event log, with the same
//! projector as a node.

// Clippy excuses unwraps in test functions only, and these tests are async functions that a macro calls.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod costs;
mod decisions;
mod definitions;
mod import;
mod limits;
mod messages;
mod model;
mod outcomes;
mod passkeys;
mod people;
mod proofs;
mod rig;
mod standing;
mod time;

bowline_conformance::conformance! {
    bowline_store::DatabaseSchema::with(&[bowline_approvals::tables::MIGRATIONS, bowline_deliveries::tables::MIGRATIONS]);
    decisions {
        purchase_needs_a_quorum_excluding_the_requester,
        only_one_concurrent_vote_completes_the_approval,
        delegate_vote_uses_up_the_votes_of_both_delegate_and_absent_person,
        changing_a_document_voids_earlier_votes,
        resubmitted_request_keeps_its_workflow_version,
        revoked_role_stops_applying_to_existing_sessions,
        vote_can_be_withdrawn_until_quorum_is_reached,
        assigned_role_can_view_but_not_decide,
        inbox_reflects_a_submission_immediately,
        contended_actions_succeed_or_report_busy,
    }
    standing {
        service_matches_a_model_of_a_changing_organization,
        permissions_are_rechecked_at_write_time,
        a_deadline_does_not_approve_for_a_deactivated_requester,
        a_request_follows_its_requester_to_another_department,
        a_request_without_a_submission_step_reaches_its_approvers,
    }
    limits {
        request_at_its_history_size_limit_accepts_decisions_and_its_proof_verifies,
        delegations_to_one_person_are_limited,
        people_per_organization_are_limited,
    }
    messages {
        people_are_notified_once_of_pending_approvals,
        messages_follow_the_recipients_current_preferences,
        imported_address_enables_mail_unless_sender_was_removed,
        whoever_must_act_next_is_notified,
        security_notice_does_not_delay_the_next_message,
        damaged_rows_do_not_stop_notifications,
        failing_digests_do_not_starve_other_organizations,
    }
    import {
        only_a_valid_file_changes_people,
        departed_employee_is_matched_by_email_address,
        invitation_is_mailed_once_without_exposing_its_token,
    }
    passkeys {
        passkey_reset_takes_effect_after_a_day_and_is_reported_in_proofs,
        a_workflow_requires_a_passkey_for_the_current_content,
        key_cannot_be_registered_for_two_people,
        a_passkey_that_changed_owners_votes_once,
    }
    people {
        concurrent_changes_preserve_invariants_and_audit_trail,
        logins_are_compared_in_normal_form,
        invitation_can_be_accepted_only_once,
        wallet_challenge_can_be_used_only_once,
    }
    time {
        deadlines_apply_once_across_concurrent_processes,
        clock_jumps_neither_skip_nor_repeat_deadlines,
        overdue_backlog_does_not_delay_other_organizations,
        a_rebuild_gives_the_same_rows,
        corrupt_row_does_not_block_lists_deadlines_or_projection,
    }
    outcomes {
        expiry_outcome_is_not_repeated_by_a_rebuild,
    }
    costs {
        inbox_reads_one_page_among_100000_open_approvals,
    }
    proofs {
        self_signed_events_are_accepted_only_once,
        signature_is_rejected_after_state_is_reentered,
        proof_verification_detects_changes_and_omissions,
        proof_omits_anchors_removed_by_a_reorg,
    }
}

/// Tests whose subject does not depend on the engine. The tests above run their SQL on PostgreSQL.
mod sqlite_only {
    bowline_conformance::conformance! {
        bowline_store::DatabaseSchema::with(&[bowline_approvals::tables::MIGRATIONS, bowline_deliveries::tables::MIGRATIONS]);
        Sqlite:
        messages {
            truncated_message_includes_a_notice,
        }
        people {
            wallet_signature_is_bound_to_one_decision,
            wallet_only_transition_rejects_other_methods,
        }
    }
}
