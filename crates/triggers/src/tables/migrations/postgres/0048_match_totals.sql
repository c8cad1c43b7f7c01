-- How many triggers matched events of a stream, and how many jobs came of that, since this table is there. Marks of events are
-- deleted after some days, and counters must not go back.
CREATE TABLE match_totals (
    tenant_id        uuid NOT NULL,
    store_id         uuid NOT NULL,
    triggers_matched bigint NOT NULL,
    actions_enqueued bigint NOT NULL,
    PRIMARY KEY (tenant_id, store_id)
);
