//! The response bodies of the sidecar's status and prune routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::backfilled::BackfilledBlockRanges;
pub use crate::handle::CasperNodeStatus;
pub use crate::retention::{CasperPayloadStats, CasperPruneResult};
pub use crate::routes::CasperStatus;
pub use crate::tables::{BlockHeightRange, StoredBlockHeights};
