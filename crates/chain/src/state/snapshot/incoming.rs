//! A snapshot that arrives from another node, chunk by chunk.
//!
//! Chunks may come in any order, and after an interruption only missing ones are fetched. A snapshot appears among the
//! node's snapshots only when it is complete. This file refuses a snapshot before its first chunk if the disk has too
//! little room, and chunks that do not have the manifest's hash.

use std::fs;
use std::path::{Path, PathBuf};

use rustix::fs::statvfs;

use super::{
    MANIFEST, Manifest, SnapshotError, Snapshots, chunks, damaged, disk, remove_folder, write_durably,
};
use crate::model::Height;

/// Bytes of a state's file for each byte of a snapshot: its pages are not full, and a commit writes new ones before it
/// frees the old.
const STATE_BYTES_PER_BYTE: u64 = 2;

/// Bytes for each entry beside its own ones: its part of the tree, and its leaf while the tree is built.
const TREE_BYTES_PER_ENTRY: u64 = 256;

/// Bytes that must be left for line and pool.
const SPARE_BYTES: u64 = 64 << 20;

/// A snapshot with chunks still to come.
#[derive(Debug)]
pub struct Incoming {
    snapshots: Snapshots,
    folder: PathBuf,
    manifest: Manifest,
}

impl Snapshots {
    /// Begins to take a snapshot, or goes on where an interrupted one with the same manifest stopped. Whether the manifest's header is to
    /// be trusted is for the caller to check before.
    ///
    /// # Errors
    /// The manifest has impossible numbers, the disk has too little room, or it failed.
    pub fn receive(&self, manifest: Manifest) -> Result<Incoming, SnapshotError> {
        manifest.check()?;
        let folder = self.part(manifest.height);
        let text = serde_json::to_vec(&manifest).map_err(|problem| damaged(MANIFEST, problem))?;
        let is_new = fs::read(folder.join(MANIFEST)).ok().as_ref() != Some(&text);
        if is_new {
            remove_folder(&folder)?;
        }
        fs::create_dir_all(&folder).map_err(disk(&folder))?;
        let (needed, free) = (manifest.room_for(&folder), free_bytes(&folder)?);
        if needed > free {
            remove_folder(&folder)?;
            return Err(SnapshotError::NoRoom { needed, free });
        }
        if is_new {
            write_durably(&folder.join(MANIFEST), &text)?;
        }
        Ok(Incoming { snapshots: self.clone(), folder, manifest })
    }
}

impl Snapshots {
    /// Removes everything of a snapshot that arrived and is of no use, so that it takes no room.
    ///
    /// # Errors
    /// The disk failed.
    pub fn discard(&self, height: Height) -> Result<(), SnapshotError> {
        remove_folder(&self.part(height))?;
        remove_folder(&self.folder(height))
    }

    /// Where a snapshot lies until it is whole.
    fn part(&self, height: Height) -> PathBuf {
        self.dir.join(format!("{height}.part"))
    }
}

impl Manifest {
    /// Bytes for the missing chunks, and for the state that is made of all chunks.
    fn room_for(&self, folder: &Path) -> u64 {
        let is_there = |index: usize, bytes: u64| {
            fs::metadata(folder.join(chunks::name(index))).is_ok_and(|file| file.len() == bytes)
        };
        let sum = |sum: u64, bytes: u64| sum.saturating_add(bytes);
        let sizes = || self.chunks.iter().map(|chunk| chunk.bytes).enumerate();
        let missing = sizes().filter(|(index, bytes)| !is_there(*index, *bytes)).map(|(_, bytes)| bytes);
        let state = sizes().map(|(_, bytes)| bytes).fold(0, sum).saturating_mul(STATE_BYTES_PER_BYTE);
        let tree = self.entries.saturating_mul(TREE_BYTES_PER_ENTRY);
        missing.chain([state, tree, SPARE_BYTES]).fold(0, sum)
    }
}

/// The free room for an unprivileged process.
fn free_bytes(folder: &Path) -> Result<u64, SnapshotError> {
    let found = statvfs(folder).map_err(|error| disk(folder)(error.into()))?;
    Ok(found.f_bavail.saturating_mul(found.f_frsize))
}

impl Incoming {
    /// The chunks that are not there yet, or not whole. It reads all that are.
    pub fn missing(&self) -> Vec<usize> {
        let expected = self.manifest.chunks.iter().enumerate();
        let missing = expected.filter(|(index, chunk)| chunks::read(&self.folder, *index, chunk).is_err());
        missing.map(|(index, _)| index).collect()
    }

    /// Adds a chunk.
    ///
    /// # Errors
    /// The bytes are not that chunk, or the disk failed.
    pub fn put(&self, index: usize, bytes: &[u8]) -> Result<(), SnapshotError> {
        chunks::check(index, self.manifest.chunk(index)?, bytes)?;
        write_durably(&self.folder.join(chunks::name(index)), bytes)
    }

    /// Puts the whole snapshot among the others.
    ///
    /// # Errors
    /// A chunk is missing; the error names it.
    pub fn finish(self) -> Result<Manifest, SnapshotError> {
        if let Some(index) = self.missing().first() {
            return Err(damaged(&chunks::name(*index), "it is missing or incomplete"));
        }
        self.snapshots.publish(&self.folder, &self.manifest)?;
        Ok(self.manifest)
    }
}
