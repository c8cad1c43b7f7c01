-- The periods between restores, rewinds and promotions. `details` is JSON.
CREATE TABLE IF NOT EXISTS log_epochs (
    number INTEGER PRIMARY KEY,
    details TEXT NOT NULL
) STRICT;

-- What a replaced store or a node remembers, until a node has recorded the loss and applied the restrictions.
CREATE TABLE IF NOT EXISTS continuity_entries (
    kind TEXT NOT NULL,
    key TEXT NOT NULL,
    version INTEGER NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (kind, key)
) STRICT;

-- A restore releases only these holds. One that is merely absent from the replaced store stays.
CREATE TABLE IF NOT EXISTS released_holds (
    tenant_id BLOB NOT NULL,
    store_id BLOB NOT NULL,
    hold_id BLOB PRIMARY KEY
) STRICT;
