-- Repeatable, because a rollback to 612256ba deletes only the record of this migration.

-- Acknowledged transactions that are in no block yet, shared by the processes of one PostgreSQL database. Empty on SQLite.
CREATE TABLE IF NOT EXISTS chain_pending (
    chain_id text NOT NULL,
    -- The sender and the nonce, or the ID of an unsigned transaction.
    slot bytea NOT NULL,
    id bytea NOT NULL,
    price bigint NOT NULL,
    -- Orders the rows: microseconds since 1970 by the database's clock.
    arrival bigint NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (chain_id, slot)
);
CREATE INDEX IF NOT EXISTS chain_pending_by_id ON chain_pending (id);

-- Acknowledged transactions that left the pool without being executed.
CREATE TABLE IF NOT EXISTS chain_dropped (
    chain_id text NOT NULL,
    id bytea NOT NULL,
    reason text NOT NULL,
    message text NOT NULL,
    -- Increases with each write, so that the oldest rows can be deleted.
    batch bigint NOT NULL,
    PRIMARY KEY (chain_id, id)
);
CREATE INDEX IF NOT EXISTS chain_dropped_by_age ON chain_dropped (chain_id, batch);

-- Blocks of an abandoned branch whose transactions still have to reach the sequencer, with the numbers of their events.
CREATE TABLE IF NOT EXISTS chain_abandoned (
    chain_id text NOT NULL,
    first_event bigint NOT NULL,
    last_event bigint NOT NULL,
    height bigint NOT NULL,
    PRIMARY KEY (chain_id, first_event)
);

-- The last block that enough followers have acknowledged.
CREATE TABLE IF NOT EXISTS chain_finality (
    chain_id text NOT NULL PRIMARY KEY,
    height bigint NOT NULL
);
