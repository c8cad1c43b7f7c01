-- The last event of a stream that an agent has acknowledged.
CREATE TABLE IF NOT EXISTS agent_cursors (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    agent_id BLOB NOT NULL,
    sequence_number INTEGER NOT NULL CHECK (sequence_number >= 0),
    updated_at INTEGER NOT NULL,
    PRIMARY KEY (tenant_id, store_id, agent_id)
) STRICT;
