//! The tests of compatibility with earlier releases.
//!
//! Those that open the recordings in `fixtures/` need anvil, so they are in `external`.

on_both! {
    compatibility {
        an_api_key_is_rotated_repeatedly,
        reads_honour_redundant_tenant_and_store_parameters,
        a_trigger_beyond_current_limits_fires_and_a_damaged_one_is_reported,
    }
}

tests! { Sqlite:
    compatibility {
        a_long_stream_list_is_complete,
        inclusion_proof_without_event_is_valid,
        scripts_delete_without_a_prompt,
        bench_subcommand_forwards_its_arguments_to_the_bowline_bench_binary,
        verifiers_request_upgrade_for_newer_formats,
        delivery_preserves_payload_field_named_signed_event,
        common_schema_regex_patterns_validate_long_unicode_strings,
        the_version_includes_the_commit,
    }
}

mod external {
    on_both! {
        released_data {
            every_release_opens_with_its_recorded_contents,
            every_release_resumes_its_work,
            released_events_survive_rotation_archival_and_erasure,
        }
        released_cluster {
            a_released_cluster_resumes_its_work,
            the_backup_of_a_released_cluster_restores,
        }
    }
}
