-- What the bridges of one PostgreSQL database share. Empty on SQLite.

-- Fees in hundredths of a credit, by UTC day and by the bridge file that counted them.
CREATE TABLE IF NOT EXISTS chain_bridge_spending (
    chain_id TEXT NOT NULL,
    day INTEGER NOT NULL,
    file_id INTEGER NOT NULL,
    units INTEGER NOT NULL,
    PRIMARY KEY (chain_id, day, file_id)
) STRICT;

-- Executed writes, which have a transaction ID, and dead letters, which do not.
CREATE TABLE IF NOT EXISTS chain_bridge_writes (
    chain_id TEXT NOT NULL,
    height INTEGER NOT NULL,
    kind INTEGER NOT NULL,
    number INTEGER NOT NULL,
    -- Identifies the branch. Null if the node no longer had the block.
    block_hash BLOB,
    transaction_id TEXT,
    -- The outbox row as JSON, if it has ever been a dead letter.
    letter TEXT,
    is_retried INTEGER NOT NULL,
    -- Microseconds since 1970.
    recorded_at INTEGER NOT NULL,
    PRIMARY KEY (chain_id, height, kind, number)
) STRICT;
CREATE INDEX IF NOT EXISTS chain_bridge_letters ON chain_bridge_writes (chain_id, is_retried, height, kind, number)
    WHERE transaction_id IS NULL;
CREATE INDEX IF NOT EXISTS chain_bridge_anchors ON chain_bridge_writes (chain_id, height) WHERE kind = 5;
