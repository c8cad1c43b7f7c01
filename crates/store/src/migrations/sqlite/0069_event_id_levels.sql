-- The index of events' ids becomes a table in three levels, so that an append changes few pages of a large store.
CREATE TABLE ves_id_entries (
    level           INTEGER NOT NULL,
    event_id        BLOB NOT NULL,
    stream_no       INTEGER NOT NULL,
    sequence_number INTEGER NOT NULL,
    PRIMARY KEY (level, event_id, stream_no)
) STRICT, WITHOUT ROWID;

-- The levels before the last one. Entries beyond `entries_max` move to the next level, in the order of their ids from `next_id` on.
CREATE TABLE ves_id_levels (
    level       INTEGER PRIMARY KEY CHECK (level IN (0, 1)),
    entries     INTEGER NOT NULL,
    entries_max INTEGER NOT NULL CHECK (entries_max >= 0),
    next_id     BLOB NOT NULL
) STRICT;
INSERT INTO ves_id_levels VALUES (0, 0, 16384, x''), (1, 0, 524288, x'');

-- The position of an event, by its id.
CREATE VIEW ves_event_ids AS
SELECT event_id, stream_no, sequence_number, (stream_no << 40) | sequence_number AS position
FROM ves_id_entries WHERE level IN (0, 1, 2);

-- The old index alone has these columns, so no event is read.
INSERT OR IGNORE INTO ves_id_entries
SELECT 2, event_id, position >> 40, position & 1099511627775 FROM ves_events ORDER BY event_id;
DROP INDEX IF EXISTS ves_events_event_id;

-- Entries follow an operator's changes as an index would. An insert has no trigger, which would copy its pages for each event.
CREATE TRIGGER ves_events_deleted AFTER DELETE ON ves_events BEGIN
    DELETE FROM ves_id_entries WHERE level IN (0, 1, 2) AND event_id = OLD.event_id AND stream_no = OLD.stream_no
        AND sequence_number = OLD.sequence_number;
END;
CREATE TRIGGER ves_events_renamed AFTER UPDATE OF event_id, position ON ves_events BEGIN
    DELETE FROM ves_id_entries WHERE level IN (0, 1, 2) AND event_id = OLD.event_id AND stream_no = OLD.stream_no
        AND sequence_number = OLD.sequence_number;
    INSERT OR IGNORE INTO ves_id_entries VALUES (2, NEW.event_id, NEW.position >> 40, NEW.position & 1099511627775);
END;
