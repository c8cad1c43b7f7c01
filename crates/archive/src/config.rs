//! The archive's settings. Policies are per stream, and are stored in the database.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

const SEGMENT_EVENTS_MAX: usize = 8_192;

/// The archive of old events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// An existing folder, or `s3://BUCKET/PREFIX`; the same on all nodes. Credentials come from the `AWS_…` variables.
    pub destination: Option<String>,
    /// The URL of an S3-compatible server other than Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// The age public keys that new files are encrypted to. One must belong to `identity_file`.
    pub recipients: Vec<String>,
    /// The age identity file with which the node reads encrypted files.
    pub identity_file: Option<PathBuf>,
    /// Seconds between automatic runs, up to 86400; 0 leaves archival to `bowline archive run`.
    pub interval_secs: u64,
    /// Maximum events per file, 1 to 8192. A file also ends after 8 MiB of payloads.
    pub segment_events: usize,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            destination: None,
            endpoint: None,
            region: None,
            recipients: Vec::new(),
            identity_file: None,
            interval_secs: 60,
            segment_events: 4_096,
        }
    }
}

impl Config {
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !(1..=SEGMENT_EVENTS_MAX).contains(&self.segment_events) {
            problems.push(format!("archive.segment_events must be 1 to {SEGMENT_EVENTS_MAX}"));
        }
        if self.interval_secs > 86_400 {
            problems.push("archive.interval_secs must be at most 86400".to_owned());
        }
        if !self.recipients.is_empty() && self.identity_file.is_none() {
            problems.push(
                "archive.recipients requires archive.identity_file, because the node reads its archive"
                    .to_owned(),
            );
        }
        problems
    }
}
