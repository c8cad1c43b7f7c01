-- The latest change of each thing that a restore must not undo. `version` is its time in microseconds, and `value` is JSON.
CREATE TABLE IF NOT EXISTS lasting_changes (
    kind text NOT NULL,
    tenant_id uuid NOT NULL,
    name text NOT NULL,
    version bigint NOT NULL,
    value text NOT NULL,
    PRIMARY KEY (kind, tenant_id, name)
);
