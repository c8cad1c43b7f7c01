//! Streams the files of a backup. Writing compresses, optionally encrypts and hashes a file, and reading does
//! the reverse.
//!
//! Neither direction holds more than a few chunks in memory. A file is verified only at its end, so the data
//! that [`read_file`] passes on must not be trusted until it has returned.

use std::io::{self, ErrorKind, Write};
use std::path::Path;

use bowline_ves::Hash;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::{GzDecoder, GzEncoder};
use futures_util::TryStreamExt;
use sha2::{Digest, Sha256};
use tokio::io::AsyncReadExt;

use super::destination::{BackupFileSink, BackupStorageLocation};
use super::manifest::AGE_SUFFIX;
use super::verify::BackupReadState;
use super::{BackupError, BackupFile, BackupFileRole, BackupId};
use crate::encryption::{AgeIdentities, AgeRecipients, StreamDecryptor, StreamEncryptor};

/// The number of compressed bytes passed on at a time.
const CHUNK_BYTES: usize = 256 << 10;
/// Bytes read from a file at a time.
const READ_BYTES: usize = 1 << 20;
/// The number of compressed bytes unpacked at a time. gzip expands them by a factor of about a thousand at
/// most.
const UNPACK_BYTES: usize = 16 << 10;

/// Where the files of a new backup go, and who can read them.
pub(super) struct BackupWriteTarget<'d> {
    pub(super) destination: &'d BackupStorageLocation,
    /// Empty for an unencrypted backup.
    pub(super) recipients: AgeRecipients,
}

/// A file of a backup that is being written.
pub(super) struct BackupFileWriter {
    name: String,
    encoder: GzEncoder<Vec<u8>>,
    encryption: Option<StreamEncryptor>,
    digest: Sha256,
    size: u64,
    unpacked_size: u64,
    sink: BackupFileSink,
}

impl BackupFileWriter {
    pub(super) async fn create(
        target: &BackupWriteTarget<'_>,
        id: &BackupId,
        name: &str,
        secret: bool,
    ) -> Result<Self, BackupError> {
        let (name, encryption) = match target.recipients.is_empty() {
            true => (name.to_owned(), None),
            false => (
                format!("{name}{AGE_SUFFIX}"),
                Some(target.recipients.start_encryption().map_err(BackupError::io(name))?),
            ),
        };
        let sink = target.destination.create(id, &name, secret).await?;
        Ok(Self {
            name,
            encryption,
            encoder: GzEncoder::new(Vec::new(), Compression::fast()),
            digest: Sha256::new(),
            size: 0,
            unpacked_size: 0,
            sink,
        })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.unpacked_size += bytes.len() as u64;
        self.encoder.write_all(bytes).map_err(BackupError::io(&self.name))?;
        if self.encoder.get_ref().len() >= CHUNK_BYTES {
            let piece = std::mem::take(self.encoder.get_mut());
            self.encrypt_and_store(piece).await?;
        }
        Ok(())
    }

    /// Writes the whole content of another file. `each` is called with the size of each chunk.
    pub(super) async fn write_from(
        &mut self,
        path: &Path,
        each: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), BackupError> {
        let mut file = tokio::fs::File::open(path).await.map_err(BackupError::io(path))?;
        if let BackupFileSink::Upload(upload) = &mut self.sink {
            upload.expect_bytes(file.metadata().await.map_err(BackupError::io(path))?.len());
        }
        let mut buffer = vec![0; READ_BYTES];
        loop {
            let count = file.read(&mut buffer).await.map_err(BackupError::io(path))?;
            if count == 0 {
                return Ok(());
            }
            self.write(&buffer[..count]).await?;
            each(count as u64);
        }
    }

    /// Finishes the file and returns its manifest entry, with the given `role`.
    pub(super) async fn finish(mut self, role: BackupFileRole) -> Result<BackupFile, BackupError> {
        let encoder = std::mem::replace(&mut self.encoder, GzEncoder::new(Vec::new(), Compression::fast()));
        let rest = encoder.finish().map_err(BackupError::io(&self.name))?;
        self.encrypt_and_store(rest).await?;
        if let Some(encryption) = self.encryption.take() {
            let last_chunk = encryption.finish().map_err(BackupError::io(&self.name))?;
            self.store(&last_chunk).await?;
        }
        self.sink.finish().await?;
        Ok(BackupFile {
            name: self.name,
            role,
            size: self.size,
            sha256: Hash::new(self.digest.finalize().into()),
            unpacked_size: self.unpacked_size,
        })
    }

    async fn encrypt_and_store(&mut self, mut piece: Vec<u8>) -> Result<(), BackupError> {
        if let Some(encryption) = &mut self.encryption {
            piece = encryption.update(&piece).map_err(BackupError::io(&self.name))?;
        }
        self.store(&piece).await
    }

    async fn store(&mut self, piece: &[u8]) -> Result<(), BackupError> {
        self.digest.update(piece);
        self.size += piece.len() as u64;
        self.sink.write(piece).await
    }
}

/// Reads a file and passes it to `each` in unpacked chunks. Fails at the end if the file does not match the
/// manifest.
pub(super) async fn read_file(
    destination: &BackupStorageLocation,
    id: &BackupId,
    file: &BackupFile,
    meter: &mut BackupReadState<'_>,
    mut each: impl AsyncFnMut(&[u8]) -> Result<(), BackupError>,
) -> Result<(), BackupError> {
    let damaged = |problem: String| BackupError::Damaged { file: file.name.clone(), problem };
    let pieces = destination.read(id, &file.name).await?;
    let mut pieces = pieces.ok_or_else(|| damaged("it is missing".to_owned()))?;
    let mut digest = Sha256::new();
    let mut size = 0_u64;
    let mut unpacked_size = 0_u64;
    let mut decoder = GzDecoder::new(Vec::new());
    let identities = if file.is_encrypted() { meter.identities.as_ref() } else { None };
    let mut decryption = identities.map(AgeIdentities::start_decryption);
    let mut is_complete = false;
    while !is_complete {
        let compressed = if let Some(piece) = pieces.try_next().await? {
            meter.advance(piece.len());
            digest.update(&piece);
            size += piece.len() as u64;
            if size > file.size {
                return Err(damaged(format!("expected {} bytes, found more", file.size)));
            }
            match &mut decryption {
                Some(decryption) => decryption.update(&piece).map(Bytes::from),
                None => Ok(piece),
            }
        } else {
            let found = Hash::new(digest.finalize_reset().into());
            if (size, found) != (file.size, file.sha256) {
                return Err(damaged(format!(
                    "expected {} bytes of SHA-256 {}, found {size} bytes of {found}",
                    file.size, file.sha256
                )));
            }
            is_complete = true;
            decryption.take().map_or(Ok(Vec::new()), StreamDecryptor::finish).map(Bytes::from)
        };
        let compressed = compressed.map_err(|error| decryption_error(file, &error))?;
        for part in compressed.chunks(UNPACK_BYTES) {
            decoder
                .write_all(part)
                .map_err(|error| damaged(format!("it cannot be decompressed: {error}")))?;
            let unpacked = std::mem::take(decoder.get_mut());
            unpacked_size += unpacked.len() as u64;
            each(&unpacked).await?;
        }
    }
    let rest = decoder.finish().map_err(|error| damaged(format!("it cannot be decompressed: {error}")))?;
    unpacked_size += rest.len() as u64;
    if unpacked_size != file.unpacked_size {
        return Err(damaged(format!(
            "expected {} bytes unpacked, found {unpacked_size}",
            file.unpacked_size
        )));
    }
    each(&rest).await
}

/// Maps a decryption error. A wrong key must not count as damage, or `restore --accept-findings` would omit
/// the file.
fn decryption_error(file: &BackupFile, error: &io::Error) -> BackupError {
    match error.kind() {
        ErrorKind::PermissionDenied => BackupError::Identity(format!("{}: {error}", file.name)),
        _ => BackupError::Damaged {
            file: file.name.clone(),
            problem: format!("it cannot be decrypted: {error}"),
        },
    }
}
