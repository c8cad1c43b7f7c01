//! Leases, which give one process at a time the right to do a job.
//!
//! A lease is a row with an epoch that increases whenever the holder changes. A write made under a lease
//! fails with [`StoreError::LeaseLost`] once another process holds it, so a process that was paused does no
//! harm when it resumes.

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;
use std::time::Duration;

use bowline_runtime::async_trait;
use bowline_types::Timestamp;
use uuid::Uuid;

use crate::StoreError;

/// The right to do a job, held by one process at a time.
///
/// A write under a lease that another process has since taken fails with [`crate::StoreError::LeaseLost`], so
/// a process that was paused does no harm when it resumes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lease {
    /// The name of the job.
    pub name: String,
    /// The holder.
    pub holder: Uuid,
    /// Increases whenever the holder changes.
    pub epoch: u64,
    /// When the lease expires, according to the database's clock.
    pub expires_at: Timestamp,
}

/// Storage for leases.
#[async_trait]
pub trait LeaseStore: Debug + Send + Sync + 'static {
    /// Acquires a lease for `ttl` from now, if it is free, expired or already held by `holder`. Returns
    /// `None` if another process holds it. The epoch increases when the holder changes. A store that belongs
    /// to a single process always grants the lease, because any earlier holder has exited. `now` is used
    /// where the database has no clock of its own.
    async fn acquire_lease(
        &self,
        name: &str,
        holder: Uuid,
        ttl: Duration,
        now: Timestamp,
    ) -> Result<Option<Lease>, StoreError>;

    /// Releases a lease, after which writes under it fail. Does nothing if the holder no longer has it.
    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError>;

    /// Returns the lease and its holder, even if it has expired, or `None` if it was released.
    async fn lease(&self, name: &str) -> Result<Option<Lease>, StoreError>;
}

/// The error for a write under a lease that another holder has taken over. Nothing was written.
pub(crate) fn lease_lost_error(lease: &Lease) -> StoreError {
    StoreError::LeaseLost(lease.name.clone())
}
