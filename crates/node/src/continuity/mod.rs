//! Detects that the database has been rewound, records the loss, and reapplies restrictions such as
//! revocations.
//!
//! A running node only detects a loss and halts (`watch`). Recording and carry-over happen at startup
//! (`startup`, `record`), so a node must restart to leave the halted state. The restart also discards
//! everything that it cached from the lost history.
//!
//! A *mark* is the last acknowledged event of a stream. The *ledger* keeps marks and restrictions outside the
//! database. The *inbox* is the table through which they reach the database after a loss.

mod arrival;
mod keys;
mod record;
mod replaced;
mod rules;
mod startup;
mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_runtime::Clock;
use bowline_store::continuity::epochs::{self, ContinuityStatus};
use bowline_store::continuity::{
    AcknowledgedEventPosition, CarryOverTable, ContinuityEntry, ContinuityEpoch, ContinuityLedger, FENCE,
    RestoreRule, inbox, marks,
};
use bowline_store::{ChangeKind, Engine, EventLogStore, StoreError};
use bowline_subsystem::CarryOverHandler;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub(crate) use self::arrival::{StoreTakeoverReasons, is_later_installation};
pub(crate) use self::replaced::{ReplacedStoreData, read_replaced_store};
pub use self::rules::restore_rules;
pub(crate) use self::startup::ContinuityStartup;
pub(crate) use self::watch::ContinuityMonitor;

/// The subfolder of the data folder that a restore never replaces.
pub(crate) const FOLDER: &str = "continuity";
/// The node's ledger in that folder.
pub(crate) const LEDGER_FILE: &str = "ledger.db";

/// The kind of the ledger entry that stores [`DatabaseBaseline`].
const BASELINE_KIND: &str = "memory";
/// The kind of the inbox entry that marks a restore.
const RESTORE_MARKER_KIND: &str = "restored";
/// The kind of the inbox entries that name a source of carried-over data. The value is the ID of an epoch
/// that the source knew, if any.
const SOURCE_KIND: &str = "source";
/// The source key of the store that a restore replaced.
const REPLACED_STORE: &str = "replaced_store";
/// The version of the replaced store's source entry if the restore copied that store's action calls. Earlier
/// releases, and builds without named actions, write 1.
const VERSION_WITH_CALLS: i64 = 2;
/// The source key of a node's own continuity folder.
const OWN_FOLDER: &str = "continuity";

/// A node's ledger and its database.
#[derive(Debug)]
pub(crate) struct DatabaseContinuity {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    ledger: ContinuityLedger,
    baseline: DatabaseBaseline,
}

/// The state that the ledger stores about the database as a whole.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DatabaseBaseline {
    /// The latest epoch that this node has served.
    epoch: Option<Uuid>,
    /// The change counters of restrictions. They reveal a loss that includes no event.
    counters: BTreeMap<String, u64>,
    /// Whether this node detected a loss while running.
    is_halted: bool,
}

impl DatabaseBaseline {
    fn is_ahead_of(&self, status: &ContinuityStatus) -> bool {
        counters()
            .any(|kind| self.counters.get(kind.as_str()).is_some_and(|known| *known > status.counter(kind)))
    }
}

impl DatabaseContinuity {
    /// Makes the database's current state the baseline for later comparisons.
    async fn adopt_baseline(&mut self, status: &ContinuityStatus) -> Result<(), StoreError> {
        self.ledger
            .merge(epochs::EPOCHS_TABLE.kind, status.epochs.iter().map(ContinuityEpoch::to_entry).collect())
            .await?;
        self.baseline = DatabaseBaseline {
            epoch: status.epochs.last().map(|epoch| epoch.id),
            counters: counters().map(|kind| (kind.as_str().to_owned(), status.counter(kind))).collect(),
            is_halted: false,
        };
        self.save_baseline().await
    }

    async fn save_baseline(&self) -> Result<(), StoreError> {
        self.ledger.merge(BASELINE_KIND, vec![ContinuityEntry::new(BASELINE_KIND, 1, &self.baseline)]).await
    }

    /// Whether the database records a loss that is not yet part of this node's baseline.
    async fn has_missed_loss(&self, status: &ContinuityStatus) -> Result<bool, StoreError> {
        let Some(loss) = status.last_loss() else { return Ok(false) };
        Ok(self.ledger.get(epochs::EPOCHS_TABLE.kind, loss.to_entry().key).await?.is_none())
    }

    /// Returns the next page of the ledger's marks that the store has lost, or `None` at the end.
    async fn lost_marks(
        &self,
        store: &dyn EventLogStore,
        after: &mut String,
    ) -> Result<Option<Vec<AcknowledgedEventPosition>>, StoreError> {
        while let Some(page) = self.ledger.page(marks::KIND, after).await? {
            let lost =
                marks::find_lost(store, page.iter().map(ContinuityEntry::parse).collect::<Result<_, _>>()?)
                    .await?;
            if !lost.is_empty() {
                return Ok(Some(lost));
            }
        }
        Ok(None)
    }

    /// Copies the ledger's restrictions into the inbox. `is_ahead` means that the ledger is known to be newer than the database.
    async fn publish_restrictions(
        &self,
        engine: &Engine,
        status: &ContinuityStatus,
        is_ahead: bool,
    ) -> Result<(), StoreError> {
        for CarryOverTable { kind, .. } in tables().chain([epochs::EPOCHS_TABLE]) {
            let mut after = String::new();
            while let Some(mut page) = self.ledger.page(kind, &mut after).await? {
                page.retain(|entry| is_ahead || entry.version != ContinuityEntry::UNVERSIONED);
                inbox::merge(engine, kind, page).await?;
            }
        }
        let mut known = self.baseline.epoch;
        if let Some(first) = status.epochs.first()
            && self.ledger.get(epochs::EPOCHS_TABLE.kind, first.to_entry().key).await?.is_some()
        {
            known = Some(first.id);
        }
        inbox::merge(
            engine,
            SOURCE_KIND,
            Vec::from_iter(known.map(|id| ContinuityEntry::new(OWN_FOLDER, 1, id))),
        )
        .await
    }
}

/// Applies and deletes one subsystem's inbox entries. Entries of subsystems that this build omits remain.
async fn apply_inbox(engine: &Engine, carrier: &dyn CarryOverHandler) -> Result<(), StoreError> {
    for CarryOverTable { kind, .. } in carrier.tables() {
        let mut after = String::new();
        while let Some(page) = inbox::page(engine, kind, &mut after).await? {
            carrier.apply_page(kind, &page).await?;
        }
        if !after.is_empty() {
            inbox::clear(engine, kind).await?;
        }
    }
    Ok(())
}

async fn recover(carriers: &[Arc<dyn CarryOverHandler>]) -> Result<(), StoreError> {
    for carrier in carriers {
        carrier.recover().await?;
    }
    Ok(())
}

/// Returns the restriction tables of the event log and of all subsystems.
fn tables() -> impl Iterator<Item = CarryOverTable> {
    let carried: Vec<_> = restore_rules().flat_map(RestoreRule::carried).copied().collect();
    carried.into_iter()
}

fn counters() -> impl Iterator<Item = ChangeKind> {
    tables().map(|table| table.change_kind).chain([FENCE])
}
