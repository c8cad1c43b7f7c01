//! The response bodies of the census routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::routes::{CensusPage, CensusType};
