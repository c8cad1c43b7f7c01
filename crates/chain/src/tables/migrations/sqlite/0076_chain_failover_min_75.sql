-- Repeatable, because a rollback to 612256ba deletes only the record of this migration.

-- Acknowledged transactions that are in no block yet, shared by the processes of one PostgreSQL database. Empty on SQLite.
CREATE TABLE IF NOT EXISTS chain_pending (
    chain_id TEXT NOT NULL,
    -- The sender and the nonce, or the ID of an unsigned transaction.
    slot BLOB NOT NULL,
    id BLOB NOT NULL,
    price INTEGER NOT NULL,
    -- Orders the rows: microseconds since 1970 by the database's clock.
    arrival INTEGER NOT NULL,
    body BLOB NOT NULL,
    PRIMARY KEY (chain_id, slot)
) STRICT;
CREATE INDEX IF NOT EXISTS chain_pending_by_id ON chain_pending (id);

-- Acknowledged transactions that left the pool without being executed.
CREATE TABLE IF NOT EXISTS chain_dropped (
    chain_id TEXT NOT NULL,
    id BLOB NOT NULL,
    reason TEXT NOT NULL,
    message TEXT NOT NULL,
    -- Increases with each write, so that the oldest rows can be deleted.
    batch INTEGER NOT NULL,
    PRIMARY KEY (chain_id, id)
) STRICT;
CREATE INDEX IF NOT EXISTS chain_dropped_by_age ON chain_dropped (chain_id, batch);

-- Blocks of an abandoned branch whose transactions still have to reach the sequencer, with the numbers of their events.
CREATE TABLE IF NOT EXISTS chain_abandoned (
    chain_id TEXT NOT NULL,
    first_event INTEGER NOT NULL,
    last_event INTEGER NOT NULL,
    height INTEGER NOT NULL,
    PRIMARY KEY (chain_id, first_event)
) STRICT;

-- The last block that enough followers have acknowledged.
CREATE TABLE IF NOT EXISTS chain_finality (
    chain_id TEXT NOT NULL PRIMARY KEY,
    height INTEGER NOT NULL
) STRICT;
