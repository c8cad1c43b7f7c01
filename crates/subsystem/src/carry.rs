//! Carry-over preserves the restrictions of a subsystem that a restore or a rewind must not undo.
//!
//! The node copies the subsystem's carried tables ([`Subsystem::restore_rules`](crate::Subsystem::restore_rules)), and
//! reapplies their entries before it serves requests.

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry};

/// Reapplies a subsystem's carried-over entries after a restore or rewind. It MUST work in a process with
/// any role, including one in which none of the subsystem's tasks runs.
#[async_trait]
pub trait CarryOverHandler: std::fmt::Debug + Send + Sync {
    /// The tables, in the order in which they are applied.
    fn tables(&self) -> &'static [CarryOverTable];

    /// Applies one entry. It MUST be idempotent, MUST ignore an entry that is older than the database, and MUST grant nothing
    /// that the lost history did not.
    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError>;

    /// Applies a page of entries.
    async fn apply_page(&self, kind: &str, entries: &[ContinuityEntry]) -> Result<(), StoreError> {
        for entry in entries {
            self.apply(kind, entry).await?;
        }
        Ok(())
    }

    /// Restores to the database what is recorded only in the subsystem's own files on this node. It is called
    /// at every startup before the node serves requests, and after a promotion.
    async fn recover(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Ends all sessions and invitations, once for each loss of data.
    async fn end_sessions(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
