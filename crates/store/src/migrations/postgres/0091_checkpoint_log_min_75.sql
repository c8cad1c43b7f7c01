-- One row per origin. `state` is JSON and is replaced only together with `version`. `head` is the last signed tree, as JSON.
CREATE TABLE IF NOT EXISTS checkpoint_logs (
    log_id uuid PRIMARY KEY,
    version bigint NOT NULL,
    state text NOT NULL,
    head text,
    -- The latest checkpoint with a quorum of cosignatures, and each witness's last result as JSON.
    witnessed text,
    witnessed_size bigint NOT NULL DEFAULT 0,
    witnesses text NOT NULL DEFAULT '{}'
);

-- A log's signing keys, encrypted under the secrets key.
CREATE TABLE IF NOT EXISTS checkpoint_keys (
    log_id uuid NOT NULL,
    public_key bytea NOT NULL,
    sealed_key bytea NOT NULL,
    generation bigint NOT NULL,
    is_retired boolean NOT NULL,
    PRIMARY KEY (log_id, public_key)
);

-- `hashes` are the tree hashes that the entry completes. An entry that was recovered from a monitor may lack its statement.
CREATE TABLE IF NOT EXISTS checkpoint_entries (
    log_id uuid NOT NULL,
    entry_index bigint NOT NULL,
    entry bytea NOT NULL,
    hashes bytea NOT NULL,
    statement text,
    batch_id uuid,
    PRIMARY KEY (log_id, entry_index)
);
CREATE INDEX IF NOT EXISTS checkpoint_entries_commitment ON checkpoint_entries (batch_id, log_id, entry_index);

-- The log has a stream's chain up to the position `logged`. After a restore, the database agrees with it only up to `agreed`.
CREATE TABLE IF NOT EXISTS checkpoint_cursors (
    log_id uuid NOT NULL,
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    agreed bigint NOT NULL,
    logged bigint NOT NULL,
    PRIMARY KEY (log_id, tenant_id, store_id)
);
CREATE INDEX IF NOT EXISTS checkpoint_cursors_rewound ON checkpoint_cursors (log_id) WHERE logged > agreed;
