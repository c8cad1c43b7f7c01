-- People of organizations: `person` is JSON, with the password's hash and the sealed signing key.
CREATE TABLE approval_people (
    tenant_id BLOB NOT NULL,
    person_id BLOB NOT NULL,
    login TEXT NOT NULL,
    delegate_id BLOB,
    person TEXT NOT NULL,
    PRIMARY KEY (tenant_id, person_id)
) STRICT, WITHOUT ROWID;

CREATE UNIQUE INDEX approval_people_by_login ON approval_people (tenant_id, login);

CREATE INDEX approval_people_by_delegate ON approval_people (tenant_id, delegate_id) WHERE delegate_id IS NOT NULL;

-- Where people are signed in; of a token there is only its hash.
CREATE TABLE approval_sessions (
    token_hash BLOB NOT NULL PRIMARY KEY,
    tenant_id BLOB NOT NULL,
    person_id BLOB NOT NULL,
    expires_at INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

CREATE INDEX approval_sessions_by_person ON approval_sessions (tenant_id, person_id);

CREATE INDEX approval_sessions_by_end ON approval_sessions (expires_at);
