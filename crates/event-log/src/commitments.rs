//! Creates commitments and inclusion proofs from stored leaves, without reading any payload.
//!
//! A commitment is computed without holding a lock, and is inserted only if its predecessor is still the last
//! in the chain. The loser of that race starts again. A proof reads the leaves of one tile (a fixed-size
//! subtree at the bottom of the Merkle tree) and the stored tree levels above it, which are cached.

mod errors;

use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::{Clock, background, compute};
use bowline_store::{
    CommitmentChainPosition, CommitmentFilter, CommitmentInsertOutcome, CommitmentOrigin, CommitmentRecord,
    EventLogStore, StoreError, TILE_HEIGHT,
};
use bowline_types::{BatchId, StreamId};
use bowline_ves::{Commitment, CommitmentError, Hash, InclusionProof, Tile, TiledTree, verify_proofs};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use metrics::{counter, histogram};

pub use self::errors::{CommitError, ProveError};
use crate::metrics::{COMMIT_SECONDS, COMMITMENTS};
use crate::upper_levels::MerkleUpperLevelsCache;

/// The maximum number of attempts to append to the chain. Each failure means that a concurrent commitment
/// succeeded.
pub(crate) const APPEND_ATTEMPTS_MAX: u32 = 8;

/// How many leaves are read and hashed at a time: whole tiles, 256 KiB in total. Other reads can get a
/// connection between two chunks.
const CHUNK_LEAVES: usize = 8 << TILE_HEIGHT;

/// How many chunks of one commitment are in flight at once, so that disk waits overlap. This equals the
/// default number of readers of an embedded store. Background tasks read one chunk at a time.
const CONCURRENT_CHUNKS_MAX: usize = 4;

/// The range to commit: `sequence_start` defaults to the number after the last commitment, `sequence_end` to the
/// head.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitRange {
    /// First sequence number.
    pub sequence_start: Option<u64>,
    /// Last sequence number.
    pub sequence_end: Option<u64>,
}

/// An inclusion proof and the commitment that it verifies against.
#[derive(Debug, Clone)]
pub struct CommittedEventProof {
    /// The event's sequence number.
    pub sequence_number: u64,
    /// The commitment.
    pub commitment: Commitment,
    /// The path from the event's leaf to the commitment's root.
    pub proof: InclusionProof,
}

/// Creates and looks up commitments, and produces inclusion proofs. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CommitmentService {
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) clock: Arc<dyn Clock>,
    events_max: u64,
    upper_levels: Arc<MerkleUpperLevelsCache>,
}

/// The end of a stream's chain, which the next commitment continues.
#[derive(Debug, Clone, Copy)]
struct CommitmentChainEnd {
    head: u64,
    /// The highest committed sequence number, or `None` before the first commitment.
    committed: Option<u64>,
    state_root: Hash,
}

impl CommitmentService {
    /// Creates the service for the event log in `store`. Each commitment covers at most `events_max` events.
    pub fn new(store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>, events_max: u64) -> Self {
        Self { store, clock, events_max, upper_levels: Arc::default() }
    }

    /// Commits a range. Repeating the request for a committed range returns that commitment.
    ///
    /// # Errors
    /// See [`CommitError`].
    pub async fn commit(
        &self,
        stream: StreamId,
        range: CommitRange,
        origin: CommitmentOrigin,
    ) -> Result<CommitmentRecord, CommitError> {
        let began = Instant::now();
        for _ in 0..APPEND_ATTEMPTS_MAX {
            let last = self.store.last_commitment(stream).await?;
            let head = self.store.head(stream).await?;
            // The last commitment may be a correction of an earlier range, so take the highest committed
            // sequence number from the stream's head.
            let committed = if last.is_some() { head.map(|head| head.committed) } else { None };
            if let Some(existing) = self.find_existing(stream, range, committed).await? {
                return Ok(existing);
            }
            let end = CommitmentChainEnd {
                head: head.map_or(0, |head| head.head),
                committed,
                state_root: last.as_ref().map_or(Hash::ZERO, |last| last.commitment.new_state_root),
            };
            let (commitment, upper) = self.build_commitment(stream, range, end).await?;
            if self.store.insert_commitment(commitment.clone(), upper, origin).await?
                == CommitmentInsertOutcome::Inserted
            {
                counter!(COMMITMENTS, "origin" => origin.as_str()).increment(1);
                histogram!(COMMIT_SECONDS).record(began.elapsed());
                let start = commitment.sequence_start;
                let end = commitment.sequence_end;
                tracing::info!(component = "line", %stream, start, end, batch_id = %commitment.batch_id, "Commitment made");
                let position = last.map_or(0, |last| last.chain.position) + 1;
                let chain = CommitmentChainPosition { position, ..CommitmentChainPosition::default() };
                return Ok(CommitmentRecord { commitment, origin, chain, anchor: None });
            }
        }
        Err(CommitError::Raced)
    }

    /// Stores another sequencer's commitment under its original ID and time, provided that the stream's
    /// events and chain produce the same commitment. Returns whether they do. The stream MUST contain all
    /// events of the range.
    ///
    /// # Errors
    /// The store failed.
    pub async fn import(&self, original: &Commitment) -> Result<bool, StoreError> {
        let stream = original.stream;
        let start = original.sequence_start;
        let end = original.sequence_end;
        let Ok((computed, upper)) =
            self.build_from_leaves(stream, start, end, original.prev_state_root).await?
        else {
            return Ok(false);
        };
        let computed =
            Commitment { batch_id: original.batch_id, committed_at: original.committed_at, ..computed };
        if computed != *original {
            return Ok(false);
        }
        let inserted = self.store.insert_commitment(computed, upper, CommitmentOrigin::Client).await?;
        Ok(inserted == CommitmentInsertOutcome::Inserted)
    }

    /// Returns the commitment that an identical earlier request created, if any.
    async fn find_existing(
        &self,
        stream: StreamId,
        range: CommitRange,
        committed: Option<u64>,
    ) -> Result<Option<CommitmentRecord>, CommitError> {
        let (Some(start), Some(committed)) = (range.sequence_start, committed) else { return Ok(None) };
        if start > committed {
            return Ok(None);
        }
        let there = self.store.commitment_covering(stream, start).await?;
        let Some(there) = there.filter(|record| record.commitment.sequence_start == start) else {
            return Err(CommitError::NonContiguous { expected: committed + 1, given: start });
        };
        match range.sequence_end {
            Some(end) if end != there.commitment.sequence_end => {
                Err(CommitError::Exists { start, end: there.commitment.sequence_end })
            }
            _ => Ok(Some(there)),
        }
    }

    async fn build_commitment(
        &self,
        stream: StreamId,
        range: CommitRange,
        chain_end: CommitmentChainEnd,
    ) -> Result<(Commitment, Vec<u8>), CommitError> {
        let CommitmentChainEnd { head, committed, state_root } = chain_end;
        let expected = committed.map_or(1, |committed| committed + 1);
        let start = range.sequence_start.unwrap_or(expected);
        // The first commitment of a stream may begin anywhere, as in the original API.
        if committed.is_some() && start != expected {
            return Err(CommitError::NonContiguous { expected, given: start });
        }
        if range.sequence_end.is_none() && start == expected && start > head {
            return Err(CommitError::NothingToCommit { head });
        }
        let end = range.sequence_end.unwrap_or_else(|| head.min(start.saturating_add(self.events_max - 1)));
        if start == 0 || end < start || end > head {
            return Err(CommitError::OutOfRange { start, end, head });
        }
        let count = end + 1 - start;
        if count > self.events_max {
            return Err(CommitError::TooWide { count, max: self.events_max });
        }
        Ok(self.build_from_leaves(stream, start, end, state_root).await??)
    }

    /// Computes a commitment from the stored leaves of a range, together with the upper levels of its tree.
    pub(crate) async fn build_from_leaves(
        &self,
        stream: StreamId,
        start: u64,
        end: u64,
        prev: Hash,
    ) -> Result<Result<(Commitment, Vec<u8>), CommitmentError>, StoreError> {
        let piece = |first: u64| {
            self.hash_chunk(stream, first, end.min(first.saturating_add(CHUNK_LEAVES as u64 - 1)))
        };
        let at_once = if background::is_current() { 1 } else { CONCURRENT_CHUNKS_MAX };
        let mut pieces = stream::iter((start..=end).step_by(CHUNK_LEAVES)).map(piece).buffered(at_once);
        let mut tree = TiledTree::new(TILE_HEIGHT);
        while let Some(piece) = pieces.try_next().await? {
            let short = || StoreError::Internal(format!("leaves of stream {stream} are missing"));
            tree = tree.joined(piece).ok_or_else(short)?;
        }
        let leaves = tree.leaf_count();
        let now = self.clock.now();
        let sealed = compute(move || {
            let (root, upper) = tree.finish();
            Ok((
                Commitment::seal_root(BatchId::random(), stream, (root, leaves), start, end, prev, now)?,
                upper,
            ))
        });
        sealed.await.map_err(|e| StoreError::Internal(e.to_string()))
    }

    /// Reads the stored leaves of a range and hashes them into tiles.
    async fn hash_chunk(&self, stream: StreamId, start: u64, end: u64) -> Result<TiledTree, StoreError> {
        let leaves = self.store.leaves(stream, start, end).await?;
        let hashed = compute(move || {
            let mut tree = TiledTree::new(TILE_HEIGHT);
            leaves.into_iter().for_each(|leaf| tree.push(leaf));
            tree
        });
        hashed.await.map_err(|e| StoreError::Internal(e.to_string()))
    }

    /// Returns the inclusion proof of an event. The proof is against the requested commitment or, if none is
    /// given, against the commitment that covers the event.
    ///
    /// # Errors
    /// See [`ProveError`].
    pub async fn prove(
        &self,
        stream: StreamId,
        sequence_number: u64,
        batch_id: Option<BatchId>,
    ) -> Result<CommittedEventProof, ProveError> {
        let commitment = match batch_id {
            Some(batch_id) => self.requested_commitment(stream, sequence_number, batch_id).await?,
            None => self.covering_commitment(stream, sequence_number).await?,
        };
        let mut event_proofs = self.prove_in_tile(&commitment, sequence_number, &[]).await?;
        event_proofs.pop().ok_or(ProveError::Corrupt(commitment.batch_id))
    }

    /// Returns an inclusion proof for each event, in the commitment that covers it. Consecutive entries of
    /// `numbers` that lie in the same tile share one read and one hash computation.
    ///
    /// # Errors
    /// The [`ProveError`] of the first event that cannot be proven.
    pub async fn prove_all(
        &self,
        stream: StreamId,
        numbers: &[u64],
    ) -> Result<Vec<CommittedEventProof>, ProveError> {
        let mut event_proofs = Vec::with_capacity(numbers.len());
        while let [first, following @ ..] = &numbers[event_proofs.len()..] {
            let commitment = self.covering_commitment(stream, *first).await?;
            event_proofs.extend(self.prove_in_tile(&commitment, *first, following).await?);
        }
        Ok(event_proofs)
    }

    /// Proves `first`, which the commitment covers, and then the `following` events until one lies in another
    /// tile.
    async fn prove_in_tile(
        &self,
        commitment: &Commitment,
        first: u64,
        following: &[u64],
    ) -> Result<Vec<CommittedEventProof>, ProveError> {
        let start = commitment.sequence_start;
        let batch_id = commitment.batch_id;
        let index = first - start;
        let tile_start = start + (index >> TILE_HEIGHT << TILE_HEIGHT);
        let tile_end = commitment.sequence_end.min(tile_start + (1 << TILE_HEIGHT) - 1);
        let (leaves, upper) = tokio::try_join!(
            self.store.leaves(commitment.stream, tile_start, tile_end),
            self.cached_upper_levels(batch_id)
        )?;
        let upper = upper.ok_or(ProveError::NoBatch(batch_id))?;
        let corrupt = || {
            // Evict the cached levels so that the next proof reads the store, which may have been repaired by
            // then.
            self.upper_levels.remove(batch_id);
            ProveError::Corrupt(batch_id)
        };
        let tile = Tile::around(u64::from(commitment.leaf_count), index, TILE_HEIGHT, &leaves, &upper)
            .map_err(|_| corrupt())?;
        let event_proof = |&sequence_number: &u64| {
            let proof = tile.proof(sequence_number.checked_sub(start)?)?;
            Some(CommittedEventProof { sequence_number, commitment: commitment.clone(), proof })
        };
        let mut event_proofs = vec![event_proof(&first).ok_or_else(corrupt)?];
        event_proofs.extend(following.iter().map_while(event_proof));
        // A proof that does not verify must never be given to a client.
        let proofs: Vec<_> =
            event_proofs.iter().map(|event_proof| (&event_proof.proof, &commitment.merkle_root)).collect();
        if verify_proofs(&proofs).iter().any(Result::is_err) {
            return Err(corrupt());
        }
        Ok(event_proofs)
    }

    async fn cached_upper_levels(&self, batch_id: BatchId) -> Result<Option<Arc<[u8]>>, StoreError> {
        if let Some(levels) = self.upper_levels.get(batch_id) {
            return Ok(Some(levels));
        }
        let stored = self.store.commitment_upper_levels(batch_id).await?.map(Arc::<[u8]>::from);
        Ok(stored.inspect(|levels| self.upper_levels.insert(batch_id, levels)))
    }

    async fn covering_commitment(
        &self,
        stream: StreamId,
        sequence_number: u64,
    ) -> Result<Commitment, ProveError> {
        if let Some(record) = self.store.commitment_covering(stream, sequence_number).await? {
            return Ok(record.commitment);
        }
        let head = self.store.head(stream).await?.map_or(0, |head| head.head);
        let exists = (1..=head).contains(&sequence_number);
        Err(if exists {
            ProveError::NotCommitted(sequence_number)
        } else {
            ProveError::NoEvent(sequence_number)
        })
    }

    async fn requested_commitment(
        &self,
        stream: StreamId,
        sequence_number: u64,
        batch_id: BatchId,
    ) -> Result<Commitment, ProveError> {
        let record = self.store.commitment(batch_id).await?;
        let found = record.filter(|record| record.commitment.stream == stream);
        let CommitmentRecord { commitment, chain, .. } = found.ok_or(ProveError::NoBatch(batch_id))?;
        if let Some(corrected_by) = chain.corrected_by {
            return Err(ProveError::Corrected { batch_id, corrected_by });
        }
        let start = commitment.sequence_start;
        let end = commitment.sequence_end;
        if (start..=end).contains(&sequence_number) {
            Ok(commitment)
        } else {
            Err(ProveError::NotCovered { batch_id, start, end, sequence_number })
        }
    }

    /// Looks up a commitment by its batch ID.
    ///
    /// # Errors
    /// The store failed.
    pub async fn get(&self, batch_id: BatchId) -> Result<Option<CommitmentRecord>, StoreError> {
        self.store.commitment(batch_id).await
    }

    /// Lists a stream's commitments in ascending order.
    ///
    /// # Errors
    /// The store failed.
    pub async fn list(&self, filter: CommitmentFilter) -> Result<Vec<CommitmentRecord>, StoreError> {
        self.store.commitments(filter).await
    }
}
