//! The keys of the original sidecar's settings file, to find misspelt ones.
//!
//! Some of these keys have no effect here, as the sidecar's runbook says. This file refuses to judge values.

use serde_json::Value;

const RPC_KEYS: &[&str] =
    &["enable_server", "ip_address", "port", "qps_limit", "max_body_bytes", "cors_origin"];
const HTTP_KEYS: &[&str] = &[
    "enable_server",
    "ip_address",
    "port",
    "max_concurrent_requests",
    "max_requests_per_second",
    "request_timeout_in_seconds",
];

/// The keys of each table in the original's file, by the table's name.
const KEYS: [(&str, &[&str]); 14] = [
    (
        "",
        &[
            "max_thread_count",
            "max_blocking_thread_count",
            "network_name",
            "rpc_server",
            "sse_server",
            "storage",
            "rest_api_server",
            "admin_api_server",
        ],
    ),
    ("rpc_server", &["main_server", "speculative_exec_server", "node_client"]),
    ("main_server", RPC_KEYS),
    ("speculative_exec_server", RPC_KEYS),
    (
        "node_client",
        &[
            "ip_address",
            "port",
            "max_message_size_bytes",
            "request_limit",
            "request_buffer_size",
            "message_timeout_secs",
            "client_access_timeout_secs",
            "keepalive_timeout_ms",
            "exponential_backoff",
        ],
    ),
    ("exponential_backoff", &["initial_delay_ms", "max_delay_ms", "coefficient", "max_attempts"]),
    (
        "sse_server",
        &[
            "enable_server",
            "emulate_legacy_sse_apis",
            "inbound_channel_size",
            "outbound_channel_size",
            "disable_event_persistence",
            "connections",
            "event_stream_server",
        ],
    ),
    (
        "connections",
        &[
            "ip_address",
            "sse_port",
            "rest_port",
            "max_attempts",
            "delay_between_retries_in_seconds",
            "allow_partial_connection",
            "enable_logging",
            "connection_timeout_in_seconds",
            "no_message_timeout_in_seconds",
            "sleep_between_keep_alive_checks_in_seconds",
        ],
    ),
    ("event_stream_server", &["port", "max_concurrent_subscribers", "event_stream_buffer_length"]),
    ("storage", &["storage_folder", "sqlite_config", "postgresql_config"]),
    ("sqlite_config", &["enabled", "file_name", "max_connections_in_pool", "wal_autocheckpointing_interval"]),
    (
        "postgresql_config",
        &[
            "enabled",
            "host",
            "port",
            "database_name",
            "database_username",
            "database_password",
            "max_connections_in_pool",
        ],
    ),
    ("rest_api_server", HTTP_KEYS),
    ("admin_api_server", HTTP_KEYS),
];

/// The places of keys that the original does not have, each once.
pub(super) fn unknown_keys(tables: &Value) -> Vec<String> {
    let mut found = Vec::new();
    add_unknown(tables, ("", ""), &mut found);
    found
}

/// Adds the unknown keys of one table. A list has a table in each item.
fn add_unknown(value: &Value, (table, place): (&str, &str), found: &mut Vec<String>) {
    match value {
        Value::Array(items) => {
            for item in items {
                add_unknown(item, (table, place), found);
            }
        }
        Value::Object(members) => {
            let known =
                KEYS.iter().find(|(name, _)| *name == table).map(|(_, keys)| *keys).unwrap_or_default();
            for (key, value) in members {
                let place = if place.is_empty() { key.clone() } else { format!("{place}.{key}") };
                if known.contains(&key.as_str()) {
                    add_unknown(value, (key, &place), found);
                } else if !found.contains(&place) {
                    found.push(place);
                }
            }
        }
        _ => {}
    }
}
