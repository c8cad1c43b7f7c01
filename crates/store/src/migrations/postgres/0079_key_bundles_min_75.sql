-- Keys other than Ed25519: the ML-DSA half of a hybrid key in agent_keys (type 1), or an encryption key (type 2).
CREATE TABLE IF NOT EXISTS agent_key_bundles (
    tenant_id uuid NOT NULL,
    agent_id uuid NOT NULL,
    key_type bigint NOT NULL,
    key_id bigint NOT NULL,
    public_key bytea NOT NULL,
    PRIMARY KEY (tenant_id, agent_id, key_type, key_id)
);

-- The ML-DSA half of each hybrid event's signature. A row is committed before its event.
CREATE TABLE IF NOT EXISTS ml_dsa_signatures (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    event_signing_hash bytea NOT NULL,
    signature bytea NOT NULL,
    PRIMARY KEY (tenant_id, store_id, event_signing_hash)
);
