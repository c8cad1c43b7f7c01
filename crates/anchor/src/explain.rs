//! The `anchored` stage of an event's lifecycle report: whether its commitment is on chain, or what it
//! is waiting for.
//!
//! The stage describes the event's effective commitment, which is the correction if one exists. Final
//! anchors are reported as recorded in the store; `bowline verify anchor` queries the chain itself.

use std::time::Duration;

use crate::tables::{AnchorSend, AnchorSendState, AnchorStreamBlockage, MinedTransactionInfo};
use bowline_event_log::explain::{ExplainedEvent, LifecycleStep, LifecycleStepSource};
use bowline_runtime::async_trait;
use bowline_store::{CommitmentRecord, FinalAnchorRecord, StoreError};

use crate::handle::AnchorHandle;

const NAME: &str = "anchored";

/// Timeout for reading the chain's latest block.
const HEAD_TIME_MAX: Duration = Duration::from_secs(2);

/// Maximum number of blocked streams to search.
const BLOCKED_STREAMS_MAX: usize = 1_000;

/// Reports the anchoring status of an event.
#[derive(Debug)]
pub struct AnchorEventExplainer {
    anchors: AnchorHandle,
}

impl AnchorEventExplainer {
    /// Creates an explainer backed by `anchors`.
    pub fn new(anchors: AnchorHandle) -> Self {
        Self { anchors }
    }

    async fn waiting_stage(&self, record: &CommitmentRecord) -> Result<LifecycleStep, StoreError> {
        let mut sends = self.anchors.sends_of(record.commitment.batch_id).await?;
        let newest = sends.pop();
        let is_under_way =
            |send: &&AnchorSend| matches!(send.state, AnchorSendState::Open | AnchorSendState::Mined);
        if let Some(send) = newest.as_ref().filter(is_under_way) {
            return Ok(self.in_flight_stage(send).await);
        }
        let stream = record.commitment.stream;
        let blocks = self.anchors.blocked_streams(BLOCKED_STREAMS_MAX).await?;
        if let Some(block) = blocks.into_iter().find(|block| block.stream == stream) {
            return Ok(blocked_stage(&block));
        }
        if let Some(void) = newest.filter(|send| send.state == AnchorSendState::Void) {
            return Ok(void_send_stage(&void));
        }
        Ok(match self.anchors.is_configured() {
            true => LifecycleStep::pending(NAME, "its commitment is waiting to be sent to the chain"),
            false => LifecycleStep::pending(
                NAME,
                "its commitment is not anchored: anchoring is not configured on this node",
            ),
        })
    }

    async fn in_flight_stage(&self, send: &AnchorSend) -> LifecycleStep {
        let Some(mined) = send.mined else {
            let summary = "its commitment was sent to the chain but is not mined yet";
            let newest = send.transactions.last().map(|transaction| transaction.tx_hash);
            return with_hash(
                LifecycleStep::pending(NAME, summary).with_detail("chain_id", send.target.chain_id),
                newest,
            );
        };
        let head = tokio::time::timeout(HEAD_TIME_MAX, self.anchors.head_block()).await.ok().flatten();
        let needed = self.anchors.confirmations_needed();
        let block = mined.block_number;
        let step = match head.and_then(|head| head.checked_sub(block)) {
            Some(count) => {
                let summary =
                    format!("its commitment is in block {block}, with {count} of {needed} confirmations");
                LifecycleStep::pending(NAME, summary).with_detail("confirmations", count)
            }
            None => LifecycleStep::pending(
                NAME,
                format!("its commitment is in block {block}, but is not final yet"),
            ),
        };
        with_block_location(step, send.target.chain_id, mined).with_detail("confirmations_needed", needed)
    }
}

#[async_trait]
impl LifecycleStepSource for AnchorEventExplainer {
    async fn lifecycle_steps(&self, subject: &ExplainedEvent) -> Result<Vec<LifecycleStep>, StoreError> {
        let stream = subject.event.envelope.stream;
        let number = subject.event.receipt.sequence_number;
        let Some(record) = self.anchors.commitment_covering(stream, number).await? else {
            return Ok(Vec::new());
        };
        let step = match &record.anchor {
            Some(mark) => final_stage(mark),
            None => self.waiting_stage(&record).await?,
        };
        let step = step.with_detail("batch_id", &record.commitment.batch_id);
        Ok(vec![match &record.commitment.corrects {
            Some(wrong) => step.with_detail("corrects", wrong),
            None => step,
        }])
    }
}

fn final_stage(mark: &FinalAnchorRecord) -> LifecycleStep {
    let block = mark.block_number.map(|block| format!(", in block {block}")).unwrap_or_default();
    let summary = format!("its commitment is on chain {}{block}, and final", mark.chain_id);
    let step =
        LifecycleStep::done(NAME, Some(mark.anchored_at), summary).with_detail("chain_id", mark.chain_id);
    let step = match mark.block_number {
        Some(block) => step.with_detail("block_number", block),
        None => step,
    };
    with_hash(step, mark.tx_hash)
}

fn blocked_stage(block: &AnchorStreamBlockage) -> LifecycleStep {
    let summary = format!("its stream can't be anchored until an operator acts: {}", block.message);
    LifecycleStep::failed(NAME, block.since, summary)
        .with_detail("code", &block.code)
        .with_detail("refused_batch_id", &block.batch_id)
}

fn void_send_stage(void: &AnchorSend) -> LifecycleStep {
    let reason = void.reason.as_deref().unwrap_or("the reason is unknown");
    let summary = format!("its last transaction had no effect, and another will be sent: {reason}");
    let newest = void.transactions.last().map(|transaction| transaction.tx_hash);
    with_hash(
        LifecycleStep::failed(NAME, void.settled_at, summary).with_detail("chain_id", void.target.chain_id),
        newest,
    )
}

fn with_block_location(step: LifecycleStep, chain_id: u64, mined: MinedTransactionInfo) -> LifecycleStep {
    with_hash(
        step.with_detail("chain_id", chain_id).with_detail("block_number", mined.block_number),
        mined.tx_hash,
    )
}

fn with_hash(step: LifecycleStep, tx_hash: Option<bowline_types::EvmHash>) -> LifecycleStep {
    match tx_hash {
        Some(tx_hash) => step.with_detail("tx_hash", &tx_hash),
        None => step,
    }
}

#[cfg(test)]
mod tests {
    use crate::tables::{AnchorSendOrigin, AnchorTarget};
    use bowline_event_log::explain::LifecycleStepStatus;
    use bowline_types::{EvmAddress, EvmHash, Timestamp};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn void_transaction_is_reported_with_its_reason() {
        let void = AnchorSend {
            send_id: Uuid::nil(),
            target: AnchorTarget { chain_id: 5, contract: EvmAddress::default() },
            origin: AnchorSendOrigin::Own,
            sender: EvmAddress::default(),
            nonce: Some(1),
            call: Vec::new(),
            gas_limit: 1,
            state: AnchorSendState::Void,
            created_at: Timestamp::from_micros(1),
            mined: None,
            settled_at: Some(Timestamp::from_micros(2)),
            reason: Some("the block is gone".to_owned()),
            transactions: Vec::new(),
            batch_ids: Vec::new(),
        };
        let step = void_send_stage(&void);
        assert_eq!((step.status, step.at), (LifecycleStepStatus::Wrong, void.settled_at));
        assert!(step.told.contains("the block is gone"), "{step:?}");
    }

    #[test]
    fn anchor_without_transaction_omits_block_number() {
        let anchored_at = Timestamp::from_micros(3);
        let mark = FinalAnchorRecord { chain_id: 7, tx_hash: None, block_number: None, anchored_at };
        let step = final_stage(&mark);
        assert_eq!((step.status, step.at), (LifecycleStepStatus::Done, Some(anchored_at)));
        assert_eq!(step.told, "its commitment is on chain 7, and final");
        let mark = FinalAnchorRecord { tx_hash: Some(EvmHash::new([1; 32])), block_number: Some(9), ..mark };
        let step = final_stage(&mark);
        assert!(step.told.contains("in block 9") && step.details.contains_key("tx_hash"), "{step:?}");
    }
}
