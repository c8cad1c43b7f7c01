-- Who created, changed, tested, reset or deleted what over the API: a row an action, written behind it and never changed.
CREATE TABLE audit_log (
    entry_id  uuid PRIMARY KEY,
    acted_at  timestamptz NOT NULL,
    tenant_id uuid NOT NULL,
    actor     text NOT NULL,
    action    text NOT NULL,
    subject   text NOT NULL
);
CREATE INDEX audit_log_time ON audit_log (acted_at, entry_id);
CREATE INDEX audit_log_tenant ON audit_log (tenant_id, acted_at, entry_id);
