//! The `explain` stages for a chain event, and for a transaction from the pool to the external ledger.
//!
//! Each stage is looked up on request, so a block that the chain has abandoned is reported as such. A
//! step that has not happened is reported as pending, with its precondition.

use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource, LifecycleStepStatus};
use bowline_runtime::{async_trait, compute};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::block_log::CHAIN_ENTITY;
use crate::config::ChainNodeMode;
use crate::execution::{account, cost_max};
use crate::model::{Account, Address, Height, SignedHeader, SignedTransaction, TxId};
use crate::receipts::{missing_receipt_error, parse_id};
use crate::rpc::ChainRpcError;
use crate::service::Chain;

/// Explains the events of one chain.
#[derive(Debug)]
pub(crate) struct ChainEventExplainer(pub(crate) Chain);

/// The payload fields that are needed to explain a chain event. Every chain event has a height.
#[derive(Debug, Deserialize)]
struct ChainEventFields {
    height: Height,
    contract: Option<Address>,
    event_type: Option<String>,
    transaction: Option<TxId>,
    sequencer: Option<Account>,
}

#[async_trait]
impl LifecycleStepSource for ChainEventExplainer {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let chain = &self.0;
        let event = &subject.event;
        if event.envelope.stream != chain.handle.ledger().line.stream() {
            return Ok(Vec::new());
        }
        let Ok(fields) = serde_json::from_str::<ChainEventFields>(event.envelope.payload.text()) else {
            return Ok(Vec::new());
        };
        let mut steps = Vec::new();
        if let (Some(contract), Some(transaction)) = (&fields.contract, &fields.transaction) {
            let kind = fields.event_type.as_deref().unwrap_or_default();
            let summary = format!("contract {contract} emitted `{kind}` in transaction {transaction}");
            steps.push(
                LifecycleStep::done("reported", None, summary)
                    .with_detail("contract", contract)
                    .with_detail("transaction", transaction),
            );
        }
        steps.push(chain_membership_stage(chain, event, &fields));
        steps.extend(external_anchor_stage(chain, fields.height).await);
        Ok(steps)
    }
}

/// Builds the stage that reports whether the event's block is still part of the chain.
fn chain_membership_stage(chain: &Chain, event: &StoredEvent, fields: &ChainEventFields) -> LifecycleStep {
    const NAME: &str = "in_chain";
    let id = chain.handle.chain();
    let height = fields.height;
    let state = chain.handle.state();
    let Some(header) = state.header_at(height) else {
        return LifecycleStep::pending(
            NAME,
            format!("this node has not executed block {height} of chain {id} yet"),
        )
        .with_detail("height", height);
    };
    let number = event.receipt.sequence_number;
    // Block events also have a `sequencer` field, so the entity type identifies a handover.
    if event.envelope.entity_type == CHAIN_ENTITY
        && let Some(sequencer) = fields.sequencer.as_ref()
    {
        let summary = format!("{sequencer} produces the blocks of chain {id} after block {height}");
        return LifecycleStep::done(NAME, None, summary)
            .with_detail("height", height)
            .with_detail("sequencer", sequencer);
    }
    // The chain's first block has no recorded position in the event log.
    let is_there =
        state.block_log_position(height).is_none_or(|place| (place.first..=place.last).contains(&number));
    match is_there {
        true => block_stage(NAME, &header, format!("it belongs to block {height} of chain {id}")),
        false => {
            let summary = format!("chain {id} was reorged and now has a different block {height}");
            LifecycleStep::failed(NAME, None, summary)
                .with_detail("height", height)
                .with_detail("block_hash", &header.header.hash())
        }
    }
}

fn block_stage(name: &'static str, signed: &SignedHeader, summary: String) -> LifecycleStep {
    let header = &signed.header;
    let time = Timestamp::from_micros(header.time_ns.div_euclid(1_000));
    LifecycleStep::done(name, Some(time), summary)
        .with_detail("height", header.height)
        .with_detail("block_hash", &header.hash())
        .with_detail("sequencer", &header.sequencer)
        .with_detail("epoch", header.epoch)
}

/// Builds the stage that reports whether this block, or a descendant of it, is anchored on the external
/// ledger. Returns `None` if the bridge is disabled.
async fn external_anchor_stage(chain: &Chain, height: Height) -> Option<LifecycleStep> {
    const NAME: &str = "anchored_outside";
    let stats = chain.bridge.stats().await;
    if !stats.enabled {
        return None;
    }
    let anchor = stats.last_anchor.filter(|anchor| anchor.height >= height);
    Some(match anchor {
        Some(anchor) => {
            let summary =
                format!("it is covered by the header of block {} on the external ledger", anchor.height);
            LifecycleStep::done(NAME, Some(anchor.time), summary)
                .with_detail("height", anchor.height)
                .with_detail("transaction", &anchor.transaction)
        }
        None => {
            let error =
                stats.last_error.map(|error| format!("; the last error was: {error}")).unwrap_or_default();
            LifecycleStep::pending(
                NAME,
                format!("no header at or after its block has been anchored yet{error}"),
            )
        }
    })
}

/// A transaction's lifecycle.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TransactionLife)]
pub struct TransactionLifecycle {
    /// The transaction ID.
    pub hash: String,
    /// `pending` while it waits for a block, else `included`.
    pub state: String,
    /// The steps, in order.
    pub chapters: Vec<TransactionStage>,
}

/// A step in a transaction's lifecycle.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = TransactionStep)]
pub struct TransactionStage {
    /// `received`, `included`, `executed`, `on_the_line`, `final`, `anchored_outside` or `done_outside`.
    pub name: String,
    /// `done`, `pending` or `wrong`.
    #[schema(value_type = String)]
    pub status: LifecycleStepStatus,
    /// Its time, if it is known.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub at: Option<Timestamp>,
    /// A human-readable summary.
    pub told: String,
    /// Machine-readable details.
    pub details: Map<String, Value>,
}

impl From<LifecycleStep> for TransactionStage {
    fn from(LifecycleStep { name, status, at, told, details }: LifecycleStep) -> Self {
        Self { name: name.to_owned(), status, at, told, details }
    }
}

/// Returns the lifecycle of the transaction whose ID is `id`, as 64 hex digits.
///
/// # Errors
/// The ID is invalid, the transaction is neither in the pool nor in a block, or the chain cannot be read.
pub(crate) async fn transaction_lifecycle(
    chain: &Chain,
    id: &str,
) -> Result<TransactionLifecycle, ChainRpcError> {
    let id = parse_id(id)?;
    // Check the pool first, so that a transaction that moves from the pool into a block meanwhile is not missed. It may
    // be in both for a while.
    let waiting = chain.handle.shared().pending(id).await?;
    let (state, steps) = match waiting {
        Some(waiting) => ("pending", pending_stages(chain, &waiting)?),
        None => ("included", included_stages(chain, id).await?),
    };
    Ok(TransactionLifecycle {
        hash: id.to_string(),
        state: state.to_owned(),
        chapters: steps.into_iter().map(TransactionStage::from).collect(),
    })
}

/// Builds the stages of a pending transaction, which explain why it is not in a block yet.
fn pending_stages(chain: &Chain, waiting: &SignedTransaction) -> Result<Vec<LifecycleStep>, ChainRpcError> {
    let transaction = waiting.transaction();
    let sender = waiting.sender();
    let state = account(&chain.handle.state().view(), &sender)?;
    let received = LifecycleStep::done("received", None, "this node has stored it on disk")
        .with_detail("sender", &sender)
        .with_detail("nonce", transaction.nonce)
        .with_detail("gas_price", transaction.gas_price);
    let cost = cost_max(transaction);
    let waits_for = if let Some(problem) = chain.health_problem() {
        format!("block production is stalled: {problem}")
    } else if chain.handle.status().mode == ChainNodeMode::Follower {
        "this node is no longer the sequencer and forwards it to the new one".to_owned()
    } else if !waiting.is_unsigned() && transaction.nonce > state.nonce {
        format!("its sender's transaction {} comes first", state.nonce)
    } else if !waiting.is_unsigned() && cost > u128::from(state.balance) {
        format!("its sender's balance is {}, but it may cost {cost}", state.balance)
    } else {
        "it is waiting for an upcoming block; higher-paying transactions go first".to_owned()
    };
    Ok(vec![received, LifecycleStep::pending("included", waits_for)])
}

async fn included_stages(chain: &Chain, id: TxId) -> Result<Vec<LifecycleStep>, ChainRpcError> {
    let state = chain.handle.state().clone();
    let lookup = move || {
        let (height, index) = state.find_transaction(id)?;
        Some((
            state.header_at(height)?,
            index,
            state.receipt(height, index),
            state.block_log_position(height),
        ))
    };
    let Some((header, index, receipt, place)) = compute(lookup).await? else {
        return Err(missing_receipt_error(chain, id, crate::ChainCode::NotFound).await);
    };
    let height = header.header.height;
    let summary = format!("it is at index {index} in block {height}");
    let mut steps = vec![block_stage("included", &header, summary).with_detail("index", index)];
    steps.push(match &receipt {
        None => {
            LifecycleStep::done("executed", None, "its receipt was pruned; see `chain.state.receipts_keep`")
        }
        Some(receipt) => match &receipt.outcome {
            Ok(_) => LifecycleStep::done("executed", None, "it succeeded"),
            Err(failure) => {
                let summary = format!("it failed, and only its fee was charged: {}", failure.message);
                LifecycleStep::failed("executed", None, summary).with_detail("code", failure.code.name())
            }
        }
        .with_detail("gas_used", receipt.gas_used)
        .with_detail("fee", receipt.fee)
        .with_detail("events", receipt.events.len() as u64)
        .with_detail("operations", receipt.operations.len() as u64),
    });
    if let Some(place) = place {
        let stream = chain.handle.ledger().line.stream();
        let summary =
            format!("its block is stored as events {} to {} of the event log", place.first, place.last);
        steps.push(LifecycleStep::done("on_the_line", None, summary).with_detail("stream", &stream));
    }
    let wanted = chain.config.required_followers();
    if height > chain.handle.ledger().final_height() {
        steps.push(LifecycleStep::pending(
            "final",
            format!("too few followers have its block (chain.min_followers is {wanted})"),
        ));
    } else if wanted > 0 {
        steps.push(LifecycleStep::done("final", None, "enough followers have its block"));
    }
    steps.extend(external_anchor_stage(chain, height).await);
    if let Some(receipt) = receipt {
        let written = chain.bridge.network_transaction_ids(height, receipt.index).await?;
        let unfinished = chain.bridge.unfinished_operations(height, &receipt).await?;
        steps.extend(unfinished.iter().map(|(id, problem)| match problem {
 Some(problem) => LifecycleStep::failed("done_outside", None, format!("{id} is a dead letter: {problem}")),
 None => LifecycleStep::pending("done_outside", format!("this node has no record that {id} was executed on Accumulate; check /bridge/stats on the active sequencer")),
}));
        if !written.is_empty() && unfinished.is_empty() {
            let summary =
                "the external ledger has recorded its metadata and executed its contract operations";
            steps.push(
                LifecycleStep::done("done_outside", None, summary)
                    .with_detail("transactions", &written.join(", ")),
            );
        }
    }
    Ok(steps)
}
