-- The periods between restores, rewinds and promotions. `details` is JSON.
CREATE TABLE IF NOT EXISTS log_epochs (
    number bigint PRIMARY KEY,
    details text NOT NULL
);

-- What a replaced store or a node remembers, until a node has recorded the loss and applied the restrictions.
CREATE TABLE IF NOT EXISTS continuity_entries (
    kind text NOT NULL,
    key text COLLATE "C" NOT NULL,
    version bigint NOT NULL,
    value text NOT NULL,
    PRIMARY KEY (kind, key)
);

-- A restore releases only these holds. One that is merely absent from the replaced store stays.
CREATE TABLE IF NOT EXISTS released_holds (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    hold_id uuid PRIMARY KEY
);
