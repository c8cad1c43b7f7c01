//! Why a consumer's request is refused.

use bowline_store::StoreError;

/// A refusal, or the store's failure.
#[derive(Debug, thiserror::Error)]
pub enum ConsumerError {
    /// There is none of that name, or it was replaced during the request.
    #[error("there is no consumer `{name}`")]
    Absent {
        /// The name.
        name: String,
    },
    /// There is one of that name with another stream or other filters.
    #[error("consumer `{name}` already exists with a different stream or filters")]
    Exists {
        /// The name.
        name: String,
    },
    /// The tenant is at its limit.
    #[error("the tenant has reached its limit of {max} consumers")]
    TooMany {
        /// The limit.
        max: u64,
    },
    /// A credential for single stores has its share of the tenant's consumers.
    #[error(
        "this credential's stores are limited to {max} consumers: the remainder is reserved for the tenant's other stores"
    )]
    ShareUsed {
        /// The share.
        max: u64,
    },
    /// The reader's batch is another reader's by now, or the cursor was reset.
    #[error(
        "the token does not hold a lease: another reader has taken over the batch, or the consumer was reset"
    )]
    LeaseLost,
    /// The number is behind the batch.
    #[error("the batch ends with event {last}")]
    BeyondBatch {
        /// The number of the batch's last event.
        last: u64,
    },
    /// The number is behind the event that comes next.
    #[error("the stream's last event is {head}; the maximum is {}", .head.saturating_add(1))]
    BeyondHead {
        /// The number of the stream's last event.
        head: u64,
    },
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}
