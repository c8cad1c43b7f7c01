//! The programs of the products that Bowline replaces, with their command lines and settings files.
//!
//! The binary runs one of them when it is invoked under that program's name. They translate their options and
//! reuse the commands of `bowline`.

#[cfg(feature = "chain")]
pub mod accucli;
#[cfg(feature = "chain")]
pub mod accumen;
#[cfg(feature = "chain")]
pub mod accustress;
pub mod admin;
#[cfg(feature = "agents")]
pub mod caxton;
#[cfg(feature = "casper")]
pub mod sidecar;

#[cfg(all(test, feature = "agents", feature = "casper", feature = "chain"))]
mod interface;
