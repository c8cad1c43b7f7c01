//! Encrypts backups and archives as [age](https://age-encryption.org/v1) files.
//!
//! X25519 and post-quantum keys are supported; passphrases, SSH keys and plugins are not. No error message or `Debug` output
//! contains a key. The `age` crate uses blocking readers and writers, so the streaming types connect them to an in-memory queue.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use age::stream::{StreamReader, StreamWriter};
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};

/// The maximum number of recipients. A post-quantum recipient takes 1.6 KB, so a header stays below
/// 64 KiB.
const RECIPIENTS_MAX: usize = 32;
/// The chunk size of the age format.
const CHUNK_BYTES: u64 = 64 << 10;
/// Input that is queued before each read. It exceeds a header and a chunk, so the reader sees no early end of file.
const LOOKAHEAD_BYTES: usize = 256 << 10;

/// The public keys that files are encrypted to.
#[derive(Clone)]
pub(crate) struct AgeRecipients(Vec<Arc<dyn Recipient + Send + Sync>>);

impl AgeRecipients {
    /// Parses `age1…` keys. An empty list is valid, but cannot encrypt.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, String> {
        if texts.len() > RECIPIENTS_MAX {
            return Err(format!("at most {RECIPIENTS_MAX} recipients are supported"));
        }
        let mut recipients = Self(Vec::new());
        for (index, text) in texts.iter().enumerate() {
            let invalid = || format!("recipient {} is not an age public key (age1…)", index + 1);
            recipients.0.push(parse_recipient(text.trim()).ok_or_else(invalid)?);
        }
        if !recipients.is_empty() {
            // age rejects a mix of post-quantum and X25519 keys.
            recipients.encrypt(&[]).map_err(|error| error.to_string())?;
        }
        Ok(recipients)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a complete age file.
    pub(crate) fn encrypt(&self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        let mut encryption = self.start_encryption()?;
        let mut file = encryption.update(plaintext)?;
        file.extend(encryption.finish()?);
        Ok(file)
    }

    /// Starts encrypting a file incrementally.
    pub(crate) fn start_encryption(&self) -> io::Result<StreamEncryptor> {
        let recipients = self.0.iter().map(|recipient| &**recipient as &dyn Recipient);
        let encryptor =
            Encryptor::with_recipients(recipients).map_err(|error| io::Error::other(error.to_string()))?;
        let output = SharedByteQueue::default();
        Ok(StreamEncryptor { writer: encryptor.wrap_output(output.clone())?, output })
    }
}

impl fmt::Debug for AgeRecipients {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Recipients({})", self.0.len())
    }
}

#[allow(deprecated, reason = "the crate prefers post-quantum keys, but `age-keygen` creates X25519 keys")]
fn parse_recipient(text: &str) -> Option<Arc<dyn Recipient + Send + Sync>> {
    if let Ok(recipient) = text.parse::<age::pq::Recipient>() {
        return Some(Arc::new(recipient));
    }
    let recipient = text.parse::<age::x25519::Recipient>().ok()?;
    Some(Arc::new(recipient))
}

/// The private keys of an identity file.
#[derive(Clone)]
pub(crate) struct AgeIdentities(Arc<[Arc<dyn Identity + Send + Sync>]>);

impl AgeIdentities {
    /// Reads a file in the format of `age-keygen`, with at least one key.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let read = || -> io::Result<Self> {
            // A key that was pasted from a password manager often has spaces around it.
            let text = bowline_files::read_text(path)?.lines().map(str::trim).collect::<Vec<_>>().join("\n");
            let keys =
                IdentityFile::from_buffer(text.as_bytes())?.into_identities().map_err(decryption_error)?;
            if keys.is_empty() {
                return Err(io::Error::other("it contains no key"));
            }
            Ok(Self(keys.into_iter().map(Arc::from).collect()))
        };
        read().map_err(|error| format!("cannot read the identity file {}: {error}", path.display()))
    }

    /// Reads the keys of those files that exist.
    pub(crate) fn read_existing(paths: &[PathBuf]) -> Result<Self, String> {
        let mut keys = Vec::new();
        for path in paths.iter().filter(|path| path.exists()) {
            keys.extend(Self::read(path)?.0.iter().cloned());
        }
        Ok(Self(keys.into()))
    }

    /// Decrypts a complete age file. The error's kind is `PermissionDenied` if no key matches.
    pub(crate) fn decrypt(&self, file: &[u8]) -> io::Result<Vec<u8>> {
        let mut decryption = self.start_decryption();
        let mut plaintext = decryption.update(file)?;
        plaintext.extend(decryption.finish()?);
        Ok(plaintext)
    }

    /// Starts decrypting a file incrementally, with the errors of [`Self::decrypt`].
    pub(crate) fn start_decryption(&self) -> StreamDecryptor {
        StreamDecryptor { identities: self.clone(), input: SharedByteQueue::default(), reader: None }
    }

    fn open(&self, input: SharedByteQueue) -> Result<StreamReader<BufReader<SharedByteQueue>>, DecryptError> {
        let keys = self.0.iter().map(|key| &**key as &dyn Identity);
        Decryptor::new_buffered(BufReader::new(input))?.decrypt(keys)
    }
}

impl fmt::Debug for AgeIdentities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Identities({})", self.0.len())
    }
}

fn decryption_error(error: DecryptError) -> io::Error {
    match error {
        DecryptError::NoMatchingKeys => {
            io::Error::new(ErrorKind::PermissionDenied, "no key in the identity file matches its recipients")
        }
        error => io::Error::new(ErrorKind::InvalidData, error.to_string()),
    }
}

/// A file that is being encrypted. Each call returns the next bytes of ciphertext.
pub(crate) struct StreamEncryptor {
    writer: StreamWriter<SharedByteQueue>,
    output: SharedByteQueue,
}

impl StreamEncryptor {
    pub(crate) fn update(&mut self, plaintext: &[u8]) -> io::Result<Vec<u8>> {
        self.writer.write_all(plaintext)?;
        Ok(self.output.drain())
    }

    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        Ok(self.writer.finish()?.drain())
    }
}

/// A file that is being decrypted. Each call returns authenticated plaintext, but only `finish` detects truncation.
pub(crate) struct StreamDecryptor {
    identities: AgeIdentities,
    input: SharedByteQueue,
    reader: Option<StreamReader<BufReader<SharedByteQueue>>>,
}

impl StreamDecryptor {
    pub(crate) fn update(&mut self, ciphertext: &[u8]) -> io::Result<Vec<u8>> {
        self.input.write_all(ciphertext)?;
        let mut plaintext = Vec::new();
        while self.input.queued_bytes() >= LOOKAHEAD_BYTES {
            if self.read_chunk(&mut plaintext)? == 0 {
                return Err(io::Error::new(ErrorKind::InvalidData, "data follows the last chunk"));
            }
        }
        Ok(plaintext)
    }

    pub(crate) fn finish(mut self) -> io::Result<Vec<u8>> {
        let mut plaintext = Vec::new();
        while self.read_chunk(&mut plaintext)? > 0 {}
        Ok(plaintext)
    }

    fn read_chunk(&mut self, plaintext: &mut Vec<u8>) -> io::Result<usize> {
        let reader = match self.reader.take() {
            Some(reader) => reader,
            None => self.identities.open(self.input.clone()).map_err(decryption_error)?,
        };
        Read::take(self.reader.insert(reader), CHUNK_BYTES).read_to_end(plaintext)
    }
}

/// Bytes that are shared with a reader or writer that `age` owns.
#[derive(Clone, Default)]
struct SharedByteQueue(Arc<Mutex<VecDeque<u8>>>);

impl SharedByteQueue {
    fn lock(&self) -> MutexGuard<'_, VecDeque<u8>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn queued_bytes(&self) -> usize {
        self.lock().len()
    }

    fn drain(&self) -> Vec<u8> {
        std::mem::take(&mut *self.lock()).into()
    }
}

impl Read for SharedByteQueue {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.lock().read(buffer)
    }
}

impl Write for SharedByteQueue {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_decrypted_in_pieces_and_truncation_is_detected() {
        let key = age::pq::Identity::generate();
        let recipients = AgeRecipients::parse(&[key.to_public().to_string()]).unwrap();
        let key: Arc<dyn Identity + Send + Sync> = Arc::new(key);
        let identities = AgeIdentities(vec![key].into());
        for length in [0_u32, 65_536, 400_000] {
            let plaintext: Vec<u8> = (0..length).map(|index| (index % 251) as u8).collect();
            let file = recipients.encrypt(&plaintext).unwrap();
            let mut decryption = identities.start_decryption();
            let mut found: Vec<u8> =
                file.chunks(9_973).flat_map(|piece| decryption.update(piece).unwrap()).collect();
            found.extend(decryption.finish().unwrap());
            assert!(found == plaintext, "{length}");
            // For the longest file, this removes exactly the last chunk with its tag.
            assert!(identities.decrypt(&file[..file.len() - length as usize % 65_536 - 16]).is_err());
        }
        assert!(AgeRecipients::parse(&[]).unwrap().encrypt(b"secret").is_err());
    }
}
