-- Approvals and workflows as their events made them: a projection of the line. `body` is JSON.
CREATE TABLE approval_entries (
    tenant_id uuid NOT NULL,
    kind bigint NOT NULL,
    entry_id uuid NOT NULL,
    first_number bigint NOT NULL,
    status text NOT NULL,
    workflow_id uuid NOT NULL,
    requester_id uuid NOT NULL,
    due_at timestamptz,
    body text NOT NULL,
    PRIMARY KEY (tenant_id, kind, entry_id)
);

CREATE UNIQUE INDEX approval_entries_in_order ON approval_entries (tenant_id, kind, first_number);

CREATE INDEX approval_entries_due ON approval_entries (due_at) WHERE due_at IS NOT NULL;

-- Who may read an approval, and who is waited for: `user:ID` or `role:NAME`.
CREATE TABLE approval_places (
    tenant_id uuid NOT NULL,
    who text COLLATE "C" NOT NULL,
    is_awaited boolean NOT NULL,
    entry_id uuid NOT NULL,
    PRIMARY KEY (tenant_id, who, is_awaited, entry_id)
);

CREATE INDEX approval_places_by_entry ON approval_places (tenant_id, entry_id);
