//! Followers of the line that keep rows of their own in its database.
//!
//! A [`Projection`] turns a page of events into [`Effects`]; a [`Projector`] writes them and moves the follower's
//! cursor in one transaction, under a lease, so a crash neither loses nor doubles effects (invariant 5). The
//! projector reports its lag, retries failures, and sets an event aside as a dead letter where the subsystem asks for
//! that. [`Leader`] is the loop of the lease alone, for work that is no projection. This crate knows no event type
//! and no table.

mod aside;
mod contract;
mod leader;
mod metrics;
mod projector;

pub use aside::Aside;
pub use contract::{Effects, Kind, ProjectError, Projection, effects};
pub use leader::{Leader, Term};
pub use projector::{NotRebuildable, Projector, RebuildError, Settings};
