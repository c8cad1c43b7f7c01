//! The response bodies of the sidecar's status and prune routes, for clients to deserialize.
//!
//! A member that an earlier release does not send needs a serde default.

pub use crate::backfilled::Backfilled;
pub use crate::handle::NodeStatus;
pub use crate::retention::{Payloads, Pruned};
pub use crate::routes::CasperStatus;
pub use crate::tables::{Gap, Heights};
