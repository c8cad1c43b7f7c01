//! The contract between workers and the calls of named actions.
//!
//! A call's job only schedules attempts and has no arguments. Every attempt needs the dispatcher's permit, so a redelivered,
//! reclaimed or forged job sends nothing by itself.

use std::fmt::{self, Debug};
use std::time::Duration;

use bowline_causation::Provenance;
use bowline_causation::call::RequestContent;
use bowline_causation::calls::{ACTION_INITIATOR, CallError, CallProblem, CallState};
use bowline_causation::gate::EffectPermit;
pub use bowline_outbound::call::RESULT_BYTES_MAX;
use bowline_outbound::owner::OwnerKind;
use bowline_runtime::async_trait;
use serde::{Deserialize, Serialize};

use crate::tables::{ClaimedJob, JobRecord};

/// The owner kind of the jobs that execute calls. Each such owner has one action.
pub const CALL_OWNER: OwnerKind = OwnerKind::new(ACTION_INITIATOR);

/// The action type of a hosted agent's call. Only a process with agents knows whether that agent is stopped.
pub const AGENT_CALL: &str = "agent_call";

/// Authorizes each attempt of a call, and records its result.
#[async_trait]
pub trait CallDispatcher: Debug + Send + Sync {
    /// Decides whether an attempt may be made. Before it returns a permit, it MUST durably record that the
    /// call may have been sent.
    async fn begin(&self, job: &ClaimedJob) -> Result<DispatchDecision, CallError>;

    /// Records the result of an attempt and returns the call's new state. It MUST be idempotent.
    async fn finish(&self, job: &ClaimedJob, end: &CallAttemptOutcome) -> Result<CallState, CallError>;
}

/// What a worker does with a call's job.
#[derive(Debug)]
pub enum DispatchDecision {
    /// Make one attempt.
    Send(Box<AuthorizedAttempt>),
    /// Try again after this delay.
    Wait(Duration, CallProblem),
    /// End the job, because the call has this state.
    Ended(CallState),
}

/// What a worker needs for one attempt.
pub struct AuthorizedAttempt {
    /// The gate's permit.
    pub permit: EffectPermit,
    /// The prepared request. It can contain secrets that its definition does not declare.
    pub request: RequestContent,
    /// The provenance to record on the event of a native action.
    pub provenance: Provenance,
}

impl Debug for AuthorizedAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorization").field("provenance", &self.provenance).finish_non_exhaustive()
    }
}

/// How an attempt ended.
#[derive(Debug, Clone)]
pub enum CallAttemptOutcome {
    /// The call took effect.
    Succeeded(CallResponse),
    /// Nothing was sent, for example because of a rate limit or a missing OAuth token, or a native action is
    /// still in progress. Contains the problem to show to the caller, if there is one.
    Postponed(Option<CallProblem>),
    /// The attempt failed.
    Failed {
        /// The cause of the failure.
        problem: CallProblem,
        /// The receiver's response.
        response: CallResponse,
        /// Whether the receiver may have acted on the call.
        effect: CallSideEffectPossibility,
        /// Whether another attempt could succeed.
        is_transient: bool,
        /// The maximum number of attempts that the action allows. Attempts are counted by the call, not by
        /// its job.
        attempts_max: u32,
    },
}

/// What a failure shows about the call's effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallSideEffectPossibility {
    /// This attempt may have taken effect.
    Possible,
    /// This attempt did not take effect.
    NotThisAttempt,
    /// No attempt took effect.
    Never,
}

/// A receiver's response, with the action's secrets masked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallResponse {
    /// The receiver's host and port, or the native action.
    pub destination: Option<String>,
    /// The HTTP status.
    pub http_status: Option<u16>,
    /// The response body. It is kept as text, because not every JSON number can be represented in signed
    /// JSON.
    pub result: Option<String>,
    /// Whether the body exceeded [`RESULT_BYTES_MAX`] or was cut off.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub result_truncated: bool,
}

impl JobRecord {
    /// Returns why the queue has deferred or ended a call's job without dispatching it, for example because a
    /// circuit breaker is open.
    pub fn queue_problem(&self) -> Option<CallProblem> {
        let error = self.last_error.as_deref()?;
        let is_code = |code: &str| code.bytes().all(|letter| letter.is_ascii_uppercase() || letter == b'_');
        Some(match error.split_once(": ") {
            Some((code, message)) if is_code(code) => CallProblem::new(code, message),
            _ => CallProblem::new("JOB", error),
        })
    }
}
