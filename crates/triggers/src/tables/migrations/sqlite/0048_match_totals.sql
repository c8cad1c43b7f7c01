-- How many triggers matched events of a stream, and how many jobs came of that, since this table is there. Marks of events are
-- deleted after some days, and counters must not go back.
CREATE TABLE match_totals (
    tenant_id        BLOB NOT NULL,
    store_id         BLOB NOT NULL,
    triggers_matched INTEGER NOT NULL,
    actions_enqueued INTEGER NOT NULL,
    PRIMARY KEY (tenant_id, store_id)
) STRICT, WITHOUT ROWID;
