-- A trigger may ask that no event of a kind follows another one. The first event opens a watch, which ends at a time of the
-- stream's own clock (seconds since 1970); an event that follows is kept for as long as a chain may take it back.
CREATE TABLE event_watches (
    tenant_id       uuid NOT NULL,
    store_id        uuid NOT NULL,
    trigger_id      uuid NOT NULL,
    occurrence      uuid NOT NULL,
    condition_id    uuid NOT NULL,
    -- The trigger's owner; `tenant_id` and `store_id` are the stream's.
    organization_id uuid NOT NULL,
    -- What both events have in common.
    subject         text NOT NULL,
    event_id        uuid NOT NULL,
    sequence_number bigint NOT NULL,
    happened_at     bigint NOT NULL,
    ends_at         bigint NOT NULL,
    is_followed     boolean NOT NULL,
    PRIMARY KEY (tenant_id, store_id, trigger_id, occurrence)
);
CREATE INDEX event_watches_open ON event_watches (tenant_id, store_id, ends_at) WHERE NOT is_followed;
CREATE INDEX event_watches_of ON event_watches (trigger_id, subject);
CREATE INDEX event_watches_occurrence ON event_watches (occurrence);
CREATE INDEX event_watches_counted ON event_watches (trigger_id) WHERE NOT is_followed;
CREATE INDEX event_watches_ended ON event_watches (ends_at);

CREATE TABLE event_follows (
    tenant_id       uuid NOT NULL,
    store_id        uuid NOT NULL,
    trigger_id      uuid NOT NULL,
    occurrence      uuid NOT NULL,
    organization_id uuid NOT NULL,
    subject         text NOT NULL,
    sequence_number bigint NOT NULL,
    happened_at     bigint NOT NULL,
    -- When no watch that it ended can still be open again.
    kept_until      bigint NOT NULL,
    PRIMARY KEY (tenant_id, store_id, trigger_id, occurrence)
);
CREATE INDEX event_follows_of ON event_follows (trigger_id, subject);
CREATE INDEX event_follows_occurrence ON event_follows (occurrence);
CREATE INDEX event_follows_kept ON event_follows (kept_until);

-- Endpoints whose receivers fail: since when their circuit breakers have not been closed; and, of those that the node has
-- disabled, why and when, and whether an event has told their organization.
CREATE TABLE endpoint_outages (
    trigger_id    uuid PRIMARY KEY,
    failing_since timestamptz,
    reason        text CHECK (reason IN ('gone', 'failing')),
    disabled_at   timestamptz,
    is_told       boolean NOT NULL DEFAULT false,
    CHECK ((reason IS NULL) = (disabled_at IS NULL))
);
CREATE INDEX endpoint_outages_untold ON endpoint_outages (disabled_at) WHERE disabled_at IS NOT NULL AND NOT is_told;
