//! The stages of anchoring. Tests stop an anchoring process at each of them, as if it died there; a node has no observer.

use std::fmt::Debug;

use async_trait::async_trait;

/// A stage that a commitment passes on its way to the chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum AnchorStage {
    /// The contract was asked for the ends of the pending streams.
    Asked,
    /// A transaction is signed and not recorded in the store.
    Signed,
    /// The transaction is recorded and not broadcast.
    Recorded,
    /// The transaction is broadcast.
    Broadcast,
    /// The transaction's receipt was read and is not recorded.
    ReceiptSeen,
    /// The transaction is recorded as mined.
    MinedRecorded,
    /// The transaction was found to be final, which is not recorded.
    FinalSeen,
    /// The commitments are marked as anchored.
    Anchored,
}

impl AnchorStage {
    /// All stages, in their order.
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

/// A test's observer, which can hold the anchoring process at a stage.
#[async_trait]
pub trait StageObserver: Debug + Send + Sync + 'static {
    /// The process has reached `stage`; it continues when this returns.
    async fn reached(&self, stage: AnchorStage);
}
