-- A trigger may ask that no event of a kind follows another one. The first event opens a watch, which ends at a time of the
-- stream's own clock (seconds since 1970); an event that follows is kept for as long as a chain may take it back.
CREATE TABLE event_watches (
    tenant_id       BLOB NOT NULL,
    store_id        BLOB NOT NULL,
    trigger_id      BLOB NOT NULL,
    occurrence      BLOB NOT NULL,
    condition_id    BLOB NOT NULL,
    -- The trigger's owner; `tenant_id` and `store_id` are the stream's.
    organization_id BLOB NOT NULL,
    -- What both events have in common.
    subject         TEXT NOT NULL,
    event_id        BLOB NOT NULL,
    sequence_number INTEGER NOT NULL,
    happened_at     INTEGER NOT NULL,
    ends_at         INTEGER NOT NULL,
    is_followed     INTEGER NOT NULL,
    PRIMARY KEY (tenant_id, store_id, trigger_id, occurrence)
) STRICT, WITHOUT ROWID;
CREATE INDEX event_watches_open ON event_watches (tenant_id, store_id, ends_at) WHERE NOT is_followed;
CREATE INDEX event_watches_of ON event_watches (trigger_id, subject);
CREATE INDEX event_watches_occurrence ON event_watches (occurrence);
CREATE INDEX event_watches_counted ON event_watches (trigger_id) WHERE NOT is_followed;
CREATE INDEX event_watches_ended ON event_watches (ends_at);

CREATE TABLE event_follows (
    tenant_id       BLOB NOT NULL,
    store_id        BLOB NOT NULL,
    trigger_id      BLOB NOT NULL,
    occurrence      BLOB NOT NULL,
    organization_id BLOB NOT NULL,
    subject         TEXT NOT NULL,
    sequence_number INTEGER NOT NULL,
    happened_at     INTEGER NOT NULL,
    -- When no watch that it ended can still be open again.
    kept_until      INTEGER NOT NULL,
    PRIMARY KEY (tenant_id, store_id, trigger_id, occurrence)
) STRICT, WITHOUT ROWID;
CREATE INDEX event_follows_of ON event_follows (trigger_id, subject);
CREATE INDEX event_follows_occurrence ON event_follows (occurrence);
CREATE INDEX event_follows_kept ON event_follows (kept_until);

-- Endpoints whose receivers fail: since when their circuit breakers have not been closed; and, of those that the node has
-- disabled, why and when, and whether an event has told their organization.
CREATE TABLE endpoint_outages (
    trigger_id    BLOB PRIMARY KEY,
    failing_since INTEGER,
    reason        TEXT CHECK (reason IN ('gone', 'failing')),
    disabled_at   INTEGER,
    is_told       INTEGER NOT NULL DEFAULT 0,
    CHECK ((reason IS NULL) = (disabled_at IS NULL))
) STRICT, WITHOUT ROWID;
CREATE INDEX endpoint_outages_untold ON endpoint_outages (disabled_at) WHERE disabled_at IS NOT NULL AND NOT is_told;
