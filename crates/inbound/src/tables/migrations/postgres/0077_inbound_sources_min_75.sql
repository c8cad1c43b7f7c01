-- The senders of inbound events. A rollback leaves the table in place.
CREATE TABLE IF NOT EXISTS inbound_sources (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    name text COLLATE "C" NOT NULL,
    format text NOT NULL,
    sealed_key bytea NOT NULL,
    PRIMARY KEY (tenant_id, name)
);
