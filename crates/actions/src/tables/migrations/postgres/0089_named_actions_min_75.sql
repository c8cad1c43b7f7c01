-- Each `details` is JSON. `version_id` changes with the definition's hash, and owns the jobs of its calls.
CREATE TABLE IF NOT EXISTS named_actions (
    action_id uuid PRIMARY KEY,
    tenant_id uuid NOT NULL,
    version_id uuid NOT NULL UNIQUE,
    details text NOT NULL,
    sealed bytea
);
CREATE INDEX IF NOT EXISTS named_actions_of_tenant ON named_actions (tenant_id);

-- The state of each call. Its arguments and result are in its events. `created_at` is in microseconds.
CREATE TABLE IF NOT EXISTS action_calls (
    call_id uuid PRIMARY KEY,
    tenant_id uuid NOT NULL,
    action_id uuid NOT NULL,
    version_id uuid NOT NULL,
    story_id uuid NOT NULL,
    caller text NOT NULL,
    created_at bigint NOT NULL,
    revision bigint NOT NULL,
    state text NOT NULL,
    has_pending bigint NOT NULL,
    details text NOT NULL
);
CREATE INDEX IF NOT EXISTS action_calls_by_state ON action_calls (tenant_id, state, created_at, call_id);
CREATE INDEX IF NOT EXISTS action_calls_of_story ON action_calls (story_id);
CREATE INDEX IF NOT EXISTS action_calls_open ON action_calls (action_id, caller) WHERE state IN ('awaiting_approval', 'waiting', 'running');
CREATE INDEX IF NOT EXISTS action_calls_queued ON action_calls (call_id) WHERE state IN ('waiting', 'running');
CREATE INDEX IF NOT EXISTS action_calls_pending ON action_calls (call_id) WHERE has_pending = 1;

-- An organization's action settings, and the resources that each applied file created.
CREATE TABLE IF NOT EXISTS organization_documents (
    tenant_id uuid NOT NULL,
    kind text NOT NULL,
    name text NOT NULL,
    details text NOT NULL,
    PRIMARY KEY (tenant_id, kind, name)
);
