-- Whether an administrator wrote or adopted that revision of a trigger or an endpoint. Earlier releases write no row.
CREATE TABLE IF NOT EXISTS trigger_authors (
    trigger_id uuid PRIMARY KEY,
    revision bigint NOT NULL,
    by_admin boolean NOT NULL
);
