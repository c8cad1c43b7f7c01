-- The job IDs of events that were sequenced up to this second do not depend on their store. A new database has no such events.
INSERT INTO shared_records SELECT 'triggers/unscoped_until', CAST(unixepoch() AS TEXT) WHERE EXISTS (SELECT 1 FROM sequence_counters)
ON CONFLICT DO NOTHING;
