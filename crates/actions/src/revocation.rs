//! Stops the calls of a client whose last API key was revoked. [`ApiKeyHistory`] decides which calls those are.

use bowline_causation::ApiKeyHistory;
use bowline_causation::calls::{CallError, CallProblem};
use bowline_store::{Permission, StoreError};
use bowline_types::{AgentId, TenantId};
use uuid::Uuid;

use crate::lifecycle::CallRecord;
use crate::service::NamedActionService;
use crate::tables::calls;

impl NamedActionService {
    /// Whether the caller has lost its last key since it made the call.
    pub(crate) async fn is_revoked(&self, call: &CallRecord) -> Result<bool, StoreError> {
        let keys = self.load_caller_keys(call.tenant_id, &call.caller).await?;
        Ok(keys.cutoff().is_some_and(|cutoff| call.created_at < cutoff))
    }

    /// Whether any key that could have made the call has since been revoked.
    pub(crate) async fn has_revoked_key(&self, call: &CallRecord) -> Result<bool, StoreError> {
        let keys = self.load_caller_keys(call.tenant_id, &call.caller).await?;
        Ok(keys.has_revocation_since(call.created_at))
    }

    /// Cancels the open calls of revoked clients, so that their approvers do not decide in vain. Dispatch sends none of them anyway.
    pub(crate) async fn cancel_revoked_calls(&self) -> Result<(), CallError> {
        for client in calls::open_clients(&self.engine).await? {
            let read_at = self.now();
            let keys = self.load_caller_keys(client.tenant_id, &client.caller).await?;
            let Some(cutoff) = keys.cutoff() else { continue };
            // A later call may have been made with a new key that this list lacks. The next pass decides on it.
            let cutoff = cutoff.min(read_at);
            let mut after = Uuid::nil();
            loop {
                let page = calls::open_call_ids_before(&self.engine, &client, cutoff, after).await?;
                let Some(last) = page.last() else { break };
                after = *last;
                for id in page {
                    match Box::pin(self.cancel_call(client.tenant_id, id, revoked_problem())).await {
                        // The damage is logged, and no worker sends such a call.
                        Ok(_) | Err(CallError::Damaged(_)) => {}
                        Err(error) => return Err(error),
                    }
                }
            }
        }
        Ok(())
    }

    async fn load_caller_keys(&self, tenant_id: TenantId, caller: &str) -> Result<ApiKeyHistory, StoreError> {
        let Some(Ok(agent_id)) = caller.strip_prefix("client:").map(str::parse::<AgentId>) else {
            return Ok(ApiKeyHistory::default());
        };
        ApiKeyHistory::of_agent(self.journal().line().store.as_ref(), tenant_id, agent_id, Permission::Call)
            .await
    }
}

pub(crate) fn revoked_problem() -> CallProblem {
    CallProblem::new("CALLER_REMOVED", "its caller's last API key was revoked")
}
