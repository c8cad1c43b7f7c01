//! Resolves a node's configured keys to the keys that are current after rotations.
//!
//! The store determines which key is current. The private key comes from `rotated.key`, or else from the
//! handover: a copy in the rotation's record, encrypted under the previous key. A key is written durably to
//! that file before it is published or used. It is never removed, so older backups stay usable.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bowline_runtime::{KeyGenerations, SecretSealer};
use bowline_store::Engine;
use bowline_store::key_rotations::{self, NodeKeyKind, NodeKeyRotationRecord, RotationStage};
use bowline_subsystem::{KeyFiles as _, SubsystemError};
use bowline_ves::{Hash, KeySuccession, SecretKey};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::Error;
use super::shared_keys::DatabaseSharedKeys;
use crate::config::Config;
use crate::data::{
    DataFolder, DataFolderError, ROTATED_FILE, SECRETS_FILE, configured_secrets_key, read, write_private_file,
};

type RawKeyBytes = [u8; 32];

/// The configured keys and their adopted successors.
pub(super) struct NodeKeyring {
    path: PathBuf,
    /// The content of `rotated.key`, by [`key_id`].
    adopted: BTreeMap<String, AdoptedKey>,
    sequencer: Option<RawKeyBytes>,
    /// The secrets key. Absent in a build without triggers.
    secrets: Option<RawKeyBytes>,
    /// Whether these keys come from the settings instead of the data folder.
    is_sequencer_supplied: bool,
    is_secrets_supplied: bool,
    /// The keys that nodes share through the database. Present only on PostgreSQL.
    pub(super) shared: Option<DatabaseSharedKeys>,
    /// The keys that differed from the shared ones at startup.
    pub(super) mismatches: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
struct AdoptedKey {
    key: String,
    replaces: String,
}

/// One key's history.
pub(super) struct KeyLineage {
    /// The key's generations. There is always at least one.
    pub(super) generations: KeyGenerations,
    /// The rotation that introduced the newest key.
    pub(super) latest: Option<NodeKeyRotationRecord>,
}

impl KeyLineage {
    pub(super) fn current(&self) -> RawKeyBytes {
        self.generations.keys[self.generations.current]
    }
}

impl NodeKeyring {
    /// Opens the keyring, and returns it with the sequencer's ID and current key. On PostgreSQL, missing key
    /// files are created from the database.
    pub(super) async fn open(
        data: &DataFolder,
        config: &Config,
        engine: &Engine,
    ) -> Result<(Self, (Uuid, SecretKey)), Error> {
        if cfg!(feature = "triggers") && configured_secrets_key(config).is_none() {
            data.key(SECRETS_FILE).map_err(SubsystemError::from)?;
        }
        let mut keyring = Self::read(data, config)?;
        keyring.lineage(engine, NodeKeyKind::Secrets).await?;
        if let Some(shared) = &keyring.shared {
            keyring.mismatches = shared.create_needed_key_files(data, config).await?;
        }
        for problem in &keyring.mismatches {
            tracing::warn!(
                component = "node",
                problem,
                "A key is not shared; see Shared keys in docs/operations/key-rotation.md"
            );
        }
        let (sequencer_id, key) = data.sequencer(&config.sequencer)?;
        keyring.sequencer = Some(key.seed());
        let lineage = keyring.lineage(engine, NodeKeyKind::Sequencer).await?;
        Ok((keyring, (sequencer_id, lineage.map_or(key, |lineage| SecretKey::from_seed(lineage.current())))))
    }

    /// Reads the secrets key, if there is one, and the adopted successors. It generates nothing.
    pub(super) fn read(data: &DataFolder, config: &Config) -> Result<Self, DataFolderError> {
        let supplied_secret = configured_secrets_key(config);
        let mut keyring = Self {
            path: data.path().join(ROTATED_FILE),
            adopted: BTreeMap::new(),
            sequencer: None,
            secrets: None,
            is_sequencer_supplied: config.sequencer.signing_key.is_some(),
            is_secrets_supplied: supplied_secret.is_some(),
            shared: None,
            mismatches: Vec::new(),
        };
        if let Some(text) = read(&keyring.path)? {
            keyring.adopted =
                serde_json::from_str(&text).map_err(|_| keyring.error("the file is damaged"))?;
        }
        if cfg!(feature = "triggers") {
            let secret = match supplied_secret {
                Some(secret) => Some(secret.reveal().to_owned()),
                None => read(&data.path().join(SECRETS_FILE))?,
            };
            // An invalid key is reported by the deliveries subsystem.
            keyring.secrets = secret.and_then(|text| bowline_runtime::parse_secrets_key(text.trim()).ok());
        }
        Ok(keyring)
    }

    /// The secrets key of the settings or of `secrets.key`, which rotations may have replaced.
    pub(super) fn configured_secrets_key(&self) -> Option<RawKeyBytes> {
        self.secrets
    }

    /// The variable that supplies a predecessor of the rotation's new key, if there is one.
    pub(super) fn outdated_setting(
        &self,
        kind: NodeKeyKind,
        rotation: &NodeKeyRotationRecord,
    ) -> Option<&'static str> {
        let (name, is_supplied, key) = match kind {
            NodeKeyKind::Sequencer => {
                ("VES_SEQUENCER_SIGNING_KEY", self.is_sequencer_supplied, self.sequencer?)
            }
            NodeKeyKind::Secrets => ("BOWLINE_SECRETS_KEY", self.is_secrets_supplied, self.secrets?),
        };
        (is_supplied && key_id(kind, key) != rotation.next_id).then_some(name)
    }

    /// Reads a key's history and adopts its successors. `None` if this node has no such key.
    pub(super) async fn lineage(
        &mut self,
        engine: &Engine,
        kind: NodeKeyKind,
    ) -> Result<Option<KeyLineage>, Error> {
        let configured = match kind {
            NodeKeyKind::Sequencer => self.sequencer,
            NodeKeyKind::Secrets => self.secrets,
        };
        let Some(configured) = configured else { return Ok(None) };
        let mut rotations = key_rotations::list(engine, kind).await?;
        let mut keys = vec![configured];
        let mut id = key_id(kind, configured);
        let mut latest = rotations.iter().find(|rotation| rotation.next_id == id).cloned();
        while let Some(index) = rotations.iter().position(|rotation| rotation.previous_id == id) {
            let rotation = rotations.swap_remove(index);
            let previous = keys[keys.len() - 1];
            keys.push(match kind {
                NodeKeyKind::Sequencer if !self.is_sequencer_supplied => {
                    self.shared_successor(previous, &rotation).await?
                }
                _ => self.successor(kind, previous, &rotation)?,
            });
            id.clone_from(&rotation.next_id);
            latest = Some(rotation);
        }
        id = key_id(kind, configured);
        while let Some(index) = rotations.iter().position(|rotation| rotation.next_id == id) {
            let NodeKeyRotationRecord { previous_id, sealed_previous: Some(sealed), .. } =
                rotations.swap_remove(index)
            else {
                break;
            };
            let previous = unwrap_key(keys[0], &sealed, &previous_id);
            keys.insert(
                0,
                previous.ok_or_else(|| self.error(format!("the stored rotation to key {id} is damaged")))?,
            );
            id = previous_id;
        }
        let newest = keys.len() - 1;
        let before = keys.len().saturating_sub(2);
        let (current, retired) = match latest.as_ref().map(|rotation| rotation.stage) {
            Some(RotationStage::Announced) => (before, before),
            Some(RotationStage::Active) => (newest, before),
            Some(RotationStage::Finished) | None => (newest, newest),
        };
        let generations = KeyGenerations { keys, current, retired };
        if kind == NodeKeyKind::Secrets && matches!(engine, Engine::Postgres(_)) {
            self.shared = Some(DatabaseSharedKeys::new(engine.clone(), generations.clone()));
        }
        Ok(Some(KeyLineage { generations, latest }))
    }

    /// Generates and saves a successor. It has no effect until the rotation is stored.
    pub(super) fn generate(
        &mut self,
        engine: &Engine,
        kind: NodeKeyKind,
        previous: RawKeyBytes,
    ) -> Result<NodeKeyRotationRecord, DataFolderError> {
        let next = SecretKey::random().map_err(|error| self.error(error))?;
        let previous_id = key_id(kind, previous);
        let next_id = key_id(kind, next.seed());
        let wrap = |under: RawKeyBytes, key: RawKeyBytes, id: &str| {
            key_sealer(under).seal(&key, id.as_bytes()).map_err(|error| self.error(error))
        };
        let sealed_next = match engine {
            // With SQLite, no other process needs the encrypted copy, and it would linger in the file's free
            // pages.
            Engine::Sqlite(_) => None,
            Engine::Postgres(_) => Some(wrap(previous, next.seed(), &next_id)?),
        };
        let (succession, sealed_previous) = match kind {
            NodeKeyKind::Sequencer => {
                let succession = KeySuccession::sign(&SecretKey::from_seed(previous), &next);
                (Some(serde_json::to_string(&succession).map_err(|error| self.error(error))?), None)
            }
            NodeKeyKind::Secrets => (None, Some(wrap(next.seed(), previous, &previous_id)?)),
        };
        let rotation = NodeKeyRotationRecord {
            previous_id,
            next_id,
            stage: RotationStage::Announced,
            succession,
            sealed_next,
            sealed_previous,
        };
        self.adopt(&rotation, next.seed())?;
        Ok(rotation)
    }

    /// Whether this node has a successor of that key.
    pub(super) fn has_successor(&self, kind: NodeKeyKind, key: RawKeyBytes) -> bool {
        let id = key_id(kind, key);
        self.adopted.values().any(|adopted| adopted.replaces == id)
    }

    /// Resolves the successor of a generated sequencer key. Such successors are shared through the database
    /// too, so that new nodes need no handover.
    async fn shared_successor(
        &mut self,
        previous: RawKeyBytes,
        rotation: &NodeKeyRotationRecord,
    ) -> Result<RawKeyBytes, Error> {
        let id = &rotation.next_id;
        if !self.adopted.contains_key(id)
            && let Some(shared) = self.shared.as_ref()
            && let Some(key) = shared.get(id).await?.and_then(|text| Hash::parse_hex(&text).ok())
        {
            self.adopt(rotation, *key.as_bytes())?;
        }
        let key = self.successor(NodeKeyKind::Sequencer, previous, rotation)?;
        if let Some(shared) = &self.shared
            && shared.has_correct_secrets_key().await?
        {
            shared.store_if_absent(id, &hex::encode(key)).await?;
        }
        Ok(key)
    }

    fn successor(
        &mut self,
        kind: NodeKeyKind,
        previous: RawKeyBytes,
        rotation: &NodeKeyRotationRecord,
    ) -> Result<RawKeyBytes, DataFolderError> {
        let NodeKeyRotationRecord { previous_id, next_id, sealed_next, .. } = rotation;
        let is_next = |key: &RawKeyBytes| key_id(kind, *key) == *next_id;
        let adopted = self.adopted.get(next_id).and_then(|adopted| Hash::parse_hex(&adopted.key).ok());
        if let Some(key) = adopted.map(|key| *key.as_bytes()).filter(is_next) {
            return Ok(key);
        }
        let key = sealed_next.as_ref().and_then(|sealed| unwrap_key(previous, sealed, next_id));
        let key = key.filter(is_next).ok_or_else(|| {
            self.error(format!(
                "the {} key {previous_id} is retired, and this node lacks its successor {next_id}; \
                 copy this file from a node that has it, or configure the current key",
                kind.as_str()
            ))
        })?;
        self.adopt(rotation, key)?;
        Ok(key)
    }

    fn adopt(&mut self, rotation: &NodeKeyRotationRecord, key: RawKeyBytes) -> Result<(), DataFolderError> {
        let mut adopted = self.adopted.clone();
        adopted.insert(
            rotation.next_id.clone(),
            AdoptedKey { key: hex::encode(key), replaces: rotation.previous_id.clone() },
        );
        write_private_file(&self.path, &serde_json::to_string(&adopted).map_err(|error| self.error(error))?)?;
        self.adopted = adopted;
        Ok(())
    }

    fn error(&self, problem: impl std::fmt::Display) -> DataFolderError {
        DataFolderError::Key { path: self.path.clone(), problem: problem.to_string() }
    }
}

impl std::fmt::Debug for NodeKeyring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Keyring").field("path", &self.path).finish_non_exhaustive()
    }
}

/// The public keys of the sequencer whose data folder this is, the original one first. Unreadable files yield none.
pub fn local_sequencer_keys(data: &Path) -> Vec<bowline_ves::AgentPublicKey> {
    let path = data.join(crate::data::SEQUENCER_FILE);
    let configured =
        crate::config::sequencer_key_variable().and_then(|seed| SecretKey::parse_hex(&seed).ok());
    let stored = read(&path).ok().flatten().and_then(|text| crate::data::sequencer_key_in(&text, &path).ok());
    let rotated = rotated_keys(data, NodeKeyKind::Sequencer).into_iter().map(SecretKey::from_seed);
    configured.into_iter().chain(stored).chain(rotated).map(|key| key.public()).collect()
}

/// Returns every secrets key in a data folder's `rotated.key`, whether or not the store knows its rotation.
pub(crate) fn rotated_secrets_keys(data: &Path) -> Vec<RawKeyBytes> {
    rotated_keys(data, NodeKeyKind::Secrets)
}

/// An unreadable file yields no keys. [`NodeKeyring::open`] reports that error.
fn rotated_keys(data: &Path, kind: NodeKeyKind) -> Vec<RawKeyBytes> {
    let text = read(&data.join(ROTATED_FILE)).ok().flatten().unwrap_or_default();
    let adopted: BTreeMap<String, AdoptedKey> = serde_json::from_str(&text).unwrap_or_default();
    let mut keys = Vec::new();
    for (id, adopted) in adopted {
        if let Ok(key) = Hash::parse_hex(&adopted.key)
            && key_id(kind, *key.as_bytes()) == id
        {
            keys.push(*key.as_bytes());
        }
    }
    keys
}

/// Returns the public identifier of a key.
fn key_id(kind: NodeKeyKind, key: RawKeyBytes) -> String {
    match kind {
        NodeKeyKind::Sequencer => format!("0x{}", SecretKey::from_seed(key).public()),
        NodeKeyKind::Secrets => hex::encode(&derive("BOWLINE_SECRETS_KEY_ID_V1", key)[..16]),
    }
}

fn key_sealer(key: RawKeyBytes) -> SecretSealer {
    SecretSealer::new(&derive("BOWLINE_KEY_HANDOVER_V1", key))
}

fn unwrap_key(under: RawKeyBytes, sealed: &[u8], id: &str) -> Option<RawKeyBytes> {
    key_sealer(under).open(sealed, id.as_bytes()).ok()?.as_slice().try_into().ok()
}

fn derive(domain: &str, key: RawKeyBytes) -> RawKeyBytes {
    Sha256::new_with_prefix(domain).chain_update(key).finalize().into()
}
