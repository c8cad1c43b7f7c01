//! Storage for shared rate limit budgets. A budget is replaced by compare-and-swap on its version.
//!
//! Changing a budget takes one round trip. This module does not interpret a budget's contents.

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::Timestamp;

use crate::StoreError;
use crate::sql::{EngineBackedStore, dialects, sql};

/// The maximum number of expired budgets that one insert removes.
const EXPIRED_REMOVALS_MAX: i64 = 100;

/// A stored budget.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BudgetRecord {
    /// The account, such as `tenant:UUID`.
    pub name: String,
    /// Increases with every change, even across a deletion.
    pub version: u64,
    /// The charged units, in a format that the rate limiter defines.
    pub charges: String,
    /// When all of the charges will have expired.
    pub expires_at: Timestamp,
}

/// Storage through which processes share their usage of a rate limit.
#[async_trait]
pub trait BudgetStore: Debug + Send + Sync + 'static {
    /// Looks up a budget by name.
    async fn budget(&self, name: &str) -> Result<Option<BudgetRecord>, StoreError>;

    /// Replaces the version `expected`, or inserts the budget if that is `None`. Returns whether it was written.
    ///
    /// Only one of several concurrent callers succeeds. An insert also deletes some budgets that expired before `now`.
    async fn swap_budget(
        &self,
        budget: BudgetRecord,
        expected: Option<u64>,
        now: Timestamp,
    ) -> Result<bool, StoreError>;
}

#[async_trait]
impl<S: EngineBackedStore> BudgetStore for S {
    async fn budget(&self, name: &str) -> Result<Option<BudgetRecord>, StoreError> {
        let select = sql("SELECT version, charges, expires_at FROM rate_budgets WHERE name = $1");
        let Some(row) = select.bind(name).read_one(&self.database()).await? else { return Ok(None) };
        Ok(Some(BudgetRecord {
            name: name.to_owned(),
            version: row.get("version")?,
            charges: row.get("charges")?,
            expires_at: row.get("expires_at")?,
        }))
    }

    async fn swap_budget(
        &self,
        budget: BudgetRecord,
        expected: Option<u64>,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        let expire =
            "DELETE FROM rate_budgets WHERE name IN (SELECT name FROM rate_budgets WHERE expires_at < $6";
        let insert = "INSERT INTO rate_budgets VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING RETURNING name";
        let swap = match expected {
            Some(_) => sql("UPDATE rate_budgets SET version = $2, charges = $3, expires_at = $4
                 WHERE name = $1 AND version = $5 RETURNING name"),
            // Other processes may be removing the same rows.
            None => dialects(
                format!("{expire} LIMIT $7);\n{insert}"),
                format!(
                    "WITH removed AS ({expire} AND name <> $1 LIMIT $7 FOR UPDATE SKIP LOCKED)) {insert}"
                ),
            ),
        };
        let swap = swap.bind(budget.name).bind(budget.version).bind(budget.charges).bind(budget.expires_at);
        let swapped =
            swap.bind(expected).bind(now).bind(EXPIRED_REMOVALS_MAX).autocommit(&self.database()).await?;
        Ok(!swapped.is_empty())
    }
}
