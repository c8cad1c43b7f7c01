-- A stream's archival policy. Its events up to `archived_through` have no rows in `ves_events`.
CREATE TABLE IF NOT EXISTS archive_streams (
    stream_no INTEGER PRIMARY KEY,
    archived_through INTEGER NOT NULL DEFAULT 0,
    keep_secs INTEGER,
    keep_bytes INTEGER,
    source_limit INTEGER
) STRICT;

-- One row per archive file. A row beyond `archived_through` is an unfinished upload.
CREATE TABLE IF NOT EXISTS archive_segments (
    stream_no INTEGER NOT NULL,
    sequence_end INTEGER NOT NULL,
    sequence_start INTEGER NOT NULL,
    name TEXT NOT NULL,
    digest BLOB NOT NULL,
    bytes INTEGER NOT NULL DEFAULT 0,
    entity_versions TEXT NOT NULL,
    local_copy BLOB,
    PRIMARY KEY (stream_no, sequence_end)
) STRICT;

-- The last event of each entity, type and command in each segment, by a hash of its name.
CREATE TABLE IF NOT EXISTS archive_keys (
    key BLOB NOT NULL,
    sequence_number INTEGER NOT NULL,
    entity_version INTEGER NOT NULL,
    PRIMARY KEY (key, sequence_number)
) STRICT, WITHOUT ROWID;

-- Archived events keep their entries in the ID index.
CREATE TRIGGER IF NOT EXISTS ves_events_deleted_unarchived AFTER DELETE ON ves_events
WHEN OLD.sequence_number > coalesce((SELECT archived_through FROM archive_streams WHERE stream_no = OLD.stream_no), 0) BEGIN
    DELETE FROM ves_id_entries WHERE level IN (0, 1, 2) AND event_id = OLD.event_id AND stream_no = OLD.stream_no
        AND sequence_number = OLD.sequence_number;
END;
DROP TRIGGER IF EXISTS ves_events_deleted;
