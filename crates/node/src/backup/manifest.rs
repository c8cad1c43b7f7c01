//! A backup's manifest, `manifest.json`, which is the last file written and the first one read.
//!
//! It lists every file with its size and hash, and every stream with its head. Parsing rejects IDs and file
//! names that would escape the backup's folder, and formats that this binary does not know.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use bowline_types::{StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{BackupError, files};
use crate::data::DataFolder;

/// The manifest's name; a backup without it does not exist.
pub(super) const MANIFEST_FILE: &str = "manifest.json";
/// The format version of new backups. Versions 1 to 3 are subsets of it.
const FORMAT_VERSION: u32 = 4;
/// The suffix of an encrypted file's name.
pub(super) const AGE_SUFFIX: &str = ".age";
/// The format of the time in an ID. It has millisecond precision and sorts chronologically.
const ID_TIME_FORMAT: &str = "%Y%m%dT%H%M%S%3fZ";

/// A backup's ID, which consists of its start time and some random digits. IDs sort by time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupId(String);

impl BackupId {
    /// The id of a backup that begins now.
    pub(super) fn new(now: Timestamp, random: [u8; 4]) -> Self {
        Self(format!("{}-{}", now.to_chrono().format(ID_TIME_FORMAT), hex::encode(random)))
    }

    /// The ID as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// When the backup was started.
    pub fn started_at(&self) -> Option<Timestamp> {
        let moment = self.0.split('-').next()?;
        let parsed = chrono::NaiveDateTime::parse_from_str(moment, ID_TIME_FORMAT).ok()?;
        Some(Timestamp::from_chrono(parsed.and_utc()))
    }

    /// The ID in a form that can be part of a database object's name.
    pub(super) fn label(&self) -> String {
        self.0.to_lowercase().replace('-', "_")
    }
}

impl FromStr for BackupId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let id = Self(text.to_owned());
        let random = text.split_once('-').map(|(_, random)| random);
        let is_id = id.started_at().is_some()
            && random.is_some_and(|r| r.len() == 8 && r.bytes().all(|byte| byte.is_ascii_hexdigit()));
        is_id.then_some(id).ok_or_else(|| format!("`{text}` is not a backup ID; see `bowline backup list`"))
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Serialize for BackupId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for BackupId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Describes the contents of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupManifest {
    /// The format version.
    pub format_version: u32,
    /// The backup's name.
    pub id: BackupId,
    /// `sqlite` or `postgres`.
    pub engine: String,
    /// The store's schema version.
    pub schema_version: i64,
    /// The version of Bowline that wrote the backup.
    pub bowline_version: String,
    /// When the backup was started. Its contents are from that time or slightly later.
    pub created_at: Timestamp,
    /// Every stream with its head, in ascending order of ID.
    pub streams: Vec<BackupStreamHead>,
    /// The subsystems that keep files outside the store. Backups from earlier releases list none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<SubsystemBackupStatus>,
    /// The ID of the store's first epoch, which tells installations apart. Backups from earlier releases have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installation: Option<uuid::Uuid>,
    /// Whether the node's schedule created it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_scheduled: bool,
    /// The public half of the recovery key, if only the key files are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_key: Option<String>,
    /// The backup's files, other than the manifest.
    pub files: Vec<BackupFile>,
}

/// A stream's head at the time of the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStreamHead {
    /// The stream's tenant.
    pub tenant_id: TenantId,
    /// The stream's store.
    pub store_id: StoreId,
    /// The last sequence number.
    pub head: u64,
    /// The state root after the last commitment.
    pub last_state_root: Option<Hash>,
}

impl BackupStreamHead {
    /// The stream.
    pub fn stream(&self) -> StreamId {
        StreamId::new(self.tenant_id, self.store_id)
    }
}

/// Whether a subsystem's files are included in a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubsystemBackupStatus {
    /// The subsystem.
    pub part: String,
    /// Why the files are not included, or `None` if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent: Option<String>,
    /// How long the backup paused the subsystem.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused_ms: Option<u64>,
}

impl SubsystemBackupStatus {
    /// A human-readable description of this status.
    pub fn description(&self) -> String {
        match &self.absent {
            None => "in the backup".to_owned(),
            Some(reason) => format!("not in the backup: {reason}"),
        }
    }
}

/// What a file of a backup contains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "snake_case")]
pub enum BackupFileRole {
    /// The whole SQLite file.
    Database,
    /// A PostgreSQL table's rows, in binary `COPY` format.
    Table {
        /// The table.
        table: String,
        /// Its columns, in order.
        columns: Vec<String>,
        /// The number of rows.
        rows: u64,
    },
    /// A secret of the data folder, or the command line's defaults. Readers skip names that they do not know.
    Key,
    /// A file that a subsystem keeps outside the store.
    Part {
        /// The subsystem.
        part: String,
        /// The file's path within the subsystem's folder, with `/` as the separator.
        path: String,
    },
}

/// A file of a backup, compressed with gzip, and then encrypted if its name ends in `.age`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFile {
    /// The file's name within the backup.
    pub name: String,
    /// What the file contains.
    #[serde(flatten)]
    pub role: BackupFileRole,
    /// The stored size in bytes.
    pub size: u64,
    /// SHA-256 of the bytes as stored.
    pub sha256: Hash,
    /// The unpacked size in bytes.
    pub unpacked_size: u64,
}

impl BackupFile {
    pub(super) fn is_encrypted(&self) -> bool {
        self.name.ends_with(AGE_SUFFIX)
    }

    /// Whether this is the data folder's key file with that name.
    pub fn is_key(&self, name: &str) -> bool {
        self.name.trim_end_matches(AGE_SUFFIX).strip_suffix(".gz") == Some(name)
    }
}

impl BackupManifest {
    /// Creates an empty manifest for a backup by this binary.
    pub(super) fn new(id: BackupId, engine: &str, schema_version: i64, created_at: Timestamp) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            id,
            engine: engine.to_owned(),
            schema_version,
            bowline_version: env!("CARGO_PKG_VERSION").to_owned(),
            created_at,
            streams: Vec::new(),
            parts: Vec::new(),
            installation: None,
            is_scheduled: false,
            recovery_key: None,
            files: Vec::new(),
        }
    }

    /// Records the subsystems that were asked for their files, and adds those files.
    pub(super) fn add_subsystem_files(&mut self, parts: Vec<SubsystemBackupStatus>, files: Vec<BackupFile>) {
        self.parts = parts;
        self.files.extend(files);
    }

    /// Parses a manifest and checks that it belongs to the backup `id`.
    pub(super) fn parse(id: &BackupId, bytes: &[u8]) -> Result<Self, BackupError> {
        /// Parsed first on its own, so that a newer format is recognized whatever else it changes.
        #[derive(Deserialize)]
        struct ManifestFormatVersion {
            format_version: u32,
        }
        let manifest_error = |problem: String| BackupError::Manifest { id: id.to_string(), problem };
        let ManifestFormatVersion { format_version } =
            serde_json::from_slice(bytes).map_err(|e| manifest_error(e.to_string()))?;
        if format_version > FORMAT_VERSION {
            return Err(BackupError::Newer(format!(
                "{id} has format version {format_version}; this bowline supports up to {FORMAT_VERSION}"
            )));
        }
        if format_version == 0 {
            return Err(manifest_error(format!("format version {format_version} is invalid")));
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|e| manifest_error(e.to_string()))?;
        if manifest.id != *id {
            return Err(manifest_error(format!("it belongs to backup {}", manifest.id)));
        }
        let plain = |name: &str| !name.is_empty() && !name.contains(['/', '\\']) && !name.starts_with('.');
        if let Some(file) = manifest.files.iter().find(|file| !plain(&file.name)) {
            return Err(manifest_error(format!("`{}` is not a valid file name", file.name)));
        }
        for file in &manifest.files {
            if let BackupFileRole::Part { part, path } = &file.role
                && !(files::keeps_files(part) && path.split('/').all(plain))
            {
                return Err(manifest_error(format!(
                    "this bowline does not recognize the file `{path}` of `{part}`"
                )));
            }
        }
        Ok(manifest)
    }

    /// The total number of events in all streams.
    pub fn event_count(&self) -> u64 {
        self.streams.iter().map(|mark| mark.head).sum()
    }

    /// The total stored size of all files.
    pub fn size(&self) -> u64 {
        self.files.iter().map(|file| file.size).sum()
    }

    /// The subsystems whose files the backup contains.
    pub(super) fn included_subsystems(&self) -> BTreeSet<&str> {
        let parts = self.files.iter().filter_map(|file| match &file.role {
            BackupFileRole::Part { part, .. } => Some(part.as_str()),
            BackupFileRole::Database | BackupFileRole::Table { .. } | BackupFileRole::Key => None,
        });
        parts.collect()
    }

    /// Whether all its files are encrypted. The manifest itself never is.
    pub fn is_encrypted(&self) -> bool {
        self.recovery_key.is_none() && self.files.iter().any(BackupFile::is_encrypted)
    }

    /// What else must survive for this backup to recover a lost machine. `data` is the folder that it was made from.
    pub fn prerequisites(&self, data: &std::path::Path) -> String {
        let keys = match &self.recovery_key {
            _ if !self.has_keys() => format!("the nodes' key files, which {} does not have", data.display()),
            Some(_) => format!("a copy of {}", data.join(DataFolder::RECOVERY_KEY_FILE).display()),
            None if self.is_encrypted() => "the identity file of one of its recipients".to_owned(),
            None => "this backup, as secret as the keys in it".to_owned(),
        };
        format!("on another machine, {keys}, and any keys that the node's settings or environment supply")
    }

    /// Whether it holds keys.
    pub fn has_keys(&self) -> bool {
        self.files
            .iter()
            .any(|file| file.role == BackupFileRole::Key && !file.is_key(DataFolder::CLI_DEFAULTS_FILE))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_ids_encode_time_sort_and_reject_garbage() {
        let moment = Timestamp::from_micros(1_750_000_000_000_000);
        let id = BackupId::new(moment, [1, 2, 3, 4]);
        assert_eq!(id.as_str(), "20250615T150640000Z-01020304");
        assert_eq!((id.as_str().parse(), id.started_at()), (Ok(id.clone()), Some(moment)));
        assert!(id < BackupId::new(Timestamp::from_micros(1_750_000_001_000_000), [0; 4]));
        for bad in [
            "",
            "../x",
            "20250615T150640000Z",
            "20250615T150640000Z-0102030g",
            "20250615T150640000Z-01020304/..",
        ] {
            assert!(bad.parse::<BackupId>().is_err(), "{bad}");
        }
    }

    #[test]
    fn manifest_with_escaping_paths_is_rejected() {
        let id = BackupId::new(Timestamp::from_micros(0), [0; 4]);
        let mut manifest = BackupManifest::new(id.clone(), "sqlite", 1, Timestamp::from_micros(0));
        let parse =
            |manifest: &BackupManifest| BackupManifest::parse(&id, &serde_json::to_vec(manifest).unwrap());
        assert_eq!(parse(&manifest).unwrap(), manifest);
        let file = |name: &str, role| BackupFile {
            name: name.to_owned(),
            role,
            size: 0,
            sha256: Hash::ZERO,
            unpacked_size: 0,
        };
        let of_part = |part: &str, path: &str| {
            file("x.gz", BackupFileRole::Part { part: part.to_owned(), path: path.to_owned() })
        };
        manifest.add_subsystem_files(Vec::new(), vec![of_part("agents", "code/x.wasm")]);
        assert_eq!(parse(&manifest).unwrap(), manifest);
        for (part, path) in
            [("agents", "../admin.key"), ("agents", "/x"), ("agents", ""), ("bowline.db", "x")]
        {
            manifest.files = vec![of_part(part, path)];
            assert!(
                parse(&manifest).unwrap_err().to_string().contains("does not recognize the file"),
                "{part} {path}"
            );
        }
        manifest.files = vec![file("../bowline.db", BackupFileRole::Database)];
        assert!(parse(&manifest).unwrap_err().to_string().contains("not a valid file name"));
        let newer = BackupManifest::parse(&id, b"{\"format_version\":5}").unwrap_err();
        assert!(newer.to_string().contains("upgrade bowline"), "{newer}");
    }
}
