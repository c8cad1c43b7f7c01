-- The planner takes tenant and store for independent. Among 1,000 tenants it then expects a stream to have a millionth of the
-- rows, finds all indexes that begin with the stream equally good, and may read a whole stream to look one id up. With these
-- settings it plans for the largest stream.
ALTER TABLE ves_events ALTER tenant_id SET (n_distinct = 1), ALTER store_id SET (n_distinct = 1);
CREATE STATISTICS ves_events_stream (dependencies) ON tenant_id, store_id FROM ves_events;

ALTER TABLE ves_commitments ALTER tenant_id SET (n_distinct = 1), ALTER store_id SET (n_distinct = 1);
CREATE STATISTICS ves_commitments_stream (dependencies) ON tenant_id, store_id FROM ves_commitments;

-- An empty table is left alone, since the planner would expect it to stay so.
DO $$ BEGIN
    IF EXISTS (SELECT 1 FROM ves_events) THEN ANALYZE ves_events (tenant_id, store_id); END IF;
    IF EXISTS (SELECT 1 FROM ves_commitments) THEN ANALYZE ves_commitments (tenant_id, store_id); END IF;
END $$;
