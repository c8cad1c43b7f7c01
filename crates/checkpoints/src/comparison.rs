//! Compares the log with what its witnesses have seen, before any entry is appended.
//!
//! Only the log's own signature proves that it was once longer, so a witness cannot stop the log with an
//! unsigned claim. After a restore that left no record of the log's length, the burden of proof is reversed:
//! the log waits until the witnesses confirm that it is complete.

use bowline_store::StoreError;
use bowline_tlog::SignedCheckpoint;
use futures_util::future::join_all;

use crate::WitnessConfig;
use crate::log::CheckpointLogService;
use crate::witnesses::{WitnessClient, WitnessRejection};

/// One witness's response to the log's checkpoint.
#[derive(Debug)]
pub(crate) enum WitnessVerdict {
    /// The witness cosigned the checkpoint.
    Confirmed,
    /// The witness presented a signed checkpoint of this log that the database lacks. The log has stopped.
    Proven,
    /// The witness claims a different history without proof. The text names the witness and its claim.
    Unsigned(String),
    /// The request failed, or the witness presented a checkpoint under an unknown key. The text names the
    /// witness and the reason.
    Unconfirmed(String),
}

impl WitnessClient {
    /// Submits a checkpoint of the whole log to all witnesses, and returns their verdicts.
    pub(crate) async fn compare(
        &self,
        log: &CheckpointLogService,
        checkpoint: &SignedCheckpoint,
    ) -> Result<Vec<WitnessVerdict>, StoreError> {
        let mut requests = Vec::new();
        for witness in &log.config.witnesses {
            requests.push(self.verdict(log, witness, checkpoint));
        }
        join_all(requests).await.into_iter().collect()
    }

    /// Stops the log if the witness has a signed checkpoint that the database lacks. Returns `None` if it
    /// presents no unknown checkpoint.
    pub(crate) async fn check_published_checkpoints(
        &self,
        log: &CheckpointLogService,
        witness: &WitnessConfig,
    ) -> Result<Option<WitnessVerdict>, StoreError> {
        let published = self.checkpoints(witness, &log.origin).await;
        // Retired keys are excluded. They may have leaked, and have signed nothing since their retirement.
        let keys = log.verifier_keys(false).await?;
        let name = witness.key.name();
        let mut verdict = None;
        for checkpoint in published {
            let head = checkpoint.head();
            let state = log.tables.read().await?.state;
            if head.size <= state.size && log.tables.head(head.size).await? == head {
                continue;
            }
            if checkpoint.verified(&keys).is_ok() {
                log.tables.require_tree_with_retry(head).await?;
                tracing::error!(
                    component = "checkpoints",
                    witness = name,
                    size = head.size,
                    "A witness has a signed checkpoint that the database lacks; see `bowline checkpoints status`"
                );
                verdict = Some(WitnessVerdict::Proven);
            } else if verdict.is_none() {
                let reason = format!(
                    "{name}: it has a checkpoint of size {} under a key that this node lacks",
                    head.size
                );
                verdict = Some(WitnessVerdict::Unconfirmed(reason));
            }
        }
        Ok(verdict)
    }

    async fn verdict(
        &self,
        log: &CheckpointLogService,
        witness: &WitnessConfig,
        checkpoint: &SignedCheckpoint,
    ) -> Result<WitnessVerdict, StoreError> {
        let (submitted, published) = tokio::join!(
            self.submit(log, witness, 0, checkpoint),
            self.check_published_checkpoints(log, witness)
        );
        if let Some(verdict) = published? {
            return Ok(verdict);
        }
        let name = witness.key.name();
        Ok(match submitted {
            Ok(_) => WitnessVerdict::Confirmed,
            Err(WitnessRejection::Conflict(claim)) => WitnessVerdict::Unsigned(format!("{name}: {claim}")),
            Err(WitnessRejection::Unreachable(reason) | WitnessRejection::Other(reason)) => {
                WitnessVerdict::Unconfirmed(format!("{name}: {reason}"))
            }
        })
    }
}

/// Fails unless a quorum has responded. Only a witness can reveal that the database and all data folders went back together.
pub(crate) fn require_quorum(verdicts: &[WitnessVerdict], quorum: usize) -> Result<(), StoreError> {
    let silent = verdicts.iter().filter_map(|verdict| match verdict {
        WitnessVerdict::Unconfirmed(reason) => Some(reason.as_str()),
        _ => None,
    });
    let silent: Vec<_> = silent.collect();
    if verdicts.len() - silent.len() >= quorum {
        return Ok(());
    }
    Err(StoreError::Internal(format!(
        "the log continues once a quorum of witnesses has confirmed its size ({})",
        silent.join("; ")
    )))
}

/// Returns the reason why a log of unknown length must wait, with the remedy. `is_accepted` is whether an
/// operator has accepted the loss.
pub(crate) fn wait_reason(verdicts: &[WitnessVerdict], quorum: usize, is_accepted: bool) -> Option<String> {
    const UNKNOWN: &str = "nothing shows how long the log was before the restore";
    if verdicts.is_empty() {
        let problem =
            format!("{UNKNOWN}, and there is no witness to ask; run `bowline rewind accept` to continue it");
        return (!is_accepted).then_some(problem);
    }
    let mut reasons = Vec::new();
    let mut claims = Vec::new();
    for verdict in verdicts {
        match verdict {
            WitnessVerdict::Confirmed | WitnessVerdict::Proven => {}
            WitnessVerdict::Unsigned(claim) => claims.push(claim.as_str()),
            WitnessVerdict::Unconfirmed(reason) => reasons.push(reason.as_str()),
        }
    }
    // Fewer witnesses than the quorum cannot have made a lost checkpoint acceptable to a verifier.
    if claims.len() >= quorum {
        reasons.extend(claims);
    }
    if reasons.is_empty() {
        return None;
    }
    Some(format!(
        "{UNKNOWN}, so every witness must confirm its size; if one is ahead, run `bowline checkpoints recover`, \
         and if one is gone or wrong, remove it from checkpoints.witnesses ({})",
        reasons.join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsigned_witness_claims_block_checkpoint_signing_only_with_a_quorum() {
        let claim = || WitnessVerdict::Unsigned("w".to_owned());
        assert!(wait_reason(&[WitnessVerdict::Confirmed, claim()], 2, false).is_none());
        assert!(wait_reason(&[WitnessVerdict::Confirmed, claim()], 1, false).is_some());
        assert!(wait_reason(&[WitnessVerdict::Confirmed, claim(), claim()], 2, false).is_some());
    }

    #[test]
    fn accepting_data_loss_does_not_bypass_witness_confirmation() {
        let silent = [WitnessVerdict::Confirmed, WitnessVerdict::Unconfirmed("w".to_owned())];
        assert!(wait_reason(&silent, 2, true).is_some());
        assert!(wait_reason(&[], 0, false).is_some());
        assert!(wait_reason(&[], 0, true).is_none());
    }
}
