-- The features that this database has used. Its feature level is the highest of their levels.
CREATE TABLE IF NOT EXISTS used_features (
    name text PRIMARY KEY,
    level bigint NOT NULL
);

-- Version 0.3.0 did not record its features. It has run here unless this transaction also applied its last migration.
INSERT INTO used_features SELECT 'unrecorded', 2 FROM schema_migrations WHERE version = 84 AND applied_at <> now()
ON CONFLICT DO NOTHING;
