-- A place is one row in one tree, in the order that lists follow. An approval's row names its places, as JSON: [[who, is_awaited], ...].
ALTER TABLE approval_entries ADD COLUMN places TEXT NOT NULL DEFAULT '[]';

UPDATE approval_entries SET places = (
    SELECT json_group_array(json_array(who, json(iif(is_awaited, 'true', 'false'))))
    FROM approval_places AS place INDEXED BY approval_places_by_entry
    WHERE place.tenant_id = approval_entries.tenant_id AND place.entry_id = approval_entries.entry_id
) WHERE kind = 1;

DROP INDEX approval_places_by_entry;

DROP INDEX approval_places_in_order;

ALTER TABLE approval_places RENAME TO approval_places_before;

CREATE TABLE approval_places (
    tenant_id BLOB NOT NULL,
    who TEXT NOT NULL,
    is_awaited INTEGER NOT NULL,
    first_number INTEGER NOT NULL,
    entry_id BLOB NOT NULL,
    PRIMARY KEY (tenant_id, who, is_awaited, first_number)
) STRICT, WITHOUT ROWID;

INSERT OR IGNORE INTO approval_places SELECT tenant_id, who, is_awaited, first_number, entry_id FROM approval_places_before;

DROP TABLE approval_places_before;
