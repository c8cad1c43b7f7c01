-- A tenant's waiting jobs and its dead letters are listed, newest first, without a look at its other jobs.
DROP INDEX action_jobs_backlog;
CREATE INDEX action_jobs_backlog ON action_jobs (tenant_id, created_at, job_id) WHERE state = 'waiting';
CREATE INDEX action_jobs_dead_of_tenant ON action_jobs (tenant_id, created_at, job_id) WHERE state = 'dead';
