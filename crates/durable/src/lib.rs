//! Durable files outside the SQL store: the redb databases, snapshots and modules of the chain and the
//! agents.
//!
//! Linux may discard dirty pages when a sync fails, and then report success for the next sync. A failed sync
//! is therefore never retried: it is logged, and the databases in that folder reject writes until the process
//! restarts. Opening a database evicts its cached pages, so that recovery sees what is on the disk. This
//! crate is independent of any table or record format.

#[cfg(feature = "redb")]
mod backend;
#[cfg(feature = "redb")]
mod database;
mod sync;

#[cfg(feature = "redb")]
pub use database::{IntegrityCheck, copy_table, is_corruption, open};
pub use sync::{move_into_place, replace_file, sync_failure, sync_folder, write_file};
