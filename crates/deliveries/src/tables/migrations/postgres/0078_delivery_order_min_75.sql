-- The queues of jobs that share an ordering key. A row is removed after its job ends. A rollback leaves both tables in place.
CREATE TABLE IF NOT EXISTS job_order (
    job_id uuid PRIMARY KEY,
    tenant_id uuid NOT NULL,
    ordering_key bytea NOT NULL,
    ordinal bigint NOT NULL
);
CREATE INDEX IF NOT EXISTS job_order_queue ON job_order (ordering_key, ordinal);

-- The recipients who already have an email that is being retried for others, one address per line.
CREATE TABLE IF NOT EXISTS partial_emails (
    job_id uuid PRIMARY KEY,
    accepted text NOT NULL,
    updated_at timestamptz NOT NULL
);
CREATE INDEX IF NOT EXISTS partial_emails_age ON partial_emails (updated_at);
