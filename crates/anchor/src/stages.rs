//! The stages of anchoring. Tests stop the anchoring process at each stage to simulate a crash. A real node
//! has no observer.

use std::fmt::Debug;

use bowline_runtime::async_trait;

/// A stage in the anchoring of a commitment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AnchorStage {
    /// The heads of the pending streams have been read from the contract.
    Asked,
    /// A transaction is signed but not yet recorded in the store.
    Signed,
    /// The transaction is recorded but not yet broadcast.
    Recorded,
    /// The transaction is broadcast.
    Broadcast,
    /// The transaction's receipt has been read but not yet recorded.
    ReceiptSeen,
    /// The transaction is recorded as mined.
    MinedRecorded,
    /// The transaction is known to be final, but this is not yet recorded.
    FinalSeen,
    /// The commitments are marked as anchored.
    Anchored,
}

impl AnchorStage {
    /// All stages, in order.
    pub const ALL: [Self; 8] = [
        Self::Asked,
        Self::Signed,
        Self::Recorded,
        Self::Broadcast,
        Self::ReceiptSeen,
        Self::MinedRecorded,
        Self::FinalSeen,
        Self::Anchored,
    ];
}

/// A test hook that can pause the anchoring process at a stage.
#[async_trait]
pub trait AnchorStageObserver: Debug + Send + Sync + 'static {
    /// Called when the process reaches `stage`. The process continues when this returns.
    async fn reached(&self, stage: AnchorStage);
}
