-- Whether an administrator wrote or adopted that revision of a trigger or an endpoint. Earlier releases write no row.
CREATE TABLE IF NOT EXISTS trigger_authors (
    trigger_id BLOB PRIMARY KEY,
    revision INTEGER NOT NULL,
    by_admin INTEGER NOT NULL
) STRICT;
