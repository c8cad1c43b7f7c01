-- Approvals that are due are read page by page, each behind the last one of the page before, without their rows.
DROP INDEX approval_entries_due;

CREATE INDEX approval_entries_due ON approval_entries (due_at, tenant_id, entry_id, status) WHERE due_at IS NOT NULL;
