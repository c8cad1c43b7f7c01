-- What the processes of one database must agree on: its ID, who hosts its agents, and their encrypted keys.
CREATE TABLE IF NOT EXISTS shared_records (
    name text PRIMARY KEY,
    value text NOT NULL
);
