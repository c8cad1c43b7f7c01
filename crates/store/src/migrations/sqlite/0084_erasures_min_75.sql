-- Accepted erasure requests. `details` is JSON, and `revision` counts the row's changes.
CREATE TABLE IF NOT EXISTS erasure_requests (
    request_id BLOB PRIMARY KEY,
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    requested_at INTEGER NOT NULL,
    stage TEXT NOT NULL,
    revision INTEGER NOT NULL,
    details TEXT NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS erasure_requests_of_stream ON erasure_requests (tenant_id, store_id, requested_at, request_id);
CREATE INDEX IF NOT EXISTS erasure_requests_pending ON erasure_requests (requested_at) WHERE stage <> 'complete';

-- The events that requests name. `record` is the erasure event, and is set when the payload is removed.
CREATE TABLE IF NOT EXISTS erased_events (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    sequence_number INTEGER NOT NULL,
    event_id BLOB NOT NULL,
    erasure_event_id BLOB NOT NULL,
    record TEXT,
    PRIMARY KEY (tenant_id, store_id, sequence_number)
) STRICT;
CREATE INDEX IF NOT EXISTS erased_events_by_id ON erased_events (event_id, tenant_id, store_id);

-- Active legal holds. `details` is JSON.
CREATE TABLE IF NOT EXISTS legal_holds (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    hold_id BLOB NOT NULL,
    details TEXT NOT NULL,
    PRIMARY KEY (tenant_id, store_id, hold_id)
) STRICT;
