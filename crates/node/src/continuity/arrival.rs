//! Determines whether a data folder and a store belong to the same installation.
//!
//! After all data is lost, the nodes usually run on an empty store before the backup is restored. What they
//! generated and recorded during that time is unrelated to the restored store, and must not replace any of
//! it.

use bowline_store::StoreError;
use bowline_store::continuity::epochs::{self, ContinuityStatus, EpochCause};
use bowline_store::continuity::{ContinuityEpoch, ContinuityLedger, DatabaseServerState, inbox};
use bowline_types::Timestamp;

use super::{DatabaseContinuity, RESTORE_MARKER_KIND};

/// A node's first start on a store that may have been used with other keys. It is restored, or of an earlier installation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoreTakeoverReasons {
    /// Whether the store was restored or reloaded.
    pub(crate) is_restored: bool,
    /// Whether the data folder belongs to an installation that began after the store's.
    pub(crate) is_later_installation: bool,
    /// Whether the data folder has served this store before it was restored.
    pub(crate) is_known_store: bool,
}

impl DatabaseContinuity {
    /// Detects a first start on a restored store or on another installation's store. Returns `None` if this
    /// node continues to serve the store, or joins it in normal operation.
    pub(super) async fn detect_first_start(
        &self,
        status: &ContinuityStatus,
        server: &DatabaseServerState,
    ) -> Result<Option<StoreTakeoverReasons>, StoreError> {
        let first = status.epochs.first();
        let kinds = inbox::kinds(&self.store.engine()).await?;
        let is_unrecorded = kinds.iter().any(|kind| kind == RESTORE_MARKER_KIND || kind == inbox::RELOADED)
            || status.epochs.last().is_some_and(|epoch| server.identity.is_reload_of(&epoch.server));
        if let Some(first) = first
            && self.ledger.get(epochs::EPOCHS_TABLE.kind, first.to_entry().key).await?.is_some()
        {
            let is_restored = is_unrecorded || self.has_missed_loss(status).await?;
            let arrival =
                StoreTakeoverReasons { is_restored, is_later_installation: false, is_known_store: true };
            return Ok(is_restored.then_some(arrival));
        }
        // A data folder that predates a restore needs the key check, even if its node starts long after the
        // restore.
        let began_at = began_at(&history(&self.ledger).await?);
        let is_recent_restore = |epoch: &ContinuityEpoch| {
            matches!(epoch.cause, EpochCause::Restore | EpochCause::Reload)
                && (epoch.accepted_by.is_none() || began_at.is_some_and(|began_at| began_at < epoch.at))
        };
        let arrival = StoreTakeoverReasons {
            is_restored: is_unrecorded || status.epochs.iter().any(is_recent_restore),
            is_later_installation: is_later_installation(&self.ledger, first).await?,
            is_known_store: false,
        };
        Ok((arrival.is_restored || arrival.is_later_installation).then_some(arrival))
    }
}

/// Returns whether the history in `source` began after, and independently of, the store whose first epoch is
/// `first`.
pub(crate) async fn is_later_installation(
    source: &ContinuityLedger,
    first: Option<&ContinuityEpoch>,
) -> Result<bool, StoreError> {
    let Some(first) = first else { return Ok(false) };
    let history = history(source).await?;
    let is_related =
        history.iter().any(|epoch| epoch.id == first.id || epoch.abandoned.contains_key(&first.id));
    Ok(!is_related && began_at(&history).is_some_and(|began_at| began_at > first.at))
}

async fn history(ledger: &ContinuityLedger) -> Result<Vec<ContinuityEpoch>, StoreError> {
    let mut history = Vec::new();
    let mut after = String::new();
    while let Some(page) = ledger.page(epochs::EPOCHS_TABLE.kind, &mut after).await? {
        for entry in page {
            history.push(entry.parse()?);
        }
    }
    Ok(history)
}

fn began_at(history: &[ContinuityEpoch]) -> Option<Timestamp> {
    history.iter().flat_map(|epoch| epoch.abandoned.values().chain([&epoch.at])).min().copied()
}
