//! A test's own database on the shared PostgreSQL server.
//!
//! Each schema is migrated once into a template, which tests copy. A template is named after the hash of its migrations and
//! gets that name only when it is complete, so a stale or partial one is never used.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use bowline_store::{DatabaseSchema, EventLogStore as _, PostgresConfig, PostgresStore};
use sqlx::{AssertSqlSafe, Connection as _, PgConnection};
use uuid::Uuid;

/// A PostgreSQL database that belongs to one test.
#[derive(Debug, Clone)]
pub struct PostgresTestDatabase {
    server: String,
    name: String,
}

impl PostgresTestDatabase {
    /// Creates a database without tables.
    pub async fn empty() -> Self {
        Self::from_template("template0").await
    }

    /// Creates a database to which all migrations of `schema` have been applied.
    pub async fn migrated(schema: &DatabaseSchema) -> Self {
        Self::from_template(&template(schema).await).await
    }

    /// Creates a copy. No session may be connected to the original.
    pub async fn copy(&self) -> Self {
        Self::from_template(&self.name).await
    }

    /// Replaces the database with one that has no tables.
    pub async fn drop_schema(&self) {
        self.remove().await;
        self.create("template0").await;
    }

    /// Drops the database and terminates its sessions.
    pub async fn remove(&self) {
        execute(&self.server, &format!("DROP DATABASE {} WITH (FORCE)", self.name)).await;
    }

    /// Runs statements on a new connection.
    pub async fn execute(&self, sql: &str) {
        execute(&self.url(), sql).await;
    }

    /// Opens a connection.
    pub async fn connect(&self) -> PgConnection {
        PgConnection::connect(&self.url()).await.unwrap()
    }

    /// The database's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The connection URL. It always has a `?`, so that options can be appended.
    pub fn url(&self) -> String {
        let (address, options) = self.server.split_once('?').unwrap_or((&self.server, ""));
        format!("{}/{}?{options}", address.rsplit_once('/').unwrap().0, self.name)
    }

    async fn from_template(template: &str) -> Self {
        let database = Self { server: server(), name: format!("test_{}", Uuid::new_v4().simple()) };
        database.create(template).await;
        database
    }

    async fn create(&self, template: &str) {
        execute(&self.server, &format!("CREATE DATABASE {} TEMPLATE {template} ENCODING 'UTF8'", self.name))
            .await;
    }
}

/// The name of the schema's template. The first test to need it creates it while the others wait.
async fn template(schema: &DatabaseSchema) -> String {
    let mut hasher = DefaultHasher::new();
    for (_, migration) in schema.migrations() {
        (migration.version, migration.name, migration.postgres).hash(&mut hasher);
    }
    let name = format!("template_{:x}", hasher.finish());
    let mut session = PgConnection::connect(&server()).await.unwrap();
    sqlx::query("SELECT pg_advisory_lock(hashtext($1))").bind(&name).execute(&mut session).await.unwrap();
    let existing = sqlx::query("SELECT FROM pg_database WHERE datname = $1").bind(&name);
    if existing.fetch_optional(&mut session).await.unwrap().is_none() {
        let draft = PostgresTestDatabase::empty().await;
        let config = PostgresConfig { schema: schema.clone(), ..PostgresConfig::new(draft.url()) };
        PostgresStore::open(config).await.unwrap().0.close().await;
        execute(&draft.server, &format!("ALTER DATABASE {} RENAME TO {name}", draft.name)).await;
    }
    session.close().await.unwrap();
    name
}

fn server() -> String {
    crate::from_xtask("BOWLINE_TEST_DATABASE_URL")
}

async fn execute(url: &str, sql: &str) {
    let mut connection = PgConnection::connect(url).await.unwrap();
    sqlx::raw_sql(AssertSqlSafe(sql))
        .execute(&mut connection)
        .await
        .unwrap_or_else(|error| panic!("{sql}: {error}"));
    connection.close().await.unwrap();
}
