-- Version 0.3.0 uses features without recording them. Unless that is already assumed, it may start only after a rollback.
UPDATE schema_migrations SET name = '0085_used_features'
WHERE version = 85 AND NOT EXISTS (SELECT 1 FROM used_features WHERE name = 'unrecorded');
