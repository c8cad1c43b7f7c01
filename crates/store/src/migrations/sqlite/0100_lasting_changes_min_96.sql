-- The latest change of each thing that a restore must not undo. `version` is its time in microseconds, and `value` is JSON.
CREATE TABLE IF NOT EXISTS lasting_changes (
    kind TEXT NOT NULL,
    tenant_id BLOB NOT NULL,
    name TEXT NOT NULL,
    version INTEGER NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (kind, tenant_id, name)
) STRICT, WITHOUT ROWID;
