-- The trace of the request that brought an event, as a `traceparent` header. Deliveries of the event go on in it.
CREATE TABLE event_traces (
    tenant_id uuid NOT NULL,
    event_id uuid NOT NULL,
    traceparent text NOT NULL,
    created_at timestamptz NOT NULL,
    PRIMARY KEY (tenant_id, event_id)
);

CREATE INDEX event_traces_age ON event_traces (created_at);
