-- Only the embedded store changes: a server logs an index's entry, where SQLite logs its whole page.
COMMENT ON COLUMN ves_events.event_id IS 'Unique within a stream';
