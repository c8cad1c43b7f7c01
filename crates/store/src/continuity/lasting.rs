//! Records the changes that a restore must not undo, for things whose own rows show no time of change.
//!
//! A record outlives the thing that it describes. Each kind is carried over separately, and has its own change counter.

use bowline_runtime::{Clock as _, SystemClock};
use bowline_types::TenantId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{CarryOverTable, ContinuityEntry};
use crate::sql::{StatementError, sql};
use crate::{Engine, StoreError, Tx};

/// Declares the [`CarryOverTable`] of one kind of [`LastingChange`].
#[macro_export]
macro_rules! lasting_changes {
    ($kind:literal) => {
        $crate::continuity::CarryOverTable {
            kind: $kind,
            since_version: 100,
            change_kind: $crate::ChangeKind::new($kind),
            sqlite: concat!(
                "SELECT json_array(hex(tenant_id), name, version, json(value)) FROM lasting_changes WHERE kind = '",
                $kind,
                "'"
            ),
            postgres: concat!(
                "SELECT json_build_array(tenant_id, name, version, value::json)::text FROM lasting_changes WHERE kind = '",
                $kind,
                "'"
            ),
            parse_entry: $crate::continuity::LastingChange::parse_row,
        }
    };
}

/// The latest change of one thing. The fields are in the order of the queries' arrays.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LastingChange {
    /// The organization.
    pub tenant_id: TenantId,
    /// Identifies the thing within its kind and organization.
    pub name: String,
    /// The time of the change in microseconds. It increases even if a clock is behind.
    pub version: i64,
    value: Value,
}

impl LastingChange {
    /// A change that happens now.
    pub fn new(tenant_id: TenantId, name: impl ToString, value: impl Serialize) -> Self {
        Self { tenant_id, name: name.to_string(), version: SystemClock.now().micros(), value: json!(value) }
    }

    /// Converts a selected row to an entry.
    pub fn parse_row(row: &str) -> serde_json::Result<ContinuityEntry> {
        let change: Self = serde_json::from_str(row)?;
        Ok(ContinuityEntry::new(format!("{}/{}", change.tenant_id, change.name), change.version, change))
    }

    /// The latest recorded change of a thing.
    pub async fn latest(
        engine: &Engine,
        table: CarryOverTable,
        tenant_id: TenantId,
        name: String,
    ) -> Result<Option<Self>, StoreError> {
        let select = sql(
            "SELECT version, value FROM lasting_changes WHERE kind = $1 AND tenant_id = $2 AND name = $3",
        );
        let select = select.bind(table.kind).bind(tenant_id).bind(&name);
        let Some(row) = select.read_one(engine).await? else { return Ok(None) };
        Ok(Some(Self { tenant_id, name, version: row.get("version")?, value: row.json("value")? }))
    }

    /// The change of a carried-over entry, unless the database already has it or a later one.
    pub async fn if_lost(
        engine: &Engine,
        table: CarryOverTable,
        entry: &ContinuityEntry,
    ) -> Result<Option<Self>, StoreError> {
        let change: Self = entry.parse()?;
        let stored = Self::latest(engine, table, change.tenant_id, change.name.clone()).await?;
        Ok(stored.is_none_or(|stored| stored.version < change.version).then_some(change))
    }

    /// Decodes the value.
    pub fn value<T: DeserializeOwned>(&self) -> Result<T, StoreError> {
        T::deserialize(&self.value)
            .map_err(|error| StoreError::damaged(format!("the change of {}: {error}", self.name)))
    }

    /// The same change without its value, for a kind whose query reads the value from another table.
    #[must_use]
    pub fn without_value(self) -> Self {
        Self { value: Value::Null, ..self }
    }

    /// Records the change, in the transaction that makes it.
    pub async fn record(self, tx: &mut Tx<'_>, table: CarryOverTable) -> Result<(), StatementError> {
        let upsert = sql(
            "INSERT INTO lasting_changes AS c VALUES ($1, $2, $3, $4, $5) ON CONFLICT (kind, tenant_id, name)
             DO UPDATE SET version = CASE WHEN c.version < $4 THEN $4 ELSE c.version + 1 END, value = $5",
        );
        let upsert = upsert.bind(table.kind).bind(self.tenant_id).bind(self.name).bind(self.version);
        upsert.bind(self.value.to_string()).execute(tx).await?;
        tx.raise_epoch(table.change_kind);
        Ok(())
    }

    /// Records a change that was made in the event log.
    pub async fn save(self, engine: &Engine, table: CarryOverTable) -> Result<(), StoreError> {
        engine.transact(move |tx| Box::pin(self.record(tx, table))).await
    }
}
