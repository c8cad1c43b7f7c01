//! The recovery key: an age identity in the data folder, to which a backup without recipients encrypts its key files.
//!
//! The backup and a copy of this file recover a lost machine, and neither reveals a key without the other.

#![allow(deprecated, reason = "every release of the `age` program can read an X25519 key")]

use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;

use super::BackupError;
use crate::data::{DataFolder, read};

/// The content of a new key file.
pub(crate) fn generate() -> String {
    Identity::generate().to_string().expose_secret().to_owned()
}

/// Returns the public key for the data folder's recovery key, and generates the key pair if there is none.
pub(super) fn public_key(data: &Path) -> Result<String, BackupError> {
    let path = data.join(DataFolder::RECOVERY_KEY_FILE);
    if !path.exists() {
        create(data, &path).map_err(BackupError::io(&path))?;
    }
    let identity = read(&path)?.unwrap_or_default().trim().parse::<Identity>();
    let identity = identity.map_err(|problem| BackupError::Io { path, cause: io::Error::other(problem) })?;
    Ok(identity.to_public().to_string())
}

/// Never replaces a file, because a concurrent backup may already be encrypted to it.
fn create(data: &Path, path: &Path) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(data)?;
    writeln!(file, "{}", generate())?;
    // The node must be able to read a key that root's backup has created. Other users cannot give a file away.
    drop(std::os::unix::fs::fchown(&file, Some(data.metadata()?.uid()), None));
    file.as_file().sync_all()?;
    match file.persist_noclobber(path) {
        Err(failure) if failure.error.kind() != io::ErrorKind::AlreadyExists => Err(failure.error),
        _ => bowline_durable::sync_folder(data),
    }
}
