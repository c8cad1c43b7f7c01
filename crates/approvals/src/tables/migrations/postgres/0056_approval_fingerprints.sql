-- An approval that has ended is found by the hash of its decision. No SQL computes it, so the rows are made again from the line.
ALTER TABLE approval_entries ADD COLUMN fingerprint bytea;

CREATE INDEX approval_entries_by_fingerprint ON approval_entries (tenant_id, fingerprint) WHERE fingerprint IS NOT NULL;

DELETE FROM approval_places;

DELETE FROM approval_entries;

DELETE FROM follower_cursors WHERE follower = 'approvals';
