-- Evidence of calls from histories that the database has lost. `details` is JSON, and has no arguments or results.
CREATE TABLE IF NOT EXISTS lost_calls (
    evidence_id uuid PRIMARY KEY,
    call_id uuid NOT NULL,
    details text NOT NULL
);
CREATE INDEX IF NOT EXISTS lost_calls_of_call ON lost_calls (call_id);

-- The data folders that can have such evidence. `reported_loss` is the time of the latest loss for which one has added its own,
-- in microseconds.
CREATE TABLE IF NOT EXISTS call_senders (
    sender_id uuid PRIMARY KEY,
    reported_loss bigint NOT NULL
);
