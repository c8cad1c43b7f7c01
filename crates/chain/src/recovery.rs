//! Keeps a sequencer from forking its chain after its store has lost data.
//!
//! Other nodes may have blocks that the store lacks, with receipts that clients have seen. After a loss, the
//! sequencer therefore produces no block and accepts no transaction until every peer has responded, or an
//! operator abandons those blocks. The producer fetches them.

use bowline_store::continuity::epochs;
use bowline_store::{EventLogStore, StoreError, shared_records};
use uuid::Uuid;

use crate::block_log::{BlockLogError, LedgerError};
use crate::config::Config;
use crate::handle::SharedChainState;
use crate::model::{ChainId, SignedHeader};
use crate::sync::{ChainPeerClient, PeerHead};

/// The shared record with the ID of the last loss that the chain has recovered from.
const RECOVERED_RECORD: &str = "recovered";
/// The shared record that exists once another node has followed this store's chain.
const FOLLOWED_RECORD: &str = "followed";

const ABANDON_BLOCKS_HINT: &str = "to abandon those blocks, run `bowline chain promote --force`";

/// The store's latest data loss, unless the chain has continued since. `last` is the chain's last block, if
/// known.
pub(crate) async fn unresolved_data_loss(
    store: &dyn EventLogStore,
    chain: &ChainId,
    last: Option<&SignedHeader>,
) -> Result<Option<Uuid>, StoreError> {
    let status = epochs::status(store).await?;
    let Some(loss) = status.last_loss() else { return Ok(None) };
    // A block that is newer than the loss shows that the chain has continued. Earlier releases did so without
    // writing the `recovered` record.
    if last.is_some_and(|last| last.header.time_ns / 1_000 > loss.at.micros()) {
        return Ok(None);
    }
    let recovered = shared_records::get(&store.engine(), &record_name(chain, RECOVERED_RECORD)).await?;
    Ok((recovered != Some(loss.id.to_string())).then_some(loss.id))
}

/// The follower on this machine as an additional peer, if it may have blocks that the store has lost.
pub(crate) async fn local_follower(
    store: &dyn EventLogStore,
    chain: &ChainId,
    config: &Config,
) -> Result<Option<String>, StoreError> {
    let Some(follower) = &config.local_follower else { return Ok(None) };
    if unresolved_data_loss(store, chain, None).await?.is_none() {
        return Ok(None);
    }
    let mut exists = follower.has_data;
    // A follower that keeps its chain in memory has no folder, so also try to contact it.
    for peer in ChainPeerClient::from_urls(std::slice::from_ref(&follower.url)).unwrap_or_default() {
        exists = exists || peer.head().await.is_ok_and(|head| head.chain_id == *chain);
    }
    Ok(exists.then(|| follower.url.clone()))
}

impl SharedChainState {
    /// See [`unresolved_data_loss`].
    pub(crate) async fn unresolved_data_loss(&self) -> Result<Option<Uuid>, LedgerError> {
        let last = self.state().view().header();
        Ok(unresolved_data_loss(self.store.as_ref(), &self.chain, last.as_ref())
            .await
            .map_err(BlockLogError::from)?)
    }

    /// Completes the recovery from a loss, or returns what it is waiting for. The caller has checked that no
    /// peer in `peer_heads` has a block that the store lacks.
    pub(crate) async fn finish_recovery(
        &self,
        peer_heads: &[PeerHead],
    ) -> Result<Option<String>, LedgerError> {
        let Some(loss) = self.unresolved_data_loss().await? else { return Ok(None) };
        // A store without blocks need not wait: it cannot be promoted, and never starts a chain that a peer
        // already has.
        if self.ledger.line.tip().await?.is_some()
            && let Some(blocker) = self.recovery_blocker(peer_heads).await.map_err(BlockLogError::from)?
        {
            return Ok(Some(blocker));
        }
        self.record_recovered(loss).await?;
        Ok(None)
    }

    pub(crate) async fn record_recovered(&self, loss: Uuid) -> Result<(), LedgerError> {
        Ok(self.put_record(RECOVERED_RECORD, loss.to_string()).await.map_err(BlockLogError::from)?)
    }

    /// Records that another node has followed this chain, so that a backup shows that copies exist elsewhere.
    pub(crate) async fn record_followed(&self) -> Result<(), StoreError> {
        self.put_record(FOLLOWED_RECORD, String::new()).await
    }

    async fn recovery_blocker(&self, peer_heads: &[PeerHead]) -> Result<Option<String>, StoreError> {
        let silent: Vec<&str> = peer_heads
            .iter()
            .filter(|one| !one.head.as_ref().is_ok_and(|head| !head.is_replaying))
            .map(|one| one.peer.url())
            .collect();
        if !silent.is_empty() {
            return Ok(Some(format!(
                "the store has lost data, and {} may have later blocks but did not report its last one; start that node, or {ABANDON_BLOCKS_HINT}",
                silent.join(", ")
            )));
        }
        let record =
            shared_records::get(&self.store.engine(), &record_name(&self.chain, FOLLOWED_RECORD)).await?;
        let has_followers = record.is_some() || !self.config.followers.is_empty();
        Ok((peer_heads.is_empty() && has_followers).then(|| {
            format!(
                "the store has lost data, and followers may have later blocks; list them in chain.peers and restart, or {ABANDON_BLOCKS_HINT}"
            )
        }))
    }

    async fn put_record(&self, name: &str, value: String) -> Result<(), StoreError> {
        let engine = self.store.engine();
        let name = record_name(&self.chain, name);
        let present = shared_records::get(&engine, &name).await?;
        if present.as_ref() != Some(&value) {
            shared_records::compare_and_swap(&engine, &name, present, value).await?;
        }
        Ok(())
    }
}

fn record_name(chain: &ChainId, name: &str) -> String {
    format!("chain/{chain}/{name}")
}
