-- Accepted erasure requests. `details` is JSON, and `revision` counts the row's changes.
CREATE TABLE IF NOT EXISTS erasure_requests (
    request_id uuid PRIMARY KEY,
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    requested_at timestamptz NOT NULL,
    stage text NOT NULL,
    revision bigint NOT NULL,
    details text NOT NULL
);
CREATE INDEX IF NOT EXISTS erasure_requests_of_stream ON erasure_requests (tenant_id, store_id, requested_at, request_id);
CREATE INDEX IF NOT EXISTS erasure_requests_pending ON erasure_requests (requested_at) WHERE stage <> 'complete';

-- The events that requests name. `record` is the erasure event, and is set when the payload is removed.
CREATE TABLE IF NOT EXISTS erased_events (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    sequence_number bigint NOT NULL,
    event_id uuid NOT NULL,
    erasure_event_id uuid NOT NULL,
    record text,
    PRIMARY KEY (tenant_id, store_id, sequence_number)
);
CREATE INDEX IF NOT EXISTS erased_events_by_id ON erased_events (event_id, tenant_id, store_id);

-- Active legal holds. `details` is JSON.
CREATE TABLE IF NOT EXISTS legal_holds (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    hold_id uuid NOT NULL,
    details text NOT NULL,
    PRIMARY KEY (tenant_id, store_id, hold_id)
);
