-- The newest approvals of a reader are found without looking at all of that reader's: each place has the number that lists follow.
ALTER TABLE approval_places ADD COLUMN first_number INTEGER NOT NULL DEFAULT 0;

UPDATE approval_places SET first_number = coalesce((
    SELECT entry.first_number FROM approval_entries AS entry
    WHERE entry.tenant_id = approval_places.tenant_id AND entry.kind = 1 AND entry.entry_id = approval_places.entry_id
), 0);

CREATE INDEX approval_places_in_order ON approval_places (tenant_id, who, is_awaited, first_number);
