-- The last event of a stream that an agent has acknowledged.
CREATE TABLE IF NOT EXISTS agent_cursors (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    agent_id uuid NOT NULL,
    sequence_number bigint NOT NULL CHECK (sequence_number >= 0),
    updated_at timestamptz NOT NULL,
    PRIMARY KEY (tenant_id, store_id, agent_id)
);
