-- Approvals and workflows as their events made them: a projection of the line. `body` is JSON.
CREATE TABLE approval_entries (
    tenant_id BLOB NOT NULL,
    kind INTEGER NOT NULL,
    entry_id BLOB NOT NULL,
    first_number INTEGER NOT NULL,
    status TEXT NOT NULL,
    workflow_id BLOB NOT NULL,
    requester_id BLOB NOT NULL,
    due_at INTEGER,
    body TEXT NOT NULL,
    PRIMARY KEY (tenant_id, kind, entry_id)
) STRICT;

CREATE UNIQUE INDEX approval_entries_in_order ON approval_entries (tenant_id, kind, first_number);

CREATE INDEX approval_entries_due ON approval_entries (due_at) WHERE due_at IS NOT NULL;

-- Who may read an approval, and who is waited for: `user:ID` or `role:NAME`.
CREATE TABLE approval_places (
    tenant_id BLOB NOT NULL,
    who TEXT NOT NULL,
    is_awaited INTEGER NOT NULL,
    entry_id BLOB NOT NULL,
    PRIMARY KEY (tenant_id, who, is_awaited, entry_id)
) STRICT, WITHOUT ROWID;

CREATE INDEX approval_places_by_entry ON approval_places (tenant_id, entry_id);
