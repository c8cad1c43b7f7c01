//! The response bodies of the indexer's routes, for clients to deserialize.
//!
//! A member that an earlier release does not send needs a serde default.

pub use crate::routes::events::{ChainElsewhere, ChainEvent, IndexedChain, IndexerState};
pub use crate::routes::rescans::Rescan;
pub use crate::{ChainState, ChainStatus};
