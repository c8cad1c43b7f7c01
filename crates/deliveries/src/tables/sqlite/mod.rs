//! Native statements on jobs, attempts and circuit breakers in SQLite.
//! What both stores decide alike is in `breaking` and `queueing`.

pub(crate) mod breakers;
pub(super) mod claims;
pub(crate) mod facts;
pub(super) mod giving_up;
pub(crate) mod insert;
pub(super) mod keeping;
pub(crate) mod ordering;
mod rows;
