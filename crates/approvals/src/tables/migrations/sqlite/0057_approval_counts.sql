-- Approvals are counted by their status without their rows, which have the whole workflow.
CREATE INDEX approval_entries_by_status ON approval_entries (tenant_id, kind, status, first_number);
