-- A row has consecutive leaves of 32 bytes each, and the position of the first one. The rows that are there have one leaf.
ALTER TABLE ves_leaves RENAME COLUMN leaf TO leaves;

-- Rows of 1,024 leaves that have moved here from `ves_leaves`, many at a time, so that they are neighbours in the file.
CREATE TABLE ves_tiles (
    position INTEGER PRIMARY KEY,
    leaves   BLOB NOT NULL
) STRICT;
