//! Puts a backup's key files into the data folder.
//!
//! An existing file is kept, unless it belongs to a later installation, such as the empty one created after
//! all data was lost. In that case it is replaced atomically together with the store, and the old file is
//! kept under another name.

use std::path::Path;

use super::tolerance::DefectTolerance;
use super::transfer::read_file;
use super::verify::BackupReadState;
use super::{BackupError, BackupFileRole, BackupManifest, BackupStorageLocation};
use crate::data::DataFolder;

/// An intact key file of a backup.
pub(super) struct BackupKeyFile {
    name: &'static str,
    text: Vec<u8>,
}

/// The names of a backup's key files, by what happened to them.
#[derive(Debug, Default)]
pub(super) struct KeyRestoreOutcome {
    pub(super) placed: Vec<String>,
    /// Keys for which the data folder has a different file of the same name, which is kept.
    pub(super) differing: Vec<String>,
}

/// Reads all files before any is placed: a key left behind by a rejected backup would take precedence in the next restore.
pub(super) async fn read_keys(
    destination: &BackupStorageLocation,
    manifest: &BackupManifest,
    meter: &mut BackupReadState<'_>,
    tolerance: &mut DefectTolerance,
) -> Result<Vec<BackupKeyFile>, BackupError> {
    let mut intact = Vec::new();
    for file in manifest.files.iter().filter(|file| file.role == BackupFileRole::Key) {
        let mut text = Vec::new();
        let read = read_file(destination, &manifest.id, file, meter, async |bytes| {
            text.extend_from_slice(bytes);
            Ok(())
        })
        .await;
        if let (Err(BackupError::Identity(_)), Some(public_key)) = (&read, &manifest.recovery_key) {
            let searched: Vec<_> =
                meter.recovery_key_files.iter().map(|path| path.display().to_string()).collect();
            return Err(BackupError::RecoveryKey {
                public_key: public_key.clone(),
                searched: searched.join(" or "),
            });
        }
        if tolerance.is_intact(read)?
            && let Some(name) = DataFolder::backed_up_files().find(|name| file.is_key(name))
        {
            intact.push(BackupKeyFile { name, text });
        }
    }
    Ok(intact)
}

/// Adds the key files that `data` lacks. If `staged` is given, files that differ are written there, and
/// replace the existing ones when the store is swapped in.
pub(super) fn install_key_files(
    keys: &[BackupKeyFile],
    data: &Path,
    staged: Option<&Path>,
) -> Result<KeyRestoreOutcome, BackupError> {
    let mut outcome = KeyRestoreOutcome::default();
    for BackupKeyFile { name, text } in keys {
        if DataFolder::write_key_if_absent(data, name, text)? {
            outcome.placed.push((*name).to_owned());
            continue;
        }
        let path = data.join(name);
        if std::fs::read(&path).map_err(BackupError::io(&path))?.trim_ascii_end() == text.trim_ascii_end() {
            continue;
        }
        if let Some(staged) = staged {
            DataFolder::write_key_if_absent(staged, name, text)?;
            outcome.placed.push((*name).to_owned());
        } else {
            outcome.differing.push((*name).to_owned());
        }
    }
    Ok(outcome)
}
