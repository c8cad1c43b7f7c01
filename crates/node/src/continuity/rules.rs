//! How a restore treats each table. The event log's rules are here, and each subsystem declares its own.

use bowline_store::continuity::RestoreRule;

const EVENT_LOG_RULES: &[RestoreRule] = &[
    RestoreRule::Carried(
        &["agent_keys", "api_keys", "agent_policies", "sequencer_keys", "key_rotations", "lasting_changes"],
        super::keys::TABLES,
    ),
    RestoreRule::Emptied(&["page_sessions", "continuity_entries"]),
    // The history itself. The restore record says what was lost.
    RestoreRule::Rewound(&[
        "streams",
        "sequence_counters",
        "ves_events",
        "ves_commitments",
        "ml_dsa_signatures",
        "dead_letter_events",
        "audit_log",
        "log_epochs",
        "archive_streams",
        "archive_segments",
        "archive_keys",
    ]),
    // Indexes of the history, and positions in it.
    RestoreRule::Rewound(&[
        "ves_leaves",
        "ves_tiles",
        "ves_id_entries",
        "ves_id_levels",
        "archive_event_ids",
        "follower_cursors",
        "agent_cursors",
    ]),
    // They are compared with their chains again.
    RestoreRule::Rewound(&[
        "anchor_targets",
        "anchor_sends",
        "anchor_transactions",
        "anchors",
        "anchor_blocks",
        "sources",
        "source_blocks",
        "source_rescans",
        "source_times",
    ]),
    // A bundle is usable only with its agent key, and a schema describes data without granting anything.
    RestoreRule::Rewound(&["agent_key_bundles", "event_schemas"]),
    // The nodes' coordination.
    RestoreRule::Rewound(&[
        "schema_migrations",
        "change_epochs",
        "leases",
        "rate_budgets",
        "shared_records",
        "used_features",
    ]),
];

/// The rules of the event log and of all subsystems.
pub fn restore_rules() -> impl Iterator<Item = RestoreRule> {
    let of_subsystems = crate::default_subsystems().iter().flat_map(|subsystem| subsystem.restore_rules());
    EVENT_LOG_RULES.iter().chain(of_subsystems).copied().collect::<Vec<_>>().into_iter()
}
