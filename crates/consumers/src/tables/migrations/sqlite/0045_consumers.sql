-- A row for each consumer: its cursor, and the batch that one of its readers has.
CREATE TABLE consumers (
    tenant_id BLOB NOT NULL,
    name TEXT NOT NULL,
    -- The stream's tenant is another one for a consumer of a public stream.
    stream_tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    event_type TEXT,
    entity_type TEXT,
    entity_id TEXT,
    acknowledged INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    moved_at INTEGER NOT NULL,
    deliveries INTEGER NOT NULL DEFAULT 0,
    -- The batch under way: all four are null if there is none.
    lease_token BLOB,
    lease_secs INTEGER,
    lease_until INTEGER,
    batch_end INTEGER,
    PRIMARY KEY (tenant_id, name)
) STRICT, WITHOUT ROWID;
