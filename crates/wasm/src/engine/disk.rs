//! Compiled modules on disk, so that a node that starts again compiles nothing twice.
//!
//! The folder is a cache: whatever is wrong with it costs a compilation and a line in the log, never a call. Files appear
//! whole under their names, and those used longest ago make room for new ones.

use std::collections::HashMap;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_ves::Hash;
use tempfile::NamedTempFile;
use tracing::warn;

use super::artifact::{Artifact, seal};

/// A folder of compiled modules that belongs to one engine.
pub(super) struct Disk {
    folder: PathBuf,
    /// Ends the names of files that this engine's settings made; others are only evicted.
    fingerprint: String,
    bytes_max: u64,
    files: Mutex<Files>,
}

#[derive(Default)]
struct Files {
    by_name: HashMap<String, File>,
    bytes: u64,
    /// Counts uses, so that the file with the lowest number is the one used longest ago.
    uses: u64,
}

struct File {
    bytes: u64,
    used: u64,
}

impl Disk {
    /// Opens or creates the folder, and removes the unfinished files of a killed process.
    pub(super) fn open(folder: PathBuf, fingerprint: String, bytes_max: u64) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        let mut found = Vec::new();
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            let about = entry.metadata()?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            if name.starts_with(UNFINISHED) {
                fs::remove_file(entry.path())?;
            } else if about.is_file() {
                found.push((about.modified()?, name, about.len()));
            }
        }
        found.sort();
        let mut files = Files::default();
        for (_, name, bytes) in found {
            files.insert(name, bytes);
        }
        let disk = Self { folder, fingerprint, bytes_max, files: Mutex::new(files) };
        disk.evict(&mut disk.files());
        Ok(disk)
    }

    /// The compiled module of this code, if it is here and whole.
    pub(super) fn load(&self, code_hash: &Hash) -> Option<Artifact> {
        let name = self.name_of(code_hash);
        if !self.files().touch(&name) {
            return None;
        }
        let reason = match fs::read(self.folder.join(&name)) {
            Ok(file) => match Artifact::open(file) {
                Some(artifact) => return Some(artifact),
                None => "its hash is wrong".to_owned(),
            },
            Err(error) => error.to_string(),
        };
        warn!(%code_hash, %reason, "a compiled module on disk is not usable and is removed");
        self.remove(&name);
        None
    }

    /// Keeps a compiled module, if there is room for one of its size.
    pub(super) fn keep(&self, code_hash: &Hash, artifact: &[u8]) {
        let seal = seal(artifact);
        let bytes = (seal.len() + artifact.len()) as u64;
        if bytes > self.bytes_max {
            return;
        }
        let name = self.name_of(code_hash);
        match self.write(&name, &[&seal, artifact]) {
            Ok(()) => {
                let mut files = self.files();
                files.insert(name, bytes);
                self.evict(&mut files);
            }
            Err(error) => warn!(%code_hash, %error, "a compiled module can't be kept on disk"),
        }
    }

    pub(super) fn contains(&self, code_hash: &Hash) -> bool {
        self.files().by_name.contains_key(&self.name_of(code_hash))
    }

    /// Forgets a file that turned out to be of no use.
    pub(super) fn forget(&self, code_hash: &Hash) {
        self.remove(&self.name_of(code_hash));
    }

    /// How many files there are, and their bytes.
    pub(super) fn figures(&self) -> (u64, u64) {
        let files = self.files();
        (files.by_name.len() as u64, files.bytes)
    }

    fn name_of(&self, code_hash: &Hash) -> String {
        format!("{code_hash}-{}", self.fingerprint)
    }

    /// A reader sees the whole file or none. It need not survive a power failure: then its hash is wrong.
    fn write(&self, name: &str, parts: &[&[u8]]) -> io::Result<()> {
        let mut file = NamedTempFile::with_prefix_in(UNFINISHED, &self.folder)?;
        for part in parts {
            file.write_all(part)?;
        }
        file.persist(self.folder.join(name))?;
        Ok(())
    }

    fn evict(&self, files: &mut Files) {
        while files.bytes > self.bytes_max {
            let oldest = files.by_name.iter().min_by_key(|(_, file)| file.used).map(|(name, _)| name.clone());
            let Some(name) = oldest else { return };
            files.remove(&name);
            self.delete(&name);
        }
    }

    fn remove(&self, name: &str) {
        self.files().remove(name);
        self.delete(name);
    }

    fn delete(&self, name: &str) {
        if let Err(error) = fs::remove_file(self.folder.join(name))
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!(name, %error, "a compiled module on disk can't be removed");
        }
    }

    fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How the names of files begin that are being written.
const UNFINISHED: &str = "unfinished-";

impl Files {
    fn insert(&mut self, name: String, bytes: u64) {
        self.uses += 1;
        let replaced = self.by_name.insert(name, File { bytes, used: self.uses });
        self.bytes = self.bytes + bytes - replaced.map_or(0, |file| file.bytes);
    }

    /// Whether there is such a file; it counts as used now.
    fn touch(&mut self, name: &str) -> bool {
        self.uses += 1;
        let Some(file) = self.by_name.get_mut(name) else { return false };
        file.used = self.uses;
        true
    }

    fn remove(&mut self, name: &str) {
        if let Some(file) = self.by_name.remove(name) {
            self.bytes -= file.bytes;
        }
    }
}
