-- Browsers in which a person is signed in: of the cookie and of the credential behind it there are only hashes.
CREATE TABLE page_sessions (
    cookie_hash     bytea PRIMARY KEY CHECK (length(cookie_hash) = 32),
    credential_hash bytea NOT NULL CHECK (length(credential_hash) = 32),
    begun_at        timestamptz NOT NULL,
    used_at         timestamptz NOT NULL
);
CREATE INDEX page_sessions_credential ON page_sessions (credential_hash, used_at);
CREATE INDEX page_sessions_use ON page_sessions (used_at);
