-- The senders of inbound events. A rollback leaves the table in place.
CREATE TABLE IF NOT EXISTS inbound_sources (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    name TEXT NOT NULL,
    format TEXT NOT NULL,
    sealed_key BLOB NOT NULL,
    PRIMARY KEY (tenant_id, name)
) STRICT, WITHOUT ROWID;
