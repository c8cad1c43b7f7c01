-- The first 16 hex digits of the hash of the API key that wrote a trigger's actions, and when, in microseconds.
ALTER TABLE triggers
    ADD COLUMN IF NOT EXISTS author_key text,
    ADD COLUMN IF NOT EXISTS authored_at bigint,
    ADD COLUMN IF NOT EXISTS is_author_revoked boolean NOT NULL DEFAULT false;

UPDATE triggers SET author_key = substr(written.actor, 9), authored_at = (extract(epoch FROM written.acted_at) * 1000000)::bigint
FROM (
    SELECT DISTINCT ON (subject) subject, actor, acted_at FROM audit_log
    WHERE action IN ('trigger.created', 'trigger.adopted', 'endpoint.created', 'endpoint.adopted') ORDER BY subject, acted_at DESC
) AS written
WHERE written.subject = triggers.trigger_id::text AND written.actor LIKE 'API key %';
