//! API keys across the cluster.
//!
//! With SQLite, keys are registry entries that each node mirrors into its own file before it authenticates a request. A shared
//! PostgreSQL database needs only its caches invalidated. Members' admin keys stay out of the store, so that they end with
//! the membership and never reach a backup.

mod record;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};
use std::time::Duration;

use bowline_cluster::{ClusterError, NodeClusterStatus, RegistryWriteCondition};
use bowline_http::{ApiError, ClusterApiKeyRegistry};
use bowline_runtime::async_trait;
use bowline_store::{ApiKeyRecord, ChangeKind, DescendantKeyPolicy, Engine, RevokedApiKey, SqliteStore};
use bowline_types::Timestamp;
use bowline_ves::Hash;
use futures_util::future::try_join_all;
use sha2::{Digest as _, Sha256};
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::record::ReplicatedApiKey;
use crate::error::{Error, Result};
use crate::member::CoordinatorMember;
use crate::peers::CoordinatorRequest;

const KEY_PREFIX: &str = "api-keys/";
const ADMIN_PREFIX: &str = "admin-keys/";
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(5);
const ADOPTIONS_IN_FLIGHT_MAX: usize = 32;

/// How much of the registry this process has mirrored.
#[derive(Debug, Default)]
pub(crate) struct KeyMirror {
    /// One more than the mirrored registry index; 0 before the first round.
    next_index: AtomicU64,
    has_adopted: AtomicBool,
    admins: RwLock<Vec<(String, Hash)>>,
    progress: Mutex<KeyMirrorProgress>,
}

#[derive(Debug, Default)]
struct KeyMirrorProgress {
    version: u64,
    cascades: HashMap<Hash, Timestamp>,
}

impl CoordinatorMember {
    /// The store, unless it is shared with the other members.
    pub(crate) fn unshared_store(&self) -> Option<SqliteStore> {
        match self.line.store.engine() {
            Engine::Sqlite(store) => Some(store),
            Engine::Postgres(_) => None,
        }
    }

    /// Brings the store up to date with the local registry; cheap if nothing has changed.
    pub(crate) async fn mirror_keys(&self) -> Result<()> {
        let next_index = || *self.cluster.watch_registry().borrow() + 1;
        let is_current = |index| self.keys.next_index.load(Ordering::Acquire) == index;
        if is_current(next_index()) {
            return Ok(());
        }
        let mut progress = self.keys.progress.lock().await;
        let index = next_index();
        if is_current(index) {
            return Ok(());
        }
        let mut admins = Vec::new();
        for (key, entry) in self.cluster.registry_list(ADMIN_PREFIX) {
            admins.push((key[ADMIN_PREFIX.len()..].to_owned(), serde_json::from_slice(&entry.value)?));
        }
        *self.keys.admins.write().unwrap_or_else(PoisonError::into_inner) = admins;
        if let Some(store) = self.unshared_store() {
            self.merge_into(&store, &mut progress).await?;
        }
        self.keys.next_index.store(index, Ordering::Release);
        Ok(())
    }

    async fn merge_into(&self, store: &SqliteStore, progress: &mut KeyMirrorProgress) -> Result<()> {
        let entries = self.cluster.registry_list(KEY_PREFIX);
        let written_after = |version| -> Result<Vec<ReplicatedApiKey>> {
            let newer = entries.iter().filter(|(_, entry)| entry.version > version);
            newer.map(|(_, entry)| Ok(serde_json::from_slice(&entry.value)?)).collect()
        };
        let mut keys = written_after(progress.version)?;
        if keys.is_empty() {
            return Ok(());
        }
        let cascades: Vec<_> =
            keys.iter().filter_map(|key| Some((key.hash, key.descendants_revoked_at?))).collect();
        if !cascades.is_empty() {
            progress.cascades.extend(cascades);
            keys = written_after(0)?;
        }
        store
            .merge_api_keys(keys.into_iter().map(|key| key.into_record(&progress.cascades)).collect())
            .await?;
        progress.version = entries.iter().map(|(_, entry)| entry.version).max().unwrap_or(0);
        Ok(())
    }

    pub(crate) async fn mirror_keys_through(&self, index: u64) -> Result<()> {
        // These nodes do not apply the log, and catch up before they serve as part of the majority again.
        if !matches!(
            self.cluster.standing(),
            NodeClusterStatus::Minority | NodeClusterStatus::Damaged | NodeClusterStatus::Removed
        ) {
            timeout(CATCH_UP_TIME_MAX, self.cluster.wait_applied(index))
                .await
                .map_err(|_| Error::failed("it lags behind the log"))?;
        }
        self.mirror_keys().await
    }

    pub(crate) fn observe_key_epoch(&self, epoch: u64) {
        if self.unshared_store().is_none() {
            self.line.store.changes().observe(ChangeKind::API_KEYS, epoch);
        }
    }

    /// Publishes this node's admin key, and once per process the keys and revocations that only its store has.
    pub(crate) async fn publish_keys(&self) -> Result<()> {
        if let Some(secret) = &self.dependencies.admin_key {
            let hash = Hash::new(Sha256::digest(secret.reveal().trim()).into());
            let key = format!("{ADMIN_PREFIX}{}", self.cluster.name());
            self.update_registry(&key, |current| Ok((current != Some(hash)).then_some(hash))).await?;
        }
        if !self.keys.has_adopted.load(Ordering::Relaxed)
            && let Some(store) = self.unshared_store()
        {
            for keys in store.all_api_keys().await?.chunks(ADOPTIONS_IN_FLIGHT_MAX) {
                try_join_all(keys.iter().map(|key| self.publish_key(key.into()))).await?;
            }
            self.keys.has_adopted.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Deletes the admin keys of removed members, so that a new node with the same name does not revive them.
    pub(crate) async fn prune_admin_keys(&self) -> Result<()> {
        for (key, entry) in self.cluster.registry_list(ADMIN_PREFIX) {
            if !self.member_names().iter().any(|name| *name == key[ADMIN_PREFIX.len()..]) {
                self.cluster
                    .registry_write(&key, None, RegistryWriteCondition::Version(entry.version))
                    .await?;
            }
        }
        Ok(())
    }

    async fn publish_key(&self, key: ReplicatedApiKey) -> Result<()> {
        let merge = |current: Option<ReplicatedApiKey>| {
            let merged = current.as_ref().unwrap_or(&key).clone().merged(&key);
            Ok(Some(merged).filter(|merged| current.as_ref() != Some(merged)))
        };
        self.update_registry(&format!("{KEY_PREFIX}{}", key.hash), merge).await
    }

    /// Brings the store up to date, so that it has every committed change on return. Fails in a minority.
    pub(crate) async fn refresh_keys(&self) -> Result<()> {
        self.cluster.barrier().await?;
        self.mirror_keys().await
    }

    /// Waits until every reachable member has applied a change.
    async fn propagate(&self, request: CoordinatorRequest) -> Result<()> {
        let silent = self.broadcast(request).await;
        let mut lagging = Vec::new();
        for node in silent.iter().map(|silent| silent.node.as_str()) {
            // Gossip may not have noticed yet that a node has just stopped.
            if self.cluster.is_reachable(node) && self.cluster.ping(node).await.is_ok() {
                lagging.push(node);
            }
        }
        if lagging.is_empty() {
            return Ok(());
        }
        let problem = format!(
            "the change is committed, but {} did not confirm it; repeat the request",
            lagging.join(", ")
        );
        Err(ClusterError::OutcomeUnknown(problem).into())
    }
}

#[async_trait]
impl ClusterApiKeyRegistry for CoordinatorMember {
    fn is_admin_key(&self, hash: Hash) -> bool {
        let admins = self.keys.admins.read().unwrap_or_else(PoisonError::into_inner);
        admins.iter().any(|(node, known)| *known == hash && self.cluster.peers().contains(node))
    }

    async fn catch_up(&self) -> Result<(), ApiError> {
        if self.cluster.standing() == NodeClusterStatus::Starting && !self.cluster.peers().is_empty() {
            let mut standing = self.cluster.watch_standing();
            if timeout(
                CATCH_UP_TIME_MAX,
                standing.wait_for(|standing| *standing != NodeClusterStatus::Starting),
            )
            .await
            .is_err()
            {
                let problem = "this node is catching up with the cluster; try again, or use another node";
                return Err(Error::from(ClusterError::Unreachable(problem.to_owned())).into());
            }
        }
        Ok(self.mirror_keys().await?)
    }

    async fn create(&self, mut key: ApiKeyRecord) -> Result<(), ApiError> {
        self.refresh_keys().await?;
        if self.unshared_store().is_none() {
            return Ok(self.line.store.put_api_key(key).await?);
        }
        if let Some(ancestor) = key.ancestors.last() {
            key.active &=
                self.line.store.api_key(ancestor.key_hash).await?.is_none_or(|ancestor| ancestor.active);
        }
        self.publish_key((&key).into()).await?;
        // Ignore broadcast failures, because an error would withhold the secret of a key that exists. A
        // lagging node receives the key through the log.
        self.broadcast(CoordinatorRequest::MirrorKeys(self.cluster.applied_index())).await;
        Ok(())
    }

    async fn revoke(
        &self,
        key: &ApiKeyRecord,
        descendants: DescendantKeyPolicy,
    ) -> Result<Option<RevokedApiKey>, ApiError> {
        self.refresh_keys().await?;
        let store = &self.line.store;
        let now = self.line.clock.now();
        let Some(own) = self.unshared_store() else {
            let revoked = store.revoke_api_key(key.key_hash, descendants, now).await?;
            self.propagate(CoordinatorRequest::KeyEpoch(store.changes().epoch(ChangeKind::API_KEYS))).await?;
            return Ok(revoked);
        };
        let mut shared = ReplicatedApiKey::from(key);
        let mut descendants_revoked = 0;
        shared.revoked_at.get_or_insert(now);
        if matches!(descendants, DescendantKeyPolicy::Revoke) {
            shared.descendants_revoked_at = Some(now);
            let descends = |other: &ApiKeyRecord| {
                other.ancestors.iter().any(|ancestor| ancestor.key_hash == key.key_hash)
            };
            descendants_revoked =
                own.all_api_keys().await?.iter().filter(|other| other.active && descends(other)).count()
                    as u64;
        }
        self.publish_key(shared).await?;
        self.propagate(CoordinatorRequest::MirrorKeys(self.cluster.applied_index())).await?;
        Ok(store.api_key(key.key_hash).await?.map(|key| RevokedApiKey { key, descendants_revoked }))
    }
}
