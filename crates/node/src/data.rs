//! The data folder, which one process uses at a time and only its owner can read.
//!
//! It holds the embedded database, the sequencer's identity, the administrator's key, and the keys of the
//! node's subsystems. Files that are generated on the first start are written atomically.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bowline_subsystem::{KeyFileError, KeyFiles};
use bowline_types::{Secret, Timestamp};
use bowline_ves::SecretKey;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::config::{Config, SequencerConfig};
use crate::optional;
use crate::subsystem_list::default_subsystems;

const LOCK_FILE: &str = "bowline.lock";
const DATABASE_FILE: &str = "bowline.db";
pub(crate) const SEQUENCER_FILE: &str = "sequencer.key";
pub(crate) const SECRETS_FILE: &str = "secrets.key";
pub(crate) const ADMIN_FILE: &str = "admin.key";
/// The keys that rotations have introduced; absent before the first one.
pub(crate) const ROTATED_FILE: &str = "rotated.key";
const BALLAST_FILE: &str = "bowline.ballast";

/// An error in accessing the data folder.
#[derive(Debug, thiserror::Error)]
pub enum DataFolderError {
    /// Another process holds the folder's lock.
    #[error("the data folder {0} is in use by another node")]
    InUse(PathBuf),
    /// An I/O operation failed.
    #[error("{path}: {cause}")]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The underlying error.
        cause: io::Error,
    },
    /// Another process holds the folder's lock, and the event log is stored in the folder.
    #[error(
        "the data folder {0} is in use by another node, and its embedded database supports only one process: to run \
         roles in separate processes, use PostgreSQL (store.url, DATABASE_URL)"
    )]
    NotShared(PathBuf),
    /// A key file does not contain a valid key.
    #[error("{path}: {problem}")]
    Key {
        /// The file, or the setting.
        path: PathBuf,
        /// A description of the problem.
        problem: String,
    },
}

/// A data folder that is locked by this process until the value is dropped.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    _lock: File,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SequencerFile {
    sequencer_id: Uuid,
    seed: String,
}

impl DataFolder {
    /// The command line's default organization and store. It is not a secret, but is backed up with the key files.
    pub const CLI_DEFAULTS_FILE: &str = "cli.json";
    /// The key that decrypts the key files in a backup without recipients.
    pub const RECOVERY_KEY_FILE: &str = "recovery.key";
    /// The folder for the backup before an upgrade, unless the settings name a destination.
    pub const UPGRADE_BACKUPS_FOLDER: &str = "pre-upgrade";

    /// Returns the names of all files that hold secrets, including those of subsystems that this build omits.
    pub fn key_files() -> impl Iterator<Item = &'static str> {
        let of_parts = default_subsystems().iter().flat_map(|part| part.key_files());
        let left_out = optional::omitted_subsystems().flat_map(|part| part.key_files);
        [SEQUENCER_FILE, ADMIN_FILE, ROTATED_FILE].into_iter().chain(of_parts.chain(left_out).copied())
    }

    /// The files that a backup may have besides the store and the subsystems' folders.
    pub(crate) fn backed_up_files() -> impl Iterator<Item = &'static str> {
        Self::key_files().chain([Self::CLI_DEFAULTS_FILE, Self::RECOVERY_KEY_FILE])
    }

    /// Writes a key file unless the folder already has one with that name. Returns whether it was written.
    ///
    /// # Errors
    /// The file cannot be written, or `text` is not UTF-8.
    pub fn write_key_if_absent(folder: &Path, name: &str, text: &[u8]) -> Result<bool, DataFolderError> {
        let path = folder.join(name);
        if read(&path)?.is_some() {
            return Ok(false);
        }
        let text = std::str::from_utf8(text)
            .map_err(|error| DataFolderError::Key { path: path.clone(), problem: error.to_string() })?;
        let io_error = |cause| DataFolderError::Io { path: folder.to_owned(), cause };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(io_error)?;
        write_private_file(&path, text.trim_end())?;
        Ok(true)
    }

    /// Locks the folder, creating it if necessary.
    ///
    /// # Errors
    /// Another process holds the lock, or an I/O operation fails.
    pub fn open(path: &Path) -> Result<Self, DataFolderError> {
        let io_error = |path: &Path| {
            let path = path.to_owned();
            move |cause| DataFolderError::Io { path, cause }
        };
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(io_error(path))?;
        let lock_path = path.join(LOCK_FILE);
        let mut options = OpenOptions::new();
        let lock = options.create(true).truncate(false).write(true).mode(0o600).open(&lock_path);
        let lock = lock.map_err(io_error(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(DataFolderError::InUse(path.to_owned())),
            Err(TryLockError::Error(cause)) => Err(DataFolderError::Io { path: lock_path, cause }),
        }
    }

    /// Returns the path of the embedded database.
    pub fn database(&self) -> PathBuf {
        Self::database_in(&self.path)
    }

    /// Returns the path of the embedded database in a folder that another process may own. Use it only for
    /// reading.
    pub fn database_in(path: &Path) -> PathBuf {
        path.join(DATABASE_FILE)
    }

    /// Returns the path of the ballast file, which reserves disk space.
    pub(crate) fn ballast(&self) -> PathBuf {
        self.path.join(BALLAST_FILE)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn has_sequencer_key(&self) -> bool {
        self.path.join(SEQUENCER_FILE).exists()
    }

    /// Returns the sequencer's ID and key from the settings or else from the folder. Generates and stores
    /// them if neither has them.
    ///
    /// # Errors
    /// The file cannot be read or written, or contains no valid key.
    pub fn sequencer(&self, config: &SequencerConfig) -> Result<(Uuid, SecretKey), DataFolderError> {
        let configured = config.signing_key.as_ref().map(|secret| secret.reveal().to_owned());
        let path = self.path.join(SEQUENCER_FILE);
        if let (Some(id), Some(seed)) = (config.id, &configured) {
            return Ok((id, parse_key(seed, Path::new("sequencer.signing_key"))?));
        }
        let text = self.read_or_create(SEQUENCER_FILE, |path| new_sequencer_file(path, config))?;
        let file: SequencerFile =
            serde_json::from_str(&text).map_err(|error| invalid_key_error(&path, &error))?;
        let key = parse_key(configured.as_ref().unwrap_or(&file.seed), &path)?;
        Ok((config.id.unwrap_or(file.sequencer_id), key))
    }

    /// Reads a file, or creates it with the content that `make` returns.
    fn read_or_create(
        &self,
        name: &str,
        make: impl FnOnce(&Path) -> Result<String, DataFolderError>,
    ) -> Result<String, DataFolderError> {
        let path = self.path.join(name);
        if let Some(text) = read(&path)? {
            return Ok(text.trim().to_owned());
        }
        let generated = make(&path)?;
        write_private_file(&path, &generated)?;
        Ok(generated)
    }

    /// Returns the administrator's API key, which is generated on the first start and is available to anyone
    /// who can read the folder.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn admin_key(&self) -> Result<Secret, DataFolderError> {
        let key = self.read_or_create(ADMIN_FILE, |path| {
            let mut random = [0; 24];
            getrandom::fill(&mut random).map_err(|error| invalid_key_error(path, &error))?;
            Ok(format!("ss_admin_{}", URL_SAFE_NO_PAD.encode(random)))
        })?;
        Ok(Secret::new(key))
    }
}

impl KeyFiles for DataFolder {
    fn key(&self, file: &'static str) -> Result<Secret, KeyFileError> {
        let kept = self.read_or_create(file, random_hex);
        kept.map(Secret::new).map_err(|error| match error {
            DataFolderError::Io { path, cause } => KeyFileError { path, problem: cause.to_string() },
            DataFolderError::Key { path, problem } => KeyFileError { path, problem },
            DataFolderError::InUse(path) | DataFolderError::NotShared(path) => {
                KeyFileError { path, problem: "the data folder is in use by another node".to_owned() }
            }
        })
    }
}

impl Config {
    /// Whether the settings or the environment supply the secrets key.
    pub fn supplies_secrets_key(&self) -> bool {
        configured_secrets_key(self).is_some()
    }
}

/// The secrets key, if the settings or the environment supply it.
#[cfg(feature = "triggers")]
pub(crate) fn configured_secrets_key(config: &Config) -> Option<&Secret> {
    config.triggers.secrets_key.as_ref()
}

#[cfg(not(feature = "triggers"))]
pub(crate) fn configured_secrets_key(_: &Config) -> Option<&Secret> {
    None
}

/// The contents of a new `sequencer.key`.
pub(crate) fn new_sequencer_file(path: &Path, config: &SequencerConfig) -> Result<String, DataFolderError> {
    let file =
        SequencerFile { sequencer_id: config.id.unwrap_or_else(Uuid::new_v4), seed: random_hex(path)? };
    serde_json::to_string(&file).map_err(|error| invalid_key_error(path, &error))
}

/// Parses the key from the contents of a `sequencer.key`.
pub(crate) fn sequencer_key_in(text: &str, path: &Path) -> Result<SecretKey, DataFolderError> {
    let file: SequencerFile = serde_json::from_str(text).map_err(|error| invalid_key_error(path, &error))?;
    parse_key(&file.seed, path)
}

/// Renames a file or folder that another installation has left in the data folder.
pub(crate) fn set_aside(path: &Path, now: Timestamp) -> Result<(), DataFolderError> {
    let aside = format!("{}.before-{}", path.display(), now.to_chrono().format("%Y%m%dT%H%M%S%3fZ"));
    fs::rename(path, &aside).map_err(|cause| DataFolderError::Io { path: path.to_owned(), cause })?;
    tracing::warn!(
        component = "node",
        aside,
        "A file that does not belong to the restored store was set aside"
    );
    Ok(())
}

/// Returns 32 random bytes in hex. `path` appears only in the error.
pub(crate) fn random_hex(path: &Path) -> Result<String, DataFolderError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| invalid_key_error(path, &error))?;
    Ok(hex::encode(random))
}

fn invalid_key_error(path: &Path, error: &dyn std::fmt::Display) -> DataFolderError {
    DataFolderError::Key { path: path.to_owned(), problem: error.to_string() }
}

pub(crate) fn parse_key(seed: &str, path: &Path) -> Result<SecretKey, DataFolderError> {
    SecretKey::parse_hex(seed)
        .map_err(|error| DataFolderError::Key { path: path.to_owned(), problem: error.to_string() })
}

pub(crate) fn read(path: &Path) -> Result<Option<String>, DataFolderError> {
    match bowline_files::read_text(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(cause) => Err(DataFolderError::Io { path: path.to_owned(), cause }),
    }
}

/// Atomically and durably writes a file that only its owner can read.
pub(crate) fn write_private_file(path: &Path, text: &str) -> Result<(), DataFolderError> {
    bowline_durable::replace_file(path, format!("{text}\n").as_bytes())
        .map_err(|cause| DataFolderError::Io { path: path.to_owned(), cause })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn data_folder_cannot_be_opened_twice_and_keeps_its_generated_keys() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("data");
        let folder = DataFolder::open(&path).unwrap();
        assert!(matches!(DataFolder::open(&path), Err(DataFolderError::InUse(_))));
        let (id, key) = folder.sequencer(&SequencerConfig::default()).unwrap();
        let admin = folder.admin_key().unwrap();
        let of_parts: Vec<&str> =
            default_subsystems().iter().flat_map(|part| part.key_files()).copied().collect();
        let generated: Vec<Secret> = of_parts.iter().map(|file| folder.key(file).unwrap()).collect();
        drop(folder);
        let again = DataFolder::open(&path).unwrap();
        let (same_id, same_key) = again.sequencer(&SequencerConfig::default()).unwrap();
        assert_eq!((id, key.seed()), (same_id, same_key.seed()));
        assert_eq!(admin.reveal(), again.admin_key().unwrap().reveal());
        for (file, generated) in of_parts.iter().zip(&generated) {
            let same = again.key(file).unwrap();
            assert_eq!((generated.reveal(), generated.reveal().len()), (same.reveal(), 64), "{file}");
        }
        for file in DataFolder::key_files().filter(|file| *file != ROTATED_FILE) {
            assert_eq!(fs::metadata(path.join(file)).unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn invalid_key_file_fails_and_is_not_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let folder = DataFolder::open(parent.path()).unwrap();
        let path = parent.path().join(SEQUENCER_FILE);
        fs::write(&path, "{").unwrap();
        assert!(matches!(folder.sequencer(&SequencerConfig::default()), Err(DataFolderError::Key { .. })));
        assert_eq!(fs::read_to_string(&path).unwrap(), "{");
    }
}
