//! A cluster member's copy of the API keys.
//!
//! A merge only adds keys and revokes them, so merges may be repeated and reordered, and a revoked key never works again.

use rusqlite::{Connection, TransactionBehavior};

use super::lifecycle::commit;
use super::{API_KEY_COLUMNS, api_key, api_key_row, write_api_key};
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::Failure;
use crate::{ApiKeyRecord, ChangeKind, Changes, StoreError};

impl SqliteStore {
    /// The API keys of all tenants, including revoked ones.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn all_api_keys(&self) -> Result<Vec<ApiKeyRecord>, StoreError> {
        self.with_reader(|connection| list(connection)).await
    }

    /// Adds the keys that are missing and revokes those that are inactive in `keys`, in one transaction.
    ///
    /// # Errors
    /// The store cannot be written.
    pub async fn merge_api_keys(&self, keys: Vec<ApiKeyRecord>) -> Result<(), StoreError> {
        let changes = self.changes.clone();
        self.with_writer(move |connection| merge(connection, &changes, &keys)).await
    }
}

fn list(connection: &Connection) -> Result<Vec<ApiKeyRecord>, Failure> {
    let mut statement = connection.prepare_cached(&format!("SELECT {API_KEY_COLUMNS} FROM api_keys"))?;
    Ok(statement.query_map((), api_key_row)?.collect::<Result<_, _>>()?)
}

fn merge(connection: &mut Connection, changes: &Changes, keys: &[ApiKeyRecord]) -> Result<(), Failure> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let mut has_revoked = false;
    for key in keys {
        match api_key(&transaction, key.key_hash)? {
            None => write_api_key(&transaction, key, key.active)?,
            Some(stored) if stored.active && !key.active => {
                write_api_key(&transaction, key, false)?;
                has_revoked = true;
            }
            Some(_) => {}
        }
    }
    if has_revoked { commit(transaction, changes, ChangeKind::API_KEYS) } else { Ok(transaction.commit()?) }
}
