-- A stream's archival policy. Its events up to `archived_through` have no rows in `ves_events`.
CREATE TABLE IF NOT EXISTS archive_streams (
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    archived_through bigint NOT NULL DEFAULT 0,
    keep_secs bigint,
    keep_bytes bigint,
    source_limit bigint,
    PRIMARY KEY (tenant_id, store_id)
);

-- One row per archive file. A row beyond `archived_through` is an unfinished upload.
CREATE TABLE IF NOT EXISTS archive_segments (
    segment_id integer GENERATED ALWAYS AS IDENTITY UNIQUE,
    tenant_id uuid NOT NULL,
    store_id uuid NOT NULL,
    sequence_end bigint NOT NULL,
    sequence_start bigint NOT NULL,
    name text NOT NULL,
    digest bytea NOT NULL,
    bytes bigint NOT NULL DEFAULT 0,
    entity_versions text NOT NULL,
    local_copy bytea,
    leaves bytea,
    PRIMARY KEY (tenant_id, store_id, sequence_end)
);

-- The last event of each entity, type and command in each segment, by a hash of its name.
CREATE TABLE IF NOT EXISTS archive_keys (
    key uuid NOT NULL,
    sequence_number bigint NOT NULL,
    entity_version bigint NOT NULL,
    PRIMARY KEY (key, sequence_number)
);

-- The segment stands for the stream, which saves 32 bytes per row. `ordinal` counts from 0.
CREATE TABLE IF NOT EXISTS archive_event_ids (
    event_id uuid NOT NULL,
    segment_id integer NOT NULL,
    ordinal integer NOT NULL
);
CREATE INDEX IF NOT EXISTS archive_event_ids_event_id ON archive_event_ids (event_id);
