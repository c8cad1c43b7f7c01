//! Limits on ingest and reads. Each is named with its unit and documents the response when it is exceeded.
//! They are configuration settings with defaults, so operators can inspect and change them.

use serde::{Deserialize, Serialize};

/// Per-request, per-batch and per-process limits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Maximum events per ingest request; exceeding it returns 413 `BATCH_TOO_LARGE`.
    pub batch_events_max: usize,
    /// Maximum size of an event's payload as sent, in bytes; a larger event is rejected as `payload_too_large`.
    pub event_payload_bytes_max: usize,
    /// Maximum request body size in bytes; exceeding it returns 413 `PAYLOAD_TOO_LARGE`.
    pub body_bytes_max: usize,
    /// Maximum total bytes of request bodies and unread responses in this process, shared between tenants; a tenant that exceeds its
    /// share gets 503 with `Retry-After`. Large responses are counted before they are built. Never less than twice the maximum body
    /// size.
    pub bytes_in_flight_max: usize,
    /// Maximum verified events awaiting commit in this process, shared between tenants; exceeding it returns 503 with `Retry-After`.
    pub pending_events_max: usize,
    /// Maximum events per group commit; further events wait for the next one, and a larger batch spans several. While several tenants
    /// are appending, groups are limited to 256 so that one tenant's batch does not delay the others for long.
    pub group_events_max: usize,
    /// Request timeout in seconds; exceeding it returns 504 `TIMEOUT`.
    pub request_secs_max: u64,
    /// Maximum events per page; a larger `limit` is reduced to this.
    pub page_events_max: usize,
    /// Maximum payload bytes per page; a page ends early rather than exceed it.
    pub page_bytes_max: usize,
    /// Maximum events per commitment; a larger range returns 400.
    pub commitment_events_max: u64,
    /// Maximum open `text/event-stream` connections, shared between tenants; exceeding it returns 503 with `Retry-After`.
    pub stream_connections_max: usize,
    /// Seconds that a client may stop reading before its connection is closed; also the time allowed for each 256 KiB of a response.
    pub slow_reader_secs_max: u64,
    /// Maximum connections served at once, shared between client addresses; requests on further connections wait, except health
    /// checks and operator requests.
    pub connections_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_events_max: 1_000,
            event_payload_bytes_max: 1 << 20,
            body_bytes_max: 10 << 20,
            bytes_in_flight_max: 256 << 20,
            pending_events_max: 32_768,
            group_events_max: 1_024,
            request_secs_max: 30,
            page_events_max: 1_000,
            page_bytes_max: 16 << 20,
            commitment_events_max: 1 << 20,
            stream_connections_max: 256,
            slow_reader_secs_max: 30,
            connections_max: 4_096,
        }
    }
}
