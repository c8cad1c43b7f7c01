-- The events that an agent may append, as a JSON document.
CREATE TABLE IF NOT EXISTS agent_policies (
    tenant_id BLOB NOT NULL,
    agent_id BLOB NOT NULL,
    policy TEXT NOT NULL,
    PRIMARY KEY (tenant_id, agent_id)
) STRICT;
