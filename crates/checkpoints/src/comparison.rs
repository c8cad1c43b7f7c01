//! Compares the log with what its witnesses have seen, before it grows.
//!
//! Only the log's own signature proves that it was longer, so no witness can stop it with a mere claim. After a restore that left
//! no record of the log's length, the burden is reversed: the log waits until the witnesses confirm that it is complete.

use bowline_store::StoreError;
use bowline_tlog::SignedCheckpoint;
use futures_util::future::join_all;

use crate::WitnessConfig;
use crate::log::Log;
use crate::witnesses::{Rejection, WitnessClient};

/// What one witness says about the log's checkpoint.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// It cosigned the checkpoint.
    Confirmed,
    /// It showed a checkpoint of this log that the database lacks. The log has stopped.
    Proven,
    /// It claims another history, and shows nothing. The text names it and its claim.
    Unsigned(String),
    /// It cannot be asked, or it shows a checkpoint under an unknown key. The text names it and the reason.
    Unconfirmed(String),
}

impl WitnessClient {
    /// Asks all witnesses about a checkpoint of the whole log.
    pub(crate) async fn compare(
        &self,
        log: &Log,
        checkpoint: &SignedCheckpoint,
    ) -> Result<Vec<Verdict>, StoreError> {
        let mut requests = Vec::new();
        for witness in &log.config.witnesses {
            requests.push(self.verdict(log, witness, checkpoint));
        }
        join_all(requests).await.into_iter().collect()
    }

    /// Stops the log if the witness has a checkpoint of it that the database lacks. `None` if it shows no such checkpoint.
    pub(crate) async fn inspect(
        &self,
        log: &Log,
        witness: &WitnessConfig,
    ) -> Result<Option<Verdict>, StoreError> {
        let shown = self.checkpoints(witness, &log.origin).await;
        // A retired key may have leaked, and has signed nothing that is newer than its retirement.
        let keys = log.verifier_keys(false).await?;
        let name = witness.key.name();
        let mut verdict = None;
        for checkpoint in shown {
            let head = checkpoint.head();
            let state = log.tables.read().await?.state;
            if head.size <= state.size && log.tables.head(head.size).await? == head {
                continue;
            }
            if checkpoint.verified(&keys).is_ok() {
                log.tables.require_latest(head).await?;
                tracing::error!(
                    component = "checkpoints",
                    witness = name,
                    size = head.size,
                    "A witness has a signed checkpoint that the database lacks; see `bowline checkpoints status`"
                );
                verdict = Some(Verdict::Proven);
            } else if verdict.is_none() {
                let reason = format!(
                    "{name}: it has a checkpoint of size {} under a key that this node lacks",
                    head.size
                );
                verdict = Some(Verdict::Unconfirmed(reason));
            }
        }
        Ok(verdict)
    }

    async fn verdict(
        &self,
        log: &Log,
        witness: &WitnessConfig,
        checkpoint: &SignedCheckpoint,
    ) -> Result<Verdict, StoreError> {
        let (submitted, shown) =
            tokio::join!(self.submit(log, witness, 0, checkpoint), self.inspect(log, witness));
        if let Some(verdict) = shown? {
            return Ok(verdict);
        }
        let name = witness.key.name();
        Ok(match submitted {
            Ok(_) => Verdict::Confirmed,
            Err(Rejection::Conflict(claim)) => Verdict::Unsigned(format!("{name}: {claim}")),
            Err(Rejection::Unreachable(reason) | Rejection::Other(reason)) => {
                Verdict::Unconfirmed(format!("{name}: {reason}"))
            }
        })
    }
}

/// Why a log of unknown length must wait, with the remedy. `is_accepted` says whether an operator has accepted the loss.
pub(crate) fn objection(verdicts: &[Verdict], quorum: usize, is_accepted: bool) -> Option<String> {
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
            Verdict::Confirmed | Verdict::Proven => {}
            Verdict::Unsigned(claim) => claims.push(claim.as_str()),
            Verdict::Unconfirmed(reason) => reasons.push(reason.as_str()),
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
    fn only_a_quorum_of_unsigned_claims_stops_the_log() {
        let claim = || Verdict::Unsigned("w".to_owned());
        assert!(objection(&[Verdict::Confirmed, claim()], 2, false).is_none());
        assert!(objection(&[Verdict::Confirmed, claim()], 1, false).is_some());
        assert!(objection(&[Verdict::Confirmed, claim(), claim()], 2, false).is_some());
    }

    #[test]
    fn acceptance_overrides_no_witness() {
        let silent = [Verdict::Confirmed, Verdict::Unconfirmed("w".to_owned())];
        assert!(objection(&silent, 2, true).is_some());
        assert!(objection(&[], 0, false).is_some());
        assert!(objection(&[], 0, true).is_none());
    }
}
