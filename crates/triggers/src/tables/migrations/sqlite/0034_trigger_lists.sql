-- Triggers are listed from the oldest one on, and an organization's are counted with their bytes, by an index alone.
DROP INDEX triggers_of_tenant;
CREATE INDEX triggers_of_tenant ON triggers (tenant_id, created_at, trigger_id, bytes) WHERE deleted_at IS NULL;
CREATE INDEX triggers_oldest ON triggers (created_at, trigger_id) WHERE deleted_at IS NULL;
