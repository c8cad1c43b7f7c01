//! Where backups are stored and how old the newest may be, for `bowline backup` and `bowline doctor`.
//!
//! Unless `interval_hours` is set, a system timer must run `bowline backup create`.

use std::path::PathBuf;

use serde::{Deserialize, Deserializer, Serialize};

use crate::backup::{BackupDestinationOptions, IDLE_TIMEOUT_SECS};

/// Backups of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupConfig {
    /// A folder, or `s3://BUCKET/PREFIX`; credentials come from the `AWS_…` variables.
    pub destination: Option<String>,
    /// The URL of an S3-compatible server other than Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// Hours between scheduled backups, which one node of the database creates; 0 disables the schedule. Requires all roles.
    pub interval_hours: u32,
    /// How many of this installation's scheduled backups remain at the destination; 0 keeps all.
    pub keep: usize,
    /// Maximum age of the newest backup, in hours.
    pub age_hours_max: u64,
    /// Seconds without progress after which a transfer to or from a bucket is retried; 1 to 3600.
    pub idle_timeout_secs: u64,
    /// Up to 32 age public keys (`age1…`) that new backups are encrypted to. Without any, only the key files are, to `recovery.key`.
    #[serde(deserialize_with = "deserialize_list")]
    pub recipients: Vec<String>,
    /// An age identity file, or a copy of `recovery.key`, to verify or restore backups with.
    pub identity_file: Option<PathBuf>,
    /// Start on a restored store without the keys that it was used with. Set it for one start, and only if those keys are lost.
    pub accept_new_keys: bool,
    /// The storage level to which the data may be raised without writing a backup first, because you already have one.
    pub taken_for_level: u32,
}

impl Default for BackupConfig {
    fn default() -> Self {
        // The default maximum age is one day, plus two hours for a slow backup.
        Self {
            destination: None,
            endpoint: None,
            region: None,
            interval_hours: 0,
            keep: 0,
            age_hours_max: 26,
            idle_timeout_secs: IDLE_TIMEOUT_SECS,
            recipients: Vec::new(),
            identity_file: None,
            accept_new_keys: false,
            taken_for_level: 0,
        }
    }
}

impl BackupConfig {
    /// The destination, if one is set.
    pub fn destination(&self) -> Option<BackupDestinationOptions> {
        let location = self.destination.clone()?;
        Some(BackupDestinationOptions {
            location,
            endpoint: self.endpoint.clone(),
            region: self.region.clone(),
            idle_timeout_secs: Some(self.idle_timeout_secs),
        })
    }
}

/// Deserializes a list, or comma-separated text as in an environment variable.
fn deserialize_list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of age public keys")]
    enum ListOrCommaSeparated {
        Text(String),
        Items(Vec<String>),
    }
    Ok(match ListOrCommaSeparated::deserialize(deserializer)? {
        ListOrCommaSeparated::Text(text) => text.split(',').map(|item| item.trim().to_owned()).collect(),
        ListOrCommaSeparated::Items(items) => items,
    })
}
