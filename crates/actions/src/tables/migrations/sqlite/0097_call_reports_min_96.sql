-- The calls that a tool response left open. `reported_at`, in microseconds, is null until a response has the outcome.
-- It replaces the last two columns of `latest_calls`.
CREATE TABLE IF NOT EXISTS call_reports (
    call_id BLOB PRIMARY KEY,
    reported_at INTEGER
) STRICT, WITHOUT ROWID;

INSERT INTO call_reports SELECT call_id, nullif(reported_at, 0) FROM latest_calls WHERE is_awaited = 1 OR reported_at > 0
ON CONFLICT DO NOTHING;
