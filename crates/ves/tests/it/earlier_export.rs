//! Writes exports of every version, because the verifier must keep reading those that no node writes any more.
//!
//! The file is written in the current version, and its first and last lines are then rewritten.

use std::io;
use std::ops::{Deref, DerefMut};

use bowline_ves::{Envelope, ExportHeader, ExportWriter, Hash, KeySuccession, Receipt, SecretKey};
use sha2::{Digest as _, Sha256};

pub(crate) struct VersionedExportWriter {
    writer: ExportWriter<Vec<u8>>,
    version: u32,
}

impl VersionedExportWriter {
    pub(crate) fn new(
        version: u32,
        header: &ExportHeader,
        successions: &[KeySuccession],
        checkpoint: Option<&str>,
    ) -> io::Result<Self> {
        Ok(Self { writer: ExportWriter::new(Vec::new(), header, successions, checkpoint)?, version })
    }

    pub(crate) fn event(&mut self, envelope: &Envelope, receipt: &Receipt) -> io::Result<()> {
        self.writer.event(envelope, receipt, None)
    }

    /// Ends a file of version 1 to 3, which has no signature.
    pub(crate) fn finish(self, head: u64) -> io::Result<(Vec<u8>, Hash)> {
        self.finish_signed(head, &SecretKey::from_seed([0; 32]))
    }

    pub(crate) fn finish_signed(self, head: u64, key: &SecretKey) -> io::Result<(Vec<u8>, Hash)> {
        let text = String::from_utf8(self.writer.finish(head, key)?.0).unwrap();
        let (content, end) = text.split_at(text.trim_end().rfind('\n').unwrap() + 1);
        let marker = |version| format!("{{\"bowline_export\":{version},");
        let mut content = content.replacen(&marker(bowline_ves::EXPORT_VERSION), &marker(self.version), 1);
        if self.version < 3 {
            content = content.replacen(",\"key_successions\":[]", "", 1);
        }
        let hash = Hash::new(Sha256::digest(&content).into());
        content += &format!("{}\"content_hash\":\"0x{hash}\"", end.split_once("\"content_hash\"").unwrap().0);
        if self.version >= 4 {
            let signed = Sha256::new_with_prefix("BOWLINE_EXPORT_V1").chain_update(hash.as_bytes());
            let signature = key.sign(&signed.chain_update(head.to_be_bytes()).finalize());
            content += &format!(",\"signature\":\"0x{signature}\"");
        }
        Ok(((content + "}}\n").into_bytes(), hash))
    }
}

impl Deref for VersionedExportWriter {
    type Target = ExportWriter<Vec<u8>>;

    fn deref(&self) -> &Self::Target {
        &self.writer
    }
}

impl DerefMut for VersionedExportWriter {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.writer
    }
}
