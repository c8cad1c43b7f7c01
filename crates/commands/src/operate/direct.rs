//! Opens the store directly, for commands that work on the database without going through a node.
//!
//! A shared database may be used while nodes run. The embedded one belongs to a single process, so the
//! command locks its data folder.

use std::sync::Arc;

use bowline_node::{Config, DataFolder, open_and_upgrade_store};
use bowline_store::{
    AppliedMigration, Diagnostics, EventLogStore, PostgresInspector, SqliteInspector, StoreError,
};
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::output;

use crate::operate::startup_errors::{data_folder_failure, store_open_failure};

/// An open store, with the lock on its data folder if it is embedded.
#[derive(Debug)]
pub struct DirectlyOpenedStore {
    pub store: Arc<dyn EventLogStore>,
    _folder: Option<DataFolder>,
}

impl DirectlyOpenedStore {
    /// Opens the configured store, and returns it with the migrations that were applied (only if `migrate` is
    /// set).
    pub async fn open(config: &Config, migrate: bool) -> Result<(Self, Vec<AppliedMigration>), CommandError> {
        let take = || DataFolder::open(&config.data).map_err(|error| data_folder_failure(&error));
        let folder = match config.store.url {
            None => Some(take()?),
            Some(_) => None,
        };
        let opened =
            Box::pin(open_and_upgrade_store(config, folder.as_ref(), migrate, &output::print_message)).await;
        let (store, applied) = opened.map_err(|error| store_open_failure(&error))?;
        if let Some(files) = bowline_node::open_archive(&config.archive).map_err(CommandError::usage)? {
            bowline_store::archive::attach(&store.engine(), files);
        }
        Ok((Self { store, _folder: folder }, applied))
    }

    /// Finishes the pending work and closes the store.
    pub async fn close(self) {
        self.store.close().await;
    }
}

/// A read-only connection that works while nodes run; `None` if the SQLite file does not exist.
pub(super) async fn open_diagnostics(config: &Config) -> Result<Option<Arc<dyn Diagnostics>>, CommandError> {
    let file = DataFolder::database_in(&config.data);
    let schema = bowline_node::schema();
    let opened = match &config.store.url {
        Some(url) => PostgresInspector::connect(url.reveal(), schema).await,
        None if file.is_file() => SqliteInspector::open(&file, schema).await,
        None => return Ok(None),
    };
    opened.map(Some).map_err(unreadable_store_error)
}

pub(super) fn unreadable_store_error(error: StoreError) -> CommandError {
    CommandError::new(CommandExitCode::Unreachable, error.to_string())
        .with_hint("check DATABASE_URL, and that the database is running")
}
