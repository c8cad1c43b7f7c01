//! Support for test suites that run on both engines: an empty database for each test, and signed events to fill it.
//!
//! [`conformance!`] makes a test `sqlite::name` and a test `postgres::name` of each async function of a [`TestDatabase`]. It
//! is a dev-dependency only; a failure here fails the test, so it panics with the reason.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test's support fails the test")]

mod costs;
mod database;
pub mod events;
mod openapi;
mod ports;
mod server_database;
mod tripwire;

pub use bowline_neighbours::from_xtask;
pub use costs::FILLED_ROWS;
pub use database::{Engine, TestDatabase, run, run_with, soon, until};
pub use openapi::assert_openapi_is_current;
pub use ports::free_port;
pub use server_database::ServerDatabase;
pub use tripwire::Tripwire;

/// Makes tests of async functions that take an `Arc<TestDatabase>`: `conformance! { SCHEMA; file { name, name, } }`, once on
/// each engine. `SCHEMA` is an expression for the store's tables.
#[allow(clippy::crate_in_macro_def, reason = "the tests are functions of the crate that calls it")]
#[macro_export]
macro_rules! conformance {
    ($schema:expr; $($file:ident { $($name:ident,)* })*) => {
        mod sqlite {
            $($(
                #[test]
                fn $name() {
                    $crate::run_with($crate::Engine::Sqlite, $schema, crate::$file::$name);
                }
            )*)*
        }

        mod postgres {
            $($(
                #[test]
                fn $name() {
                    $crate::run_with($crate::Engine::Postgres, $schema, crate::$file::$name);
                }
            )*)*
        }
    };
}
