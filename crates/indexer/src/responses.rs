//! The response bodies of the indexer's routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::routes::events::{ChainElsewhere, ChainEvent, IndexedChain, IndexerStatusResponse};
pub use crate::routes::rescans::RescanResponse;
pub use crate::{ChainIndexingState, ChainIndexingStatus};
