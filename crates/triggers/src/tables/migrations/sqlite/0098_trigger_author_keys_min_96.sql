-- The first 16 hex digits of the hash of the API key that wrote a trigger's actions, and when, in microseconds.
ALTER TABLE triggers ADD COLUMN author_key TEXT;
ALTER TABLE triggers ADD COLUMN authored_at INTEGER;
ALTER TABLE triggers ADD COLUMN is_author_revoked INTEGER NOT NULL DEFAULT 0;

UPDATE triggers SET author_key = substr(written.actor, 9), authored_at = written.acted_at
FROM (
    SELECT replace(subject, '-', '') AS id, actor, max(acted_at) AS acted_at FROM audit_log
    WHERE action IN ('trigger.created', 'trigger.adopted', 'endpoint.created', 'endpoint.adopted') GROUP BY subject
) AS written
WHERE written.id = lower(hex(triggers.trigger_id)) AND written.actor LIKE 'API key %';
