//! Keeps a node from serving while an imported stream is known to lack events.
//!
//! The source has already given those numbers out. A client's append would take the first of them, after which the rest of the
//! history could never be imported.

use bowline_store::{Engine, StoreError, shared_records};

const RECORD: &str = "import/unfinished";
const YES: &str = "true";
const NO: &str = "false";

/// Whether the last import has left a stream shorter than its source.
///
/// # Errors
/// The store failed.
pub async fn is_unfinished(engine: &Engine) -> Result<bool, StoreError> {
    Ok(shared_records::get(engine, RECORD).await?.is_some_and(|value| value != NO))
}

/// Records the state. The operator can clear it, to give the missing events up.
///
/// # Errors
/// The store failed, or another process has set the opposite meanwhile.
pub async fn set_unfinished(engine: &Engine, is_unfinished: bool) -> Result<(), StoreError> {
    let value = if is_unfinished { YES } else { NO };
    let previous = shared_records::get(engine, RECORD).await?;
    if previous.as_deref().unwrap_or(NO) == value {
        return Ok(());
    }
    if shared_records::swap(engine, RECORD, previous, value.to_owned()).await? != value {
        return Err(StoreError::Internal("another import is writing to this store".to_owned()));
    }
    Ok(())
}
