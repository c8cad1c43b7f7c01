//! What a restore takes from the store that it replaces: its heads, its restrictions, its epochs and its checkpoint log.
//!
//! That store is often damaged, so whatever can be read is kept, and the rest is reported.

use std::sync::Arc;

use bowline_store::continuity::{Entry, Epoch, Ledger, epochs, marks};
use bowline_store::{Diagnostics, StoreError};

use super::{RESTORED, SOURCE, tables};

/// Returns the entries for the restored store's inbox, and why the replaced store could not be read completely.
pub(crate) async fn read_replaced_store(
    replaced: Option<Result<Arc<dyn Diagnostics>, StoreError>>,
) -> Result<(Ledger, Option<String>), StoreError> {
    let ledger = Ledger::temporary()?;
    ledger.merge(RESTORED, vec![Entry::new(RESTORED, 1, ())]).await?;
    let copied = match replaced {
        Some(Ok(store)) => copy(store.as_ref(), &ledger).await,
        Some(Err(error)) => Err(error),
        None => Ok(()),
    };
    Ok((ledger, copied.err().map(|error| error.to_string())))
}

async fn copy(store: &dyn Diagnostics, ledger: &Ledger) -> Result<(), StoreError> {
    let (applied, mut result) = (store.applied_migrations().await?, Ok(()));
    for table in tables().chain([marks::HEADS, epochs::HISTORY, bowline_checkpoints::REPLACED_ENTRIES]) {
        if applied.contains(&table.since) {
            result = result.and(ledger.copy(store, table).await);
        }
    }
    if result.is_err() || applied.is_empty() {
        return result;
    }
    let history = ledger.page(epochs::HISTORY.kind, &mut String::new()).await?.unwrap_or_default();
    let first = history.first().map(Entry::parse::<Epoch>).transpose()?;
    ledger.merge(SOURCE, vec![Entry::new("replaced_store", 1, first.map(|epoch| epoch.id))]).await
}
