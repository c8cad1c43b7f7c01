-- The circuit breaker for which a job waits: when it closes, its jobs ask again at once.
ALTER TABLE action_jobs ADD COLUMN barred_by TEXT;

CREATE INDEX action_jobs_barred_by ON action_jobs (barred_by)
    WHERE state = 'waiting' AND NOT ready AND barred_by IS NOT NULL;
CREATE INDEX action_jobs_barred_of ON action_jobs (trigger_id)
    WHERE state = 'waiting' AND NOT ready AND barred_by IS NOT NULL;

-- An endpoint's breaker that has long been closed is forgotten.
CREATE INDEX destination_breakers_closed ON destination_breakers (last_failure_at) WHERE state = 'closed';

-- Jobs of a disabled owner are parked; the chain may take their events back meanwhile.
CREATE INDEX action_jobs_parked ON action_jobs (trigger_id, created_at, job_id) WHERE state = 'parked';
CREATE INDEX action_jobs_parked_occurrence ON action_jobs (occurrence) WHERE state = 'parked';
