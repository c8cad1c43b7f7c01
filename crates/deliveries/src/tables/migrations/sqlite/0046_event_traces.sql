-- The trace of the request that brought an event, as a `traceparent` header. Deliveries of the event go on in it.
CREATE TABLE event_traces (
    tenant_id BLOB NOT NULL,
    event_id BLOB NOT NULL,
    traceparent TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    PRIMARY KEY (tenant_id, event_id)
) STRICT, WITHOUT ROWID;

CREATE INDEX event_traces_age ON event_traces (created_at);
