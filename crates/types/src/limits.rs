//! The limits of ingest and reading, each named with its unit, and the answer when one is hit. They are configuration
//! with these defaults, so an operator can see and change them.

use serde::{Deserialize, Serialize};

/// Limits of one request, one batch and one process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Limits {
    /// Events in one ingest request; more answers 413 `BATCH_TOO_LARGE`.
    pub batch_events_max: usize,
    /// Bytes of one event's payload as sent; more rejects that event as `payload_too_large`.
    pub event_payload_bytes_max: usize,
    /// Bytes of one request body; more answers 413 `PAYLOAD_TOO_LARGE`.
    pub body_bytes_max: usize,
    /// Bytes of all request bodies and unread answers in this process, shared between tenants; a tenant with more than
    /// its share gets 503 with `Retry-After`. Large answers count before they are made. Never less than two of the largest bodies.
    pub bytes_under_way_max: usize,
    /// Verified events that wait for their commit in this process, shared between tenants; more answers 503 with
    /// `Retry-After`.
    pub pending_events_max: usize,
    /// Events of one group commit; more wait for the next one, and a larger batch takes several. While several tenants
    /// append, a group has 256 at most, so that no tenant's event waits long for another's batch.
    pub group_events_max: usize,
    /// Seconds one request may take; more answers 504 `TIMEOUT`.
    pub request_secs_max: u64,
    /// Events on one page of a read; a larger `limit` is lowered to this.
    pub page_events_max: usize,
    /// Bytes of payload on one page of a read; a page ends early rather than exceed it.
    pub page_bytes_max: usize,
    /// Events under one commitment; a wider range answers 400.
    pub commitment_events_max: u64,
    /// Open `text/event-stream` connections, shared between tenants; one more answers 503 with `Retry-After`.
    pub stream_connections_max: usize,
    /// Seconds that a client may refuse bytes before its connection is closed, and as many that it may take for each 256 KiB of an
    /// answer.
    pub slow_reader_secs_max: u64,
    /// Connections that are served, shared between addresses; requests of further ones wait, but for health and
    /// operators.
    pub connections_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_events_max: 1_000,
            event_payload_bytes_max: 1 << 20,
            body_bytes_max: 10 << 20,
            bytes_under_way_max: 256 << 20,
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
