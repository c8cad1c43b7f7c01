//! Prevents a node from serving while an imported stream is known to be missing events.
//!
//! The source has already assigned the missing sequence numbers. A client's append would take the first of
//! them, after which the rest of the history could never be imported. Each source has its own mark, so a
//! complete import from one source does not hide a gap left by another.

use bowline_store::{Engine, StoreError, shared_records};

use crate::known_schema::SourceInstallation;

const PREFIX: &str = "import/unfinished/";
const YES: &str = "true";
const NO: &str = "false";

/// Returns whether the latest import from any source left a stream shorter than it is in that source.
///
/// # Errors
/// Returns an error if the store fails.
pub async fn is_unfinished(engine: &Engine) -> Result<bool, StoreError> {
    Ok(shared_records::list(engine, PREFIX).await?.iter().any(|(_, value)| value != NO))
}

/// Accepts the loss of the missing events from all sources, which allows the node to start.
///
/// # Errors
/// Returns an error if the store fails or an import is running.
pub async fn accept_unfinished(engine: &Engine) -> Result<(), StoreError> {
    for (name, _) in shared_records::list(engine, PREFIX).await? {
        set(engine, &name, NO).await?;
    }
    bowline_store::imported_streams::clear(engine).await
}

pub(crate) async fn mark(
    engine: &Engine,
    source: &SourceInstallation,
    is_behind: bool,
) -> Result<(), StoreError> {
    set(engine, &format!("{PREFIX}{}", source.id), if is_behind { YES } else { NO }).await
}

async fn set(engine: &Engine, name: &str, value: &str) -> Result<(), StoreError> {
    let previous = shared_records::get(engine, name).await?;
    if previous.as_deref().unwrap_or(NO) == value {
        return Ok(());
    }
    if shared_records::compare_and_swap(engine, name, previous, value.to_owned()).await? != value {
        return Err(StoreError::Internal("another import is writing to this store".to_owned()));
    }
    Ok(())
}
