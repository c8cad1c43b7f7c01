-- The heights of indexed blocks whose predecessor is not indexed: gaps are listed without a look at every block.
CREATE TABLE casper_run_starts (
    store_id BLOB NOT NULL,
    height INTEGER NOT NULL,
    PRIMARY KEY (store_id, height)
) STRICT, WITHOUT ROWID;
INSERT INTO casper_run_starts
SELECT DISTINCT store_id, number FROM casper_index i WHERE kind = 0 AND NOT EXISTS (
    SELECT 1 FROM casper_index b WHERE b.store_id = i.store_id AND b.kind = 0 AND b.number = i.number - 1);
