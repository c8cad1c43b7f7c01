-- People of organizations: `person` is JSON, with the password's hash and the sealed signing key.
CREATE TABLE approval_people (
    tenant_id uuid NOT NULL,
    person_id uuid NOT NULL,
    login text COLLATE "C" NOT NULL,
    delegate_id uuid,
    person text NOT NULL,
    PRIMARY KEY (tenant_id, person_id)
);

CREATE UNIQUE INDEX approval_people_by_login ON approval_people (tenant_id, login);

CREATE INDEX approval_people_by_delegate ON approval_people (tenant_id, delegate_id) WHERE delegate_id IS NOT NULL;

-- Where people are signed in; of a token there is only its hash.
CREATE TABLE approval_sessions (
    token_hash bytea NOT NULL PRIMARY KEY,
    tenant_id uuid NOT NULL,
    person_id uuid NOT NULL,
    expires_at timestamptz NOT NULL
);

CREATE INDEX approval_sessions_by_person ON approval_sessions (tenant_id, person_id);

CREATE INDEX approval_sessions_by_end ON approval_sessions (expires_at);
