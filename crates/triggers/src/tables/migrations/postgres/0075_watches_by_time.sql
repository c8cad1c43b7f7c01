-- A busy subject has many watches that were followed. An answer finds the open ones without them, and a retraction finds a
-- watch's other answers by their time.
DROP INDEX event_watches_of;
CREATE INDEX event_watches_of ON event_watches (trigger_id, subject, is_followed, ends_at);

DROP INDEX event_follows_of;
CREATE INDEX event_follows_of ON event_follows (trigger_id, subject, happened_at);
