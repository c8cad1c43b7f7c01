-- The time, by a source's own clock, up to which everything that happened there is on its stream: a block's time, in seconds since
-- 1970. A condition on what did not happen is decided by it, and not by this machine's clock.
CREATE TABLE source_times (
    tenant_id uuid NOT NULL,
    store_id  uuid NOT NULL,
    read_to   bigint NOT NULL,
    PRIMARY KEY (tenant_id, store_id)
);
