//! Marks the attempts of jobs that an earlier process left unfinished.

use std::time::Duration;

use super::{AttemptRunner, BUSY_BACKOFF, PreparedJob, RequeueReason, requeue};

/// Records the start of a job that may have crashed an earlier process, so that the job is dead-lettered if
/// this process also crashes. The attempt must not begin unless this returns true.
pub(super) async fn mark_recovery_attempt(runner: &AttemptRunner, job: &PreparedJob) -> bool {
    let marked = runner.context.jobs.mark_recovery_attempt(job.claimed.job_id, job.claimed.claim).await;
    let (wait, reason) = match marked {
        Ok(true) => return true,
        Ok(false) => (Duration::ZERO, RequeueReason::Lost),
        Err(error) => {
            tracing::warn!(component = "triggers", %error, "Failed to start an unfinished job, retrying");
            (BUSY_BACKOFF, RequeueReason::Busy)
        }
    };
    runner.report(requeue(&job.claimed, wait, reason, runner.context.clock.now())).await;
    false
}
