-- The index of parked jobs has the owner's kind beside its id, so that a list of owners reads one job of each.
DROP INDEX action_jobs_parked;
CREATE INDEX action_jobs_parked ON action_jobs (trigger_id, owner_kind, created_at, job_id) WHERE state = 'parked';
