//! Prevents a node from serving a restored store under a different identity.
//!
//! Every node records fingerprints of its keys in the store, so each backup identifies the keys that belong
//! to it. On its first start on a restored store, a node replaces any other key with the shared one, or
//! refuses to start. No key is ever deleted.

use std::path::Path;

use bowline_store::key_rotations::NodeKeyKind;
use bowline_store::{EventLogStore, StoreError, shared_records};
use bowline_types::{Secret, Timestamp};
use sha2::{Digest as _, Sha256};

use super::Error;
use super::keyring::NodeKeyring;
use super::shared_keys::{AGENTS_FILE, APPROVALS_FILE, CHAIN_FILE, PROBE, is_shared, needed_files};
use crate::config::Config;
use crate::continuity::StoreTakeoverReasons;
use crate::data::{
    DataFolder, DataFolderError, SECRETS_FILE, SEQUENCER_FILE, configured_secrets_key, parse_key, read,
    sequencer_key_in, set_aside,
};

const PREFIX: &str = "key-fingerprints/";

/// Keys that cannot be replaced, because verifiers pin them, accounts derive from them, or they decrypt
/// stored data. An event source, in contrast, can register a new key at any time.
const IRREPLACEABLE_KEY_FILES: [&str; 4] = [SEQUENCER_FILE, CHAIN_FILE, AGENTS_FILE, APPROVALS_FILE];
const REPLACEABLE_KEY_FILES: [&str; 3] = ["casper.key", "indexer.key", DataFolder::RECOVERY_KEY_FILE];

/// A node's keys and its store.
pub(super) struct NodeIdentityCheck<'a> {
    pub(super) data: &'a DataFolder,
    pub(super) config: &'a Config,
    pub(super) store: &'a dyn EventLogStore,
    /// Whether the node is a cluster member. A cluster distributes and checks `agents.key` itself.
    pub(super) is_member: bool,
}

/// How one of the node's keys compares with the fingerprints in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RecordedKeyUsage {
    /// The store was used with this key.
    Same,
    /// The store was used only with other keys of that name.
    Other,
    /// The store never needed such a key, or predates fingerprints.
    Unrecorded,
}

impl NodeIdentityCheck<'_> {
    /// Sets aside the key files that the shared keys must replace.
    ///
    /// # Errors
    /// [`Error::Identity`] if a key cannot be obtained. No file is set aside then.
    pub(super) async fn require_matching_keys(
        &self,
        first_start: StoreTakeoverReasons,
        now: Timestamp,
    ) -> Result<(), Error> {
        let mut keyring = NodeKeyring::read(self.data, self.config)?;
        let mut lacking = Vec::new();
        if cfg!(feature = "triggers") && !self.has_secrets_key(&mut keyring).await? {
            let is_configured = configured_secrets_key(self.config).is_some();
            lacking.push(if is_configured { "BOWLINE_SECRETS_KEY" } else { SECRETS_FILE });
        }

        let mut replaced = Vec::new();
        for name in IRREPLACEABLE_KEY_FILES.into_iter().chain(REPLACEABLE_KEY_FILES) {
            // A folder that has served this store keeps its key files, which may be successors of the restored ones.
            if first_start.is_known_store {
                break;
            }
            let own = self.own_key(name)?;
            let usage = self.usage(name, own.as_deref()).await?;
            if usage == RecordedKeyUsage::Same {
                continue;
            }
            if let Some((setting, _)) = self.overriding_setting(name) {
                lacking.extend((usage == RecordedKeyUsage::Other).then_some(setting));
                continue;
            }
            let shared = match &keyring.shared {
                Some(shared) => shared.get(name).await?,
                None => None,
            };
            // Without fingerprints, a key that differs from the shared one may be legitimate: the node may
            // predate key sharing.
            let is_foreign =
                usage == RecordedKeyUsage::Other || (first_start.is_later_installation && shared.is_some());
            match shared {
                _ if !is_foreign => {}
                Some(shared) if own.as_ref().is_none_or(|own| *own == shared) => {}
                Some(_) if first_start.is_restored => replaced.push(name),
                _ if IRREPLACEABLE_KEY_FILES.contains(&name) && self.uses_key(name) => lacking.push(name),
                _ => {}
            }
        }

        if !lacking.is_empty() {
            if !self.config.backup.accept_new_keys {
                return Err(Error::Identity(lacking));
            }
            tracing::warn!(
                component = "node",
                keys = lacking.join(", "),
                "The store continues with new keys; unset backup.accept_new_keys now"
            );
        }
        // The keyring then creates these files from the shared keys.
        for name in replaced {
            set_aside(&self.data.path().join(name), now)?;
        }
        Ok(())
    }

    /// Records fingerprints of the keys that the node has loaded. The sequencer's key is already in the
    /// store.
    pub(super) async fn record_fingerprints(&self, keyring: &NodeKeyring) -> Result<(), Error> {
        let mut records = Vec::new();
        records
            .extend(keyring.configured_secrets_key().map(|key| record_name(SECRETS_FILE, &hex::encode(key))));
        for name in IRREPLACEABLE_KEY_FILES.into_iter().chain(REPLACEABLE_KEY_FILES) {
            if name != SEQUENCER_FILE && self.uses_key(name) {
                records.extend(self.own_key(name)?.map(|key| record_name(name, &key)));
            }
        }
        let engine = self.store.engine();
        for record in records {
            if shared_records::get(&engine, &record).await?.is_some() {
                continue;
            }
            match shared_records::compare_and_swap(&engine, &record, None, String::new()).await {
                // A node must start on a full disk to serve reads. Its next start records the key.
                Err(error @ StoreError::Full(_)) => {
                    tracing::warn!(component = "node", %error, "A key's fingerprint was not recorded");
                }
                written => drop(written?),
            }
        }
        Ok(())
    }

    /// Whether the store was used with the node's secrets key, or with one that a rotation connects to it.
    async fn has_secrets_key(&self, keyring: &mut NodeKeyring) -> Result<bool, Error> {
        let engine = self.store.engine();
        let lineage = keyring.lineage(&engine, NodeKeyKind::Secrets).await?;
        if let Some(shared) = &keyring.shared
            && shared.get(PROBE).await?.is_some()
        {
            return Ok(true);
        }
        for key in lineage.map(|lineage| lineage.generations.keys).unwrap_or_default() {
            if self.usage(SECRETS_FILE, Some(&hex::encode(key))).await? == RecordedKeyUsage::Same {
                return Ok(true);
            }
        }
        Ok(self.usage(SECRETS_FILE, None).await? == RecordedKeyUsage::Unrecorded
            && !is_shared(&engine, PROBE).await?)
    }

    async fn usage(&self, name: &str, own: Option<&str>) -> Result<RecordedKeyUsage, Error> {
        let matches: Vec<bool> = if name == SEQUENCER_FILE {
            let own = own.map(|text| self.sequencer_public_key(text)).transpose()?;
            self.store.sequencer_keys().await?.iter().map(|known| Some(known.public_key) == own).collect()
        } else {
            let own = own.map(|key| record_name(name, key));
            let records = shared_records::list(&self.store.engine(), &format!("{PREFIX}{name}/")).await?;
            records.into_iter().map(|(known, _)| Some(known) == own).collect()
        };
        Ok(if matches.contains(&true) {
            RecordedKeyUsage::Same
        } else if matches.is_empty() {
            RecordedKeyUsage::Unrecorded
        } else {
            RecordedKeyUsage::Other
        })
    }

    fn sequencer_public_key(&self, text: &str) -> Result<[u8; 32], DataFolderError> {
        let key = match self.overriding_setting(SEQUENCER_FILE) {
            Some((setting, _)) => parse_key(text, Path::new(setting))?,
            None => sequencer_key_in(text, &self.data.path().join(SEQUENCER_FILE))?,
        };
        Ok(key.public().to_bytes())
    }

    fn uses_key(&self, name: &str) -> bool {
        if name == AGENTS_FILE && self.is_member {
            return false;
        }
        self.overriding_setting(name).is_some() || needed_files(self.config).any(|needed| needed == name)
    }

    fn own_key(&self, name: &str) -> Result<Option<String>, DataFolderError> {
        match self.overriding_setting(name) {
            Some((_, key)) => Ok(Some(key.reveal().to_owned())),
            None => Ok(read(&self.data.path().join(name))?.map(|text| text.trim().to_owned())),
        }
    }

    /// Returns the name and value of the setting that overrides a key file.
    fn overriding_setting(&self, name: &str) -> Option<(&'static str, &Secret)> {
        match name {
            SEQUENCER_FILE => {
                Some(("VES_SEQUENCER_SIGNING_KEY", self.config.sequencer.signing_key.as_ref()?))
            }
            #[cfg(feature = "chain")]
            CHAIN_FILE if super::shared_keys::sequences_chain(self.config) => {
                Some(("chain.private_key", self.config.chain.private_key.as_ref()?))
            }
            _ => None,
        }
    }
}

/// Returns the name of a key's fingerprint record, which is the same whether the key comes from a file or a
/// setting.
fn record_name(name: &str, key: &str) -> String {
    let digits = key.trim().trim_start_matches("0x").to_ascii_lowercase();
    let digest = Sha256::new_with_prefix("BOWLINE_KEY_FINGERPRINT_V1").chain_update(digits).finalize();
    format!("{PREFIX}{name}/{}", hex::encode(&digest[..16]))
}
