-- A row for each consumer: its cursor, and the batch that one of its readers has. Names ascend by their bytes, as in SQLite.
CREATE TABLE consumers (
    tenant_id uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    -- The stream's tenant is another one for a consumer of a public stream.
    stream_tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    event_type text,
    entity_type text,
    entity_id text,
    acknowledged bigint NOT NULL,
    created_at timestamptz NOT NULL,
    moved_at timestamptz NOT NULL,
    deliveries bigint NOT NULL DEFAULT 0,
    -- The batch under way: all four are null if there is none.
    lease_token uuid,
    lease_secs bigint,
    lease_until timestamptz,
    batch_end bigint,
    PRIMARY KEY (tenant_id, name)
) WITH (fillfactor = 50);
