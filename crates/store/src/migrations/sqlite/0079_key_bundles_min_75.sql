-- Keys other than Ed25519: the ML-DSA half of a hybrid key in agent_keys (type 1), or an encryption key (type 2).
CREATE TABLE IF NOT EXISTS agent_key_bundles (
    tenant_id BLOB NOT NULL,
    agent_id BLOB NOT NULL,
    key_type INTEGER NOT NULL,
    key_id INTEGER NOT NULL,
    public_key BLOB NOT NULL,
    PRIMARY KEY (tenant_id, agent_id, key_type, key_id)
) STRICT;

-- The ML-DSA half of each hybrid event's signature. A row is committed before its event.
CREATE TABLE IF NOT EXISTS ml_dsa_signatures (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    event_signing_hash BLOB NOT NULL,
    signature BLOB NOT NULL,
    PRIMARY KEY (tenant_id, store_id, event_signing_hash)
) STRICT;
