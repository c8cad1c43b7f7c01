-- One row per origin. `state` is JSON and is replaced only together with `version`. `head` is the last signed tree, as JSON.
CREATE TABLE IF NOT EXISTS checkpoint_logs (
    log_id BLOB PRIMARY KEY,
    version INTEGER NOT NULL,
    state TEXT NOT NULL,
    head TEXT,
    -- The latest checkpoint with a quorum of cosignatures, and each witness's last result as JSON.
    witnessed TEXT,
    witnessed_size INTEGER NOT NULL DEFAULT 0,
    witnesses TEXT NOT NULL DEFAULT '{}'
) STRICT;

-- A log's signing keys, encrypted under the secrets key.
CREATE TABLE IF NOT EXISTS checkpoint_keys (
    log_id BLOB NOT NULL,
    public_key BLOB NOT NULL,
    sealed_key BLOB NOT NULL,
    generation INTEGER NOT NULL,
    is_retired INTEGER NOT NULL,
    PRIMARY KEY (log_id, public_key)
) STRICT;

-- `hashes` are the tree hashes that the entry completes. An entry that was recovered from a monitor may lack its statement.
CREATE TABLE IF NOT EXISTS checkpoint_entries (
    log_id BLOB NOT NULL,
    entry_index INTEGER NOT NULL,
    entry BLOB NOT NULL,
    hashes BLOB NOT NULL,
    statement TEXT,
    batch_id BLOB,
    PRIMARY KEY (log_id, entry_index)
) STRICT;
CREATE INDEX IF NOT EXISTS checkpoint_entries_commitment ON checkpoint_entries (batch_id, log_id, entry_index);

-- The log has a stream's chain up to the position `logged`. After a restore, the database agrees with it only up to `agreed`.
CREATE TABLE IF NOT EXISTS checkpoint_cursors (
    log_id BLOB NOT NULL,
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    agreed INTEGER NOT NULL,
    logged INTEGER NOT NULL,
    PRIMARY KEY (log_id, tenant_id, store_id)
) STRICT;
CREATE INDEX IF NOT EXISTS checkpoint_cursors_rewound ON checkpoint_cursors (log_id) WHERE logged > agreed;
