-- Endpoints are triggers whose only action has the trigger's own id. Lists are of one of the two, by an index alone.
ALTER TABLE triggers ADD COLUMN is_endpoint INTEGER NOT NULL DEFAULT 0;

DROP INDEX triggers_of_tenant;
DROP INDEX triggers_oldest;
CREATE INDEX triggers_of_tenant ON triggers (tenant_id, created_at, trigger_id, bytes, is_endpoint) WHERE deleted_at IS NULL;
CREATE INDEX triggers_oldest ON triggers (created_at, trigger_id, is_endpoint) WHERE deleted_at IS NULL;
