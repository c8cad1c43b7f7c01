//! The response bodies of the anchor routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::routes::anchor_requests::{AnchorResponse, AnchorVerificationResponse};
pub use crate::routes::operate::{AnchorContract, UnblockedStreams};
pub use crate::routes::rows::{
    AnchorAttempt, AnchorHistory, AnchorPage, CommitmentAnchor, SignedAnchorTransaction,
};
