-- The events that an agent may append, as a JSON document.
CREATE TABLE IF NOT EXISTS agent_policies (
    tenant_id uuid NOT NULL,
    agent_id uuid NOT NULL,
    policy text NOT NULL,
    PRIMARY KEY (tenant_id, agent_id)
);
