//! Gives all nodes of a PostgreSQL database the same generated keys.
//!
//! The first node that needs a key stores it in the database, encrypted under the secrets key, and the others copy it into
//! their data folders. A key from the settings is never stored, and only `identity` replaces an existing file.

use std::convert::identity;

use bowline_runtime::{KeyGenerations, RotatingKey, SecretsKeys};
use bowline_store::{Engine, StoreError, shared_records};

use super::Error;
use crate::config::{Config, ConfigError};
use crate::data::{DataFolder, SEQUENCER_FILE, new_sequencer_file, random_hex, read, write_private_file};

const PREFIX: &str = "keys/";
/// The name of an encrypted empty value. Decrypting it proves that a node has the right secrets key.
pub(super) const PROBE: &str = "probe";
pub(super) const AGENTS_FILE: &str = "agents.key";
pub(super) const CHAIN_FILE: &str = "chain.key";
pub(super) const APPROVALS_FILE: &str = "approvals.key";
const OTHER_SECRET: &str =
    "the secrets key (BOWLINE_SECRETS_KEY or secrets.key) differs from that of the database's other nodes";

/// The encrypted keys in the database.
pub(super) struct DatabaseSharedKeys {
    engine: Engine,
    key: RotatingKey,
}

impl DatabaseSharedKeys {
    pub(super) fn new(engine: Engine, generations: KeyGenerations) -> Self {
        let keys = SecretsKeys::default();
        let key = keys.derive(generations.keys[0], identity);
        keys.publish(generations);
        Self { engine, key }
    }

    /// Creates the key files that this node needs, and describes each mismatch that leads to wrong results.
    pub(super) async fn create_needed_key_files(
        &self,
        data: &DataFolder,
        config: &Config,
    ) -> Result<Vec<String>, Error> {
        if !self.has_correct_secrets_key().await? {
            self.require_own_accounts(data, config).await?;
            return Ok(vec![OTHER_SECRET.to_owned()]);
        }
        let mut mismatches = Vec::new();
        for name in needed_files(config) {
            let path = data.path().join(name);
            let existing = read(&path)?;
            let own = match &existing {
                Some(text) => text.trim().to_owned(),
                None if name == SEQUENCER_FILE => new_sequencer_file(&path, &config.sequencer)?,
                None if name == DataFolder::RECOVERY_KEY_FILE => crate::backup::recovery_key::generate(),
                None => random_hex(&path)?,
            };
            let shared = self.store_if_absent(name, &own).await?;
            let shared = shared
                .ok_or_else(|| StoreError::damaged(format!("the shared {name} cannot be decrypted")))?;
            match (existing, name) {
                (None, _) => write_private_file(&path, &shared)?,
                _ if own == shared => {}
                (_, APPROVALS_FILE) => {
                    mismatches.push(format!("{name} differs from that of the database's other nodes"))
                }
                (_, SEQUENCER_FILE) => tracing::warn!(
                    component = "node",
                    "sequencer.key differs from that of the database's other nodes, so verifiers must pin both keys"
                ),
                // Accounts are compared below, a cluster distributes agents.key, and each source registers its own key.
                _ => {}
            }
        }
        #[cfg(feature = "chain")]
        mismatches.extend(self.compare_accounts(data, config).await?);
        Ok(mismatches)
    }

    pub(super) async fn has_correct_secrets_key(&self) -> Result<bool, StoreError> {
        Ok(self.store_if_absent(PROBE, "").await?.is_some())
    }

    pub(super) async fn get(&self, name: &str) -> Result<Option<String>, StoreError> {
        let name = format!("{PREFIX}{name}");
        Ok(shared_records::get(&self.engine, &name).await?.and_then(|record| self.decrypt(&name, &record)))
    }

    /// Stores a value unless there is one. Returns the stored value, or `None` if this node cannot decrypt it.
    pub(super) async fn store_if_absent(
        &self,
        name: &str,
        value: &str,
    ) -> Result<Option<String>, StoreError> {
        let name = format!("{PREFIX}{name}");
        let record = match shared_records::get(&self.engine, &name).await? {
            Some(record) => record,
            None => self.replace(&name, None, value).await?,
        };
        Ok(self.decrypt(&name, &record))
    }

    /// Encrypts every readable value under the current secrets key.
    pub(super) async fn reencrypt(&self) -> Result<(), StoreError> {
        for (name, record) in shared_records::list(&self.engine, PREFIX).await? {
            if let Some(value) = self.decrypt(&name, &record) {
                self.replace(&name, Some(record), &value).await?;
            }
        }
        Ok(())
    }

    /// Fails if the node would have to generate its own chain key, which would give every organization a
    /// second account.
    async fn require_own_accounts(&self, data: &DataFolder, config: &Config) -> Result<(), Error> {
        #[cfg(feature = "chain")]
        if config.chain.accounts.secret.is_some() {
            return Ok(());
        }
        if needed_files(config).any(|name| name == CHAIN_FILE)
            && !data.path().join(CHAIN_FILE).exists()
            && is_shared(&self.engine, CHAIN_FILE).await?
        {
            let problem = format!(
                "{OTHER_SECRET}, so this node cannot decrypt the shared {CHAIN_FILE}; see Shared keys in docs/operations/key-rotation.md"
            );
            return Err(ConfigError::Problems(vec![problem]).into());
        }
        Ok(())
    }

    /// Compares a digest of the secret from which the organizations' accounts derive.
    #[cfg(feature = "chain")]
    async fn compare_accounts(&self, data: &DataFolder, config: &Config) -> Result<Option<String>, Error> {
        use bowline_subsystem::{KeyFiles as _, SubsystemError};
        use sha2::{Digest as _, Sha256};

        if !sequences_chain(config) {
            return Ok(None);
        }
        let (source, secret) = match (&config.chain.accounts.secret, &config.chain.private_key) {
            (Some(secret), _) => ("chain.accounts.secret", secret.clone()),
            (None, Some(key)) => ("chain.private_key", key.clone()),
            (None, None) => (CHAIN_FILE, data.key(CHAIN_FILE).map_err(SubsystemError::from)?),
        };
        let digest = hex::encode(Sha256::digest(secret.reveal().trim_start_matches("0x")));
        Ok((self.store_if_absent("accounts", &digest).await? != Some(digest)).then(|| {
            format!("{source} gives organizations other accounts than on the database's other nodes")
        }))
    }

    async fn replace(&self, name: &str, expected: Option<String>, value: &str) -> Result<String, StoreError> {
        let sealed = self.key.seal(value.as_bytes(), name.as_bytes());
        let sealed = sealed.map_err(|error| StoreError::Unavailable(error.to_string()))?;
        shared_records::compare_and_swap(&self.engine, name, expected, hex::encode(sealed)).await
    }

    fn decrypt(&self, name: &str, record: &str) -> Option<String> {
        String::from_utf8(self.key.open(&hex::decode(record).ok()?, name.as_bytes()).ok()?.to_vec()).ok()
    }
}

/// Whether the database has a value of that name, readable or not.
pub(super) async fn is_shared(engine: &Engine, name: &str) -> Result<bool, StoreError> {
    Ok(shared_records::get(engine, &format!("{PREFIX}{name}")).await?.is_some())
}

/// Returns the key files that this process uses. Only such a process may create a key. Otherwise an upgraded
/// gateway could store a new key before the process that has the real one does.
pub(super) fn needed_files(config: &Config) -> impl Iterator<Item = &'static str> {
    let files = [
        (SEQUENCER_FILE, config.sequencer.signing_key.is_none()),
        #[cfg(feature = "agents")]
        (AGENTS_FILE, config.agents.enabled && config.roles.names().contains(&"agents")),
        #[cfg(feature = "approvals")]
        (
            APPROVALS_FILE,
            config.approvals.enabled
                && config.approvals.secrets_key.is_none()
                && crate::data::configured_secrets_key(config).is_none(),
        ),
        #[cfg(feature = "casper")]
        ("casper.key", config.casper.network.is_some()),
        #[cfg(feature = "chain")]
        (CHAIN_FILE, sequences_chain(config) && config.chain.private_key.is_none()),
        ("indexer.key", true),
        // One copy then opens the backups of every node.
        (DataFolder::RECOVERY_KEY_FILE, true),
    ];
    files.into_iter().filter_map(|(name, is_needed)| is_needed.then_some(name))
}

#[cfg(feature = "chain")]
pub(super) fn sequences_chain(config: &Config) -> bool {
    config.chain.id.is_some()
        && config.chain.mode == bowline_chain::ChainNodeMode::Sequencer
        && config.roles.names().contains(&"chain")
}
