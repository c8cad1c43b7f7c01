//! Finds out during a restore what will stop the checkpoint log at the next start.
//!
//! This is advice, so nothing that it fails to read can fail the restore.

use std::path::Path;

use bowline_checkpoints::RestoredLogs;
use bowline_runtime::parse_secrets_key;
use bowline_store::continuity::Ledger;

use super::Restored;
use crate::config::Config;
use crate::continuity::{FOLDER, LEDGER_FILE};
use crate::data::{SECRETS_FILE, configured_secrets_key, read};
use crate::node::rotated_secrets_keys;

impl Restored {
    /// Why the checkpoint log will not continue by itself under these settings. Each text names the command that helps.
    pub fn checkpoint_log_obstacles(&self, config: &Config) -> Vec<String> {
        let configured = match configured_secrets_key(config) {
            Some(secret) => Some(secret.reveal().to_owned()),
            None => read(&config.data.join(SECRETS_FILE)).ok().flatten(),
        };
        let mut keys = rotated_secrets_keys(&config.data);
        keys.extend(configured.and_then(|text| parse_secrets_key(&text).ok()));
        self.checkpoint_logs.obstacles(&config.checkpoints, &keys)
    }
}

/// Adds the entries of the replaced store, if there was one, and those of the data folder.
pub(super) async fn add_sources(logs: &mut RestoredLogs, replaced: Option<&Ledger>, data: &Path) {
    let file = data.join(FOLDER).join(LEDGER_FILE);
    let own = if file.exists() { Ledger::open(&file).ok() } else { None };
    for ledger in replaced.into_iter().chain(&own) {
        if let Err(error) = logs.add_source(ledger).await {
            tracing::debug!(component = "backup", %error, "Cannot read what is known of the checkpoint log");
        }
    }
}
