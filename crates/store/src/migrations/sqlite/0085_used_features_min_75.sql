-- The features that this database has used. Its feature level is the highest of their levels.
-- Each migration has its own transaction here, so the code that applies this one adds the feature `unrecorded`.
CREATE TABLE IF NOT EXISTS used_features (
    name TEXT PRIMARY KEY,
    level INTEGER NOT NULL
) STRICT;
