//! The audit of jobs, attempts and circuit breakers.
//!
//! It reads one moment of the store and changes nothing. Whether a job's event and its id are right is its owner's audit to
//! say.

pub use crate::tables::audit::{QueueBreak, QueueFault, breaks};
