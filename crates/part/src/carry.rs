//! Carry-over: the restrictions of a part that a restore or a rewind must not undo.
//!
//! The node copies the part's [`Part::carried_tables`](crate::Part::carried_tables), and returns their entries before it serves.

use async_trait::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{CarriedTable, Entry};

/// Applies a part's entries. It MUST work in a process with any role, in which none of the part's tasks runs.
#[async_trait]
pub trait CarryOver: std::fmt::Debug + Send + Sync {
    /// The tables, in the order in which they are applied.
    fn tables(&self) -> &'static [CarriedTable];

    /// Applies one entry. It MUST be idempotent, MUST ignore an entry that is older than the database, and MUST grant nothing.
    async fn apply(&self, kind: &str, entry: &Entry) -> Result<(), StoreError>;

    /// Applies a page of entries.
    async fn apply_page(&self, kind: &str, entries: &[Entry]) -> Result<(), StoreError> {
        for entry in entries {
            self.apply(kind, entry).await?;
        }
        Ok(())
    }

    /// Gives the database what only the part's own files in this node remember. It is called at every start, before the node
    /// serves, and after a promotion.
    async fn recover(&self) -> Result<(), StoreError> {
        Ok(())
    }

    /// Ends all sessions and invitations, once per loss.
    async fn end_sessions(&self) -> Result<(), StoreError> {
        Ok(())
    }
}
