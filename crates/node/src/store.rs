//! Opens the store that the configuration names, and waits for a database that is still starting.
//!
//! No new store is created in an original product's database, or while one of that product's settings cannot be honoured.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::STORAGE_LEVEL;
use bowline_store::{
    AppliedMigration, EventLogStore, PostgresConfig, PostgresStore, SqliteConfig, SqliteStore, StoreError,
    storage_level,
};

use crate::config::StoreConfig;
use crate::original_database::{self, ReplacedProductDatabase};
use crate::subsystem_list::schema;

/// The store could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("the {engine} store could not be opened: {cause}")]
pub struct StoreOpenError {
    /// The name of the database engine.
    pub engine: &'static str,
    /// The underlying error.
    pub cause: StoreError,
    /// The operator's next step, if the cause's kind does not imply it.
    pub remedy: Option<String>,
}

/// The migrations that opening a store may apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MigrationScope {
    None,
    /// Those that create a store or keep its storage level.
    SameLevel,
    AnyLevel,
}

impl MigrationScope {
    /// Whether this is the error of a store that lacks migrations which may be applied.
    fn resolves(self, cause: &StoreError) -> bool {
        let StoreError::NeedsMigration { found, .. } = *cause else { return false };
        match self {
            Self::None => false,
            Self::SameLevel => found == 0 || storage_level::of_schema(found) == STORAGE_LEVEL,
            Self::AnyLevel => true,
        }
    }
}

impl StoreOpenError {
    pub(crate) fn new(config: &StoreConfig, cause: StoreError) -> Self {
        Self { engine: if config.url.is_some() { POSTGRES } else { SQLITE }, cause, remedy: None }
    }
    fn postgres(cause: StoreError) -> Self {
        Self { engine: POSTGRES, cause, remedy: None }
    }

    /// Returns whether the error concerns the embedded store in the data folder.
    pub fn is_embedded(&self) -> bool {
        self.engine == SQLITE
    }
}

/// The name of the embedded engine.
const SQLITE: &str = "SQLite";
const POSTGRES: &str = "PostgreSQL";

/// Opens PostgreSQL if a URL is configured, and the embedded database otherwise. Also returns the migrations
/// that were applied. It never raises the storage level; [`crate::open_and_upgrade_store`] does.
///
/// # Errors
/// The store remained unavailable, or its schema is incompatible.
pub async fn open_store(
    config: &StoreConfig,
    database: PathBuf,
    migrate: bool,
) -> Result<(Arc<dyn EventLogStore>, Vec<AppliedMigration>), StoreOpenError> {
    open_with_scope(config, database, if migrate { MigrationScope::SameLevel } else { MigrationScope::None })
        .await
}

pub(crate) async fn open_with_scope(
    config: &StoreConfig,
    database: PathBuf,
    scope: MigrationScope,
) -> Result<(Arc<dyn EventLogStore>, Vec<AppliedMigration>), StoreOpenError> {
    let Some(url) = &config.url else {
        let (store, applied) = open_sqlite(config, database, scope).await?;
        return Ok((Arc::new(store), applied));
    };
    let postgres = PostgresConfig {
        url: url.reveal().to_owned(),
        connections_max: config.connections_max,
        acquire_ms_max: config.acquire_ms_max,
        statement_ms_max: config.statement_ms_max,
        lock_ms_max: config.lock_ms_max,
        application_name: config.application_name.clone().unwrap_or_else(|| "bowline".to_owned()),
        migrate: false,
        schema: schema(),
    };
    let (store, applied) = retry_until_available(config, || open_postgres(config, &postgres, scope)).await?;
    Ok((Arc::new(store), applied))
}

/// Repeats a step of the startup while the database is unavailable, as often as the settings allow.
pub(crate) async fn retry_until_available<T, F: Future<Output = Result<T, StoreOpenError>>>(
    config: &StoreConfig,
    step: impl Fn() -> F,
) -> Result<T, StoreOpenError> {
    let mut attempt = 1;
    loop {
        match step().await {
            Err(error) if error.cause.retryable() && attempt < config.startup_tries_max => {
                tracing::warn!(component = "node", cause = %error.cause, attempt, "Database not ready, waiting");
                tokio::time::sleep(Duration::from_secs(config.startup_retry_secs)).await;
            }
            result => return result,
        }
        attempt += 1;
    }
}

async fn open_sqlite(
    config: &StoreConfig,
    database: PathBuf,
    scope: MigrationScope,
) -> Result<(SqliteStore, Vec<AppliedMigration>), StoreOpenError> {
    let is_new = !database.exists();
    if is_new {
        reject_unmet_settings(config, SQLITE)?;
    }
    // The first attempt on an existing file changes nothing, and shows its storage level.
    let migrate = is_new && scope != MigrationScope::None;
    let sqlite =
        SqliteConfig { readers: config.readers, migrate, schema: schema(), ..SqliteConfig::new(database) };
    let opened = match SqliteStore::open(sqlite.clone()).await {
        Err(cause) if scope.resolves(&cause) => {
            SqliteStore::open(SqliteConfig { migrate: true, ..sqlite }).await
        }
        opened => opened,
    };
    opened.map_err(|cause| StoreOpenError::new(config, cause))
}

async fn open_postgres(
    config: &StoreConfig,
    postgres: &PostgresConfig,
    scope: MigrationScope,
) -> Result<(PostgresStore, Vec<AppliedMigration>), StoreOpenError> {
    // The first attempt changes nothing, and shows whether the database has a store.
    let cause = match PostgresStore::open(postgres.clone()).await {
        Ok(opened) => return Ok(opened),
        Err(cause) => cause,
    };
    let is_new = matches!(cause, StoreError::NeedsMigration { found: 0, .. });
    // Another product's migrations table has different columns, which surfaces as an internal error.
    if is_new || matches!(cause, StoreError::Internal(_)) {
        let original = original_database::recognize(&postgres.url).await.map_err(StoreOpenError::postgres)?;
        if let Some(ReplacedProductDatabase { product, importer, .. }) = original {
            let cause = StoreError::Unfit(format!("it belongs to {product}, and was left unchanged"));
            let remedy = format!(
                "give Bowline an empty database, and copy this one into it with `bowline import --from {importer} SOURCE`"
            );
            return Err(StoreOpenError { engine: POSTGRES, cause, remedy: Some(remedy) });
        }
    }
    if is_new {
        reject_unmet_settings(config, POSTGRES)?;
    }
    if scope.resolves(&cause) {
        let migrating = PostgresConfig { migrate: true, ..postgres.clone() };
        return PostgresStore::open(migrating).await.map_err(StoreOpenError::postgres);
    }
    Err(StoreOpenError::postgres(cause))
}

fn reject_unmet_settings(config: &StoreConfig, engine: &'static str) -> Result<(), StoreOpenError> {
    if config.unmet_settings.is_empty() {
        return Ok(());
    }
    let settings = config.unmet_settings.join("\n       ");
    Err(StoreOpenError {
        engine,
        cause: StoreError::Unfit(format!("a new installation rejects these settings:\n       {settings}")),
        remedy: Some("correct the listed settings; see docs/reference/generated/originals.md".to_owned()),
    })
}
