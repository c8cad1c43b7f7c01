//! The sequencer keys that a verifier trusts, for documents that do not contain key successions themselves.

use std::path::Path;

use bowline_ves::{AgentPublicKey, KeySuccession, follow_successions};
use serde::Deserialize;

use crate::terminal::exit::Failure;

/// The help of `--successions`.
pub(crate) const SUCCESSIONS_HELP: &str =
    "Also trust the key's successors; FILE is from `bowline keys sequencer --output json`";

#[derive(Deserialize)]
struct PublishedKeys {
    #[serde(default)]
    key_successions: Vec<KeySuccession>,
}

/// The pinned keys, and the successors that the file proves.
pub(crate) fn trusted_keys(
    pinned: &[AgentPublicKey],
    successions: Option<&Path>,
) -> Result<Vec<AgentPublicKey>, Failure> {
    let Some(path) = successions else { return Ok(pinned.to_vec()) };
    let published: PublishedKeys = serde_json::from_str(&super::read_document(path)?).map_err(|error| {
        Failure::usage(format!("{}: {error}", path.display()))
            .next("create it with `bowline keys sequencer --output json`")
    })?;
    follow_successions(pinned, &published.key_successions)
        .map_err(|error| Failure::no(format!("{}: {error}", path.display())))
}
