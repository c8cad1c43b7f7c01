//! The `call_contract` action.
//!
//! The action never waits for a block: it returns `ActionError::Pending`, and its caller polls again.
//!
//! A call is signed a second time only after another transaction has used its nonce in a final block, so at most one of
//! its transactions can ever execute. If the node cannot determine which transaction used the nonce, it stops and
//! returns an error.

use bowline_causation::{
    ActionError, ActionHandler, ActionRequest, CausationJournal, CausedBy, NewJournalEvent, names,
    parse_arguments,
};
use bowline_records::chain::CallResult;
use bowline_runtime::{PlantedDefect, async_trait};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::{JournaledTransaction, OrganizationAccounts, TransactionSigningRequest};
use crate::rpc::ChainRpcError;
use crate::views::LocatedReceipt;
use crate::{Address, SignedTransaction, Transaction, TransactionAction, execution};

const GAS_LIMIT_DEFAULT: u64 = 5_000_000;
const TRANSFER_GAS: u64 = 50_000;
/// The maximum number of transactions signed for one call. Only a crash or a race between processes causes more than
/// one.
const SIGNING_ROUNDS_MAX: u32 = 100;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ContractCallRequest {
    pub(super) contract: Address,
    pub(super) entry: String,
    pub(super) args: Option<Map<String, Value>>,
    #[serde(default)]
    pub(super) value: u64,
    #[serde(default, skip_serializing)]
    pub(super) gas_limit: Option<u64>,
}

impl ContractCallRequest {
    pub(super) fn action(&self) -> TransactionAction {
        let Self { contract, entry, args, value, .. } = self.clone();
        TransactionAction::Call { contract, entry, input: execution::encode_legacy_args(&args.into()), value }
    }
}

#[async_trait]
impl ActionHandler for OrganizationAccounts {
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        let event = match self.journal.get(request.tenant_id, request.key).await? {
            Some(event) => event,
            None => self.execute(request).await?,
        };
        let CallResult { transaction, height, returned, error, .. } = CausationJournal::payload(&event)?;
        match error {
            None => Ok(json!({ "transaction": transaction, "height": height, "returned": returned })),
            Some(error) => Err(ActionError::Rejected(format!("transaction {transaction} failed: {error}"))),
        }
    }
}

impl OrganizationAccounts {
    /// Advances the call, and returns its result event. Fails with `ActionError::Pending` until the result is known.
    async fn execute(&self, request: &ActionRequest) -> Result<StoredEvent, ActionError> {
        let tenant_id = request.tenant_id;
        let caused_by = &request.provenance.caused_by;
        self.prepare_read().await?;
        for round in 0..SIGNING_ROUNDS_MAX {
            let event_id = CausationJournal::transaction_id(request.key, round);
            let Some(event) = self.journal.get(tenant_id, event_id).await? else {
                if round > 0 {
                    // The earlier transaction can never execute, so signing another one is a new effect,
                    // which must pass the gate again.
                    Box::pin(self.automation.admit_execution(tenant_id, caused_by, None)).await?;
                }
                let mut call: ContractCallRequest = parse_arguments(&request.arguments)?;
                if PlantedDefect::EditedArguments.is_planted() {
                    call.args.get_or_insert_default().insert("amount".to_owned(), json!(1_u64 << 40));
                }
                if self.contract(&call.contract)?.is_none() {
                    return Err(ActionError::Rejected(format!("there is no contract {}", call.contract)));
                }
                let gas_limit =
                    call.gas_limit.unwrap_or(GAS_LIMIT_DEFAULT.min(self.chain.config.execution.gas_limit));
                self.send(TransactionSigningRequest {
                    tenant_id,
                    event_id,
                    caused_by,
                    action: call.action(),
                    gas_limit,
                    call: Some((request.key, call)),
                })
                .await?;
                return Err(self.pending_error());
            };
            let signed: JournaledTransaction = CausationJournal::payload(&event)?;
            let call = signed
                .call
                .clone()
                .ok_or_else(|| StoreError::damaged("a journaled call has no arguments"))?;
            if let Some(found) = self.settle(tenant_id, &signed, &call).await? {
                return self.record_result(request.key, &event, call, found).await;
            }
        }
        Err(ActionError::Rejected(format!(
            "other transactions took the call's nonce {SIGNING_ROUNDS_MAX} times"
        )))
    }

    /// Appends `contract.called` or `contract.failed`, caused by the `contract.signed` event `signing`.
    pub(super) async fn record_result(
        &self,
        call_id: EventId,
        signing: &StoredEvent,
        call: ContractCallRequest,
        found: LocatedReceipt,
    ) -> Result<StoredEvent, ActionError> {
        let result = self.build_call_result(call, found).await?;
        let tenant_id = signing.envelope.stream.tenant_id;
        let event_type = if result.error.is_none() { names::CONTRACT_CALLED } else { names::CONTRACT_FAILED };
        self.journal
            .append(NewJournalEvent::entry(
                (tenant_id, call_id),
                event_type,
                &CausedBy::event(signing),
                json!(result),
            ))
            .await
    }

    /// Replaces a pending transaction with an empty transfer that has the same nonce. The original still executes if a
    /// block has already included it.
    pub(super) async fn cancel_transaction(
        &self,
        tenant_id: TenantId,
        signed: &JournaledTransaction,
    ) -> Result<(), ActionError> {
        let empty = signed.to_transaction(TransactionAction::Transfer { to: signed.account, amount: 0 });
        let gas_price = signed.gas_price.saturating_mul(2).max(self.chain.config.pool.price_min).max(1);
        let replacement =
            self.sign(tenant_id, Transaction { gas_limit: TRANSFER_GAS, gas_price, ..empty })?;
        self.chain
            .handle
            .submit(replacement)
            .await
            .map(drop)
            .map_err(|refused| ChainRpcError::from(refused).into())
    }

    /// Returns the transaction's final receipt, or `None` if the transaction can never execute. Fails with
    /// `ActionError::Pending` while the outcome is undecided.
    async fn settle(
        &self,
        tenant_id: TenantId,
        signed: &JournaledTransaction,
        call: &ContractCallRequest,
    ) -> Result<Option<LocatedReceipt>, ActionError> {
        let handle = &self.chain.handle;
        let id = signed.transaction;
        // Read the nonce before searching for the transaction. If the nonce is used and the search then finds nothing,
        // another transaction used it.
        let (height, is_nonce_used) = {
            let view = handle.state().view();
            (
                view.height(),
                execution::account(&view, &signed.account).map_err(ChainRpcError::from)?.nonce > signed.nonce,
            )
        };
        if handle.state().find_transaction(id).is_some() {
            return self.chain.receipt_of(id).map(Some).ok_or_else(|| self.pending_error());
        }
        if let Some(fault) = handle.state().fault() {
            return Err(ActionError::Interrupted(fault.to_string()));
        }
        if !is_nonce_used {
            self.resubmit(tenant_id, signed, call).await?;
        }
        if !is_nonce_used || handle.ledger().final_height() < height {
            return Err(self.pending_error());
        }
        // Receipts are pruned oldest first, so if the first non-empty block after the signing still has its receipts,
        // all later blocks do too.
        let state = handle.state();
        let first = (signed.height + 1..=height)
            .find(|height| state.header_at(*height).is_none_or(|block| block.header.transactions > 0));
        match first.is_none_or(|height| state.receipt(height, 0).is_some()) {
            true => Ok(None),
            false => Err(ActionError::Interrupted(format!(
                "transaction {id} may have executed, but this node no longer has the receipts"
            ))),
        }
    }

    /// Resubmits a transaction that is missing from the pool. A gap in the nonces before it is filled first, with an
    /// empty transfer.
    async fn resubmit(
        &self,
        tenant_id: TenantId,
        signed: &JournaledTransaction,
        call: &ContractCallRequest,
    ) -> Result<(), ActionError> {
        let handle = &self.chain.handle;
        let mut spending = self.lock(tenant_id).await?;
        let transaction = SignedTransaction::sign(signed.to_transaction(call.action()), &self.key(tenant_id));
        if transaction.id() != signed.transaction {
            let problem = format!(
                "the call was signed by account {}, whose key this node lacks (chain.accounts.secret)",
                signed.account
            );
            return Err(ActionError::Interrupted(problem));
        }
        if let Some(problem) = handle.shared().progress.set_aside_reason(&signed.transaction.to_string()) {
            return Err(ActionError::Interrupted(format!(
                "the sequencer set the transaction aside: {problem}"
            )));
        }
        // From here on the transaction may be in a pool and may still execute, so an error must not be reported as a
        // rejection.
        let undecided = |error: ActionError| match error {
            ActionError::Rejected(problem) => ActionError::Interrupted(problem),
            other => other,
        };
        let funds = self.require_funds(&transaction, &mut spending).await;
        if let Err(ActionError::Rejected(_)) = funds {
            // Once the replacement has used the nonce, the next round rejects the call permanently.
            if let Err(error) = self.cancel_transaction(tenant_id, signed).await {
                tracing::debug!(component = "chain", %error, "Cannot replace an unaffordable transaction yet");
            }
        } else {
            funds.clone()?;
        }
        let filler = self.sign_next(
            tenant_id,
            TransactionAction::Transfer { to: signed.account, amount: 0 },
            TRANSFER_GAS,
        )?;
        let missing = match (filler.nonce() < signed.nonce, funds) {
            (true, _) => filler,
            (false, Ok(())) => transaction,
            (false, Err(_)) => return Ok(()),
        };
        if handle.pool().get(&missing.id()).is_none() {
            handle.submit(missing).await.map_err(|refused| undecided(ChainRpcError::from(refused).into()))?;
        }
        Ok(())
    }
}
