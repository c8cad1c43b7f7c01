-- Messages to people about approvals. `sender` is the action that carries an organization's messages, as JSON; an organization without
-- one sends none. Events up to `told_number` have had their news: rows of approvals that are made anew tell nothing twice.
CREATE TABLE approval_senders (
    tenant_id BLOB NOT NULL PRIMARY KEY,
    sender TEXT NOT NULL,
    told_number INTEGER NOT NULL
) STRICT, WITHOUT ROWID;

-- Events that people are to be told of, by their number in the organization's stream, until each person's digest has them.
CREATE TABLE approval_news (
    tenant_id BLOB NOT NULL,
    number INTEGER NOT NULL,
    news TEXT NOT NULL,
    PRIMARY KEY (tenant_id, number)
) STRICT, WITHOUT ROWID;

-- What a person's next message tells, and when it goes; `due_at` is absent while there is nothing to tell.
CREATE TABLE approval_digests (
    person_id BLOB NOT NULL PRIMARY KEY,
    tenant_id BLOB NOT NULL,
    digest TEXT NOT NULL,
    due_at INTEGER
) STRICT, WITHOUT ROWID;

CREATE INDEX approval_digests_due ON approval_digests (due_at) WHERE due_at IS NOT NULL;

CREATE INDEX approval_digests_of ON approval_digests (tenant_id);

-- A message's job names its person alone.
CREATE INDEX approval_people_by_id ON approval_people (person_id);
