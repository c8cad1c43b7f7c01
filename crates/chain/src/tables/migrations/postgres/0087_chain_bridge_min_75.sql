-- What the bridges of one PostgreSQL database share. Empty on SQLite.

-- Fees in hundredths of a credit, by UTC day and by the bridge file that counted them.
CREATE TABLE IF NOT EXISTS chain_bridge_spending (
    chain_id text NOT NULL,
    day bigint NOT NULL,
    file_id bigint NOT NULL,
    units bigint NOT NULL,
    PRIMARY KEY (chain_id, day, file_id)
);

-- Executed writes, which have a transaction ID, and dead letters, which do not.
CREATE TABLE IF NOT EXISTS chain_bridge_writes (
    chain_id text NOT NULL,
    height bigint NOT NULL,
    kind bigint NOT NULL,
    number bigint NOT NULL,
    -- Identifies the branch. Null if the node no longer had the block.
    block_hash bytea,
    transaction_id text,
    -- The outbox row as JSON, if it has ever been a dead letter.
    letter text,
    is_retried boolean NOT NULL,
    -- Microseconds since 1970.
    recorded_at bigint NOT NULL,
    PRIMARY KEY (chain_id, height, kind, number)
);
CREATE INDEX IF NOT EXISTS chain_bridge_letters ON chain_bridge_writes (chain_id, is_retried, height, kind, number)
    WHERE transaction_id IS NULL;
CREATE INDEX IF NOT EXISTS chain_bridge_anchors ON chain_bridge_writes (chain_id, height) WHERE kind = 5;
