-- Only the embedded store changes: here the leaves are in the index of the primary key.
COMMENT ON COLUMN ves_events.leaf IS 'The Merkle leaf of the event';
