-- Who created, changed, tested, reset or deleted what over the API: a row an action, written behind it and never changed.
CREATE TABLE audit_log (
    entry_id  BLOB PRIMARY KEY CHECK (length(entry_id) = 16),
    acted_at  INTEGER NOT NULL,
    tenant_id BLOB NOT NULL CHECK (length(tenant_id) = 16),
    actor     TEXT NOT NULL,
    action    TEXT NOT NULL,
    subject   TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX audit_log_time ON audit_log (acted_at, entry_id);
CREATE INDEX audit_log_tenant ON audit_log (tenant_id, acted_at, entry_id);
