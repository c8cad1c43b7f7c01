-- Each `details` is JSON. `version_id` changes with the definition's hash, and owns the jobs of its calls.
CREATE TABLE IF NOT EXISTS named_actions (
    action_id BLOB PRIMARY KEY,
    tenant_id BLOB NOT NULL,
    version_id BLOB NOT NULL UNIQUE,
    details TEXT NOT NULL,
    sealed BLOB
) STRICT;
CREATE INDEX IF NOT EXISTS named_actions_of_tenant ON named_actions (tenant_id);

-- The state of each call. Its arguments and result are in its events. `created_at` is in microseconds.
CREATE TABLE IF NOT EXISTS action_calls (
    call_id BLOB PRIMARY KEY,
    tenant_id BLOB NOT NULL,
    action_id BLOB NOT NULL,
    version_id BLOB NOT NULL,
    story_id BLOB NOT NULL,
    caller TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    state TEXT NOT NULL,
    has_pending INTEGER NOT NULL,
    details TEXT NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS action_calls_by_state ON action_calls (tenant_id, state, created_at, call_id);
CREATE INDEX IF NOT EXISTS action_calls_of_story ON action_calls (story_id);
CREATE INDEX IF NOT EXISTS action_calls_open ON action_calls (action_id, caller) WHERE state IN ('awaiting_approval', 'waiting', 'running');
CREATE INDEX IF NOT EXISTS action_calls_queued ON action_calls (call_id) WHERE state IN ('waiting', 'running');
CREATE INDEX IF NOT EXISTS action_calls_pending ON action_calls (call_id) WHERE has_pending = 1;

-- An organization's action settings, and the resources that each applied file created.
CREATE TABLE IF NOT EXISTS organization_documents (
    tenant_id BLOB NOT NULL,
    kind TEXT NOT NULL,
    name TEXT NOT NULL,
    details TEXT NOT NULL,
    PRIMARY KEY (tenant_id, kind, name)
) STRICT;
