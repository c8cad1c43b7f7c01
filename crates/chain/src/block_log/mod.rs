//! The chain's blocks in the event log. They are the source of truth, from which all other chain data can be
//! rebuilt.
//!
//! A block is one step of the chain's source: its events and the checkpoint `(height, hash)` are written in
//! one transaction, so if two sequencers share a store, only one writes the block at a given height.
//! [`ChainLedger`] keeps the log and the state in order. This module does not decide what a block contains.

mod archival;
mod block_thread;
mod events;
mod genesis;
mod ledger;
mod payloads;
mod replay;
mod retraction;
mod walk;

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bowline_event_log::{EventLogHandle, NodeAgentKeyError, own_key_id};
use bowline_runtime::{Clock, compute};
use bowline_store::{
    ChangeKind, EntityFilter, EventLogStore, ReadQuery, SourceCheckpointAdvance, SourceWatermarkUpdate,
    StoreError, StoredEvent, VerifiedBatch,
};
use bowline_types::{AgentId, ParseSourceError, SourceName, StreamId, source_agent, source_stream};
use bowline_ves::{Hash, Rejection, SecretKey, VerifiedEvent};

use self::events::{
    BLOCK, BLOCK_ENTITY, ChainEventAuthor, GENESIS, PROMOTED, SNAPSHOT, TRANSACTIONS, YIELDED,
};
use self::payloads::{StoredBlockPayload, StoredChunkPayload, StoredOriginPayload, parse_payload};
use crate::config::ChainRules;
use crate::model::limits::BLOCK_BYTES_MAX;
use crate::model::{Block, ChainId, DecodeError, Height, SignedHeader};
use crate::state::BlockLogPosition;

pub(crate) use self::archival::ends_block;
pub(crate) use self::events::CHAIN_ENTITY;
pub use self::events::{ChainLogEntry, SequencerHandover};
pub use self::genesis::Genesis;
pub(crate) use self::genesis::{FIRST_EPOCH, GENESIS_BYTES_MAX, GenesisHeaderFields};
pub use self::ledger::{ChainLedger, LedgerError};
pub(crate) use self::replay::BlockReplayer;
pub use self::replay::{BlockDivergence, BlockOutcome, ReplayError, TransactionDifference};
pub(crate) use self::walk::{AssembledChainItem, BlockAssembler};

/// The prefix of a chain's source name; the chain's id follows.
const SOURCE_PREFIX: &str = "accumen/";

/// Maximum number of events per read.
const PAGE_EVENTS: usize = 64;

/// Maximum payload bytes per read. The last event of a page may exceed this.
const PAGE_BYTES: usize = 8 << 20;

/// The last block in the event log, and the number of rollbacks and handovers so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ChainLogTip {
    /// Rises with each rollback and each handover; a writer with an older generation is fenced off.
    pub generation: u64,
    /// The block's height.
    pub height: Height,
    /// Its hash.
    pub hash: Hash,
}

/// The first event of a chain in an event log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChainOrigin {
    /// The chain's genesis.
    Genesis(Arc<Genesis>),
    /// The block whose snapshot the node started from.
    Snapshot {
        /// Its header.
        header: Box<SignedHeader>,
        /// The chain's rules.
        rules: ChainRules,
    },
}

impl ChainOrigin {
    /// The settings that all nodes of the chain share.
    pub fn rules(&self) -> ChainRules {
        match self {
            Self::Genesis(genesis) => genesis.rules,
            Self::Snapshot { rules, .. } => *rules,
        }
    }

    /// The first block's header.
    pub fn header(&self) -> &SignedHeader {
        match self {
            Self::Genesis(genesis) => &genesis.header,
            Self::Snapshot { header, .. } => header,
        }
    }

    /// The height of the first complete block in the event log.
    pub fn first_block_height(&self) -> Height {
        match self {
            Self::Genesis(_) => 0,
            Self::Snapshot { header, .. } => header.header.height + 1,
        }
    }
}

/// A block as it was read, with its transactions still encoded.
#[derive(Debug, Clone)]
pub struct StoredBlock {
    /// The sequence numbers of its events.
    pub position: BlockLogPosition,
    /// Its header. The signature is not verified.
    pub header: SignedHeader,
    body: Vec<u8>,
}

impl StoredBlock {
    /// The bytes that [`Block::decode`] reads.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.header.encode();
        bytes.extend_from_slice(&self.body);
        bytes
    }

    /// Decodes the block.
    ///
    /// # Errors
    /// The transactions don't match the header.
    pub fn decode(&self) -> Result<Block, DecodeError> {
        Block::from_parts(self.header.clone(), &self.body)
    }
}

/// An error writing a block to the event log, or reading one from it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum BlockLogError {
    /// An error from the store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The node's key can't sign events.
    #[error("the key in `chain.key` cannot write to the event log: {0}")]
    Key(#[from] NodeAgentKeyError),
    /// An event is invalid and can't be written.
    #[error("cannot store a block as an event in the event log: {0}")]
    Event(String),
    /// Events in the log are damaged.
    #[error("block {height} can't be read from the event log: {problem}")]
    Damaged {
        /// The block's height.
        height: Height,
        /// A description of the damage.
        problem: String,
    },
}

/// One chain's blocks in the event log.
#[derive(Debug)]
pub struct BlockLog {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    signer: bowline_event_log::SharedSigner,
    key: Arc<SecretKey>,
    chain: ChainId,
    source: SourceName,
    stream: StreamId,
    agent: AgentId,
    with_contract_events: bool,
    /// Our key's ID, and the agent key epoch at which it was looked up.
    own_key: Mutex<Option<(u32, u64)>>,
    /// The first event, which never changes.
    origin: OnceLock<ChainOrigin>,
}

impl BlockLog {
    /// Creates access to a chain's blocks. `key` signs their events.
    ///
    /// # Errors
    /// The chain ID does not form a valid source name.
    pub fn new(
        line: &EventLogHandle,
        chain: ChainId,
        key: Arc<SecretKey>,
        with_contract_events: bool,
    ) -> Result<Self, ParseSourceError> {
        let source: SourceName = format!("{SOURCE_PREFIX}{chain}").parse()?;
        Ok(Self {
            store: Arc::clone(&line.store),
            clock: Arc::clone(&line.clock),
            signer: line.shared_signer.clone(),
            key,
            chain,
            stream: source_stream(&source),
            agent: source_agent(&source),
            source,
            with_contract_events,
            own_key: Mutex::new(None),
            origin: OnceLock::new(),
        })
    }

    /// The stream of the chain's events.
    pub fn stream(&self) -> StreamId {
        self.stream
    }

    /// The last block; `None` if there is no block yet.
    ///
    /// # Errors
    /// The store failed.
    pub async fn tip(&self) -> Result<Option<ChainLogTip>, BlockLogError> {
        let checkpoint = self.store.source_checkpoint(&self.source).await?;
        Ok(checkpoint.and_then(|found| {
            let block = found.block?;
            Some(ChainLogTip { generation: found.generation, height: block.height, hash: block.hash })
        }))
    }

    /// Writes a block after `after`, which must be the tip. The block is durable when this returns.
    ///
    /// # Errors
    /// The block is not the successor of `after`. [`StoreError::SourceMoved`] if another process wrote in the
    /// meantime. After [`StoreError::OutcomeUnknown`] the block may have been written; check with
    /// [`Self::tip`].
    pub async fn append(
        &self,
        after: Option<ChainLogTip>,
        entry: ChainLogEntry,
    ) -> Result<(ChainLogTip, BlockLogPosition), BlockLogError> {
        self.append_concurrently_with(after, entry, async {}).await
    }

    /// Like `append`, but runs the given future concurrently with the store's write. The cores are idle
    /// during the write, whereas signing the events beforehand uses all of them.
    async fn append_concurrently_with(
        &self,
        after: Option<ChainLogTip>,
        entry: ChainLogEntry,
        concurrent_work: impl Future<Output = ()>,
    ) -> Result<(ChainLogTip, BlockLogPosition), BlockLogError> {
        let header = &entry.header().header;
        let height = header.height;
        let previous = header.previous;
        let hash = header.hash();
        if let Some(tip) = after
            && (tip.height + 1, tip.hash) != (height, previous)
        {
            return Err(BlockLogError::Event(format!("block {height} does not follow block {}", tip.height)));
        }
        let generation = after.map_or(0, |tip| tip.generation);
        let (author, keys_epoch) = self.author().await?;
        let key = Arc::clone(&self.key);
        let events = sign_blocking(move || author.build_events(&entry, generation, &key)).await?;
        let count = events.len() as u64;
        let advance =
            SourceCheckpointAdvance { blocks: vec![(height, hash, count)], ..self.empty_advance(after) };
        let last = tokio::join!(self.write(advance, events, keys_epoch), concurrent_work).0?;
        Ok((ChainLogTip { generation, height, hash }, BlockLogPosition { first: last + 1 - count, last }))
    }

    /// Writes the first block of another branch, which replaces the blocks from its height onward. Their
    /// events stay in the log, and retractions of them are written first.
    ///
    /// # Errors
    /// As for [`Self::append`]. The log may have fewer blocks afterwards; check with [`Self::tip`].
    pub async fn append_branch(
        &self,
        after: ChainLogTip,
        entry: ChainLogEntry,
    ) -> Result<(ChainLogTip, BlockLogPosition), BlockLogError> {
        let height = entry.header().header.height;
        if height == 0 || height > after.height {
            return Err(BlockLogError::Event(format!(
                "block {height} cannot start a branch at or before block {}",
                after.height
            )));
        }
        let common = self.retract_blocks_above(after, height - 1).await?;
        self.append(Some(common), entry).await
    }

    /// Records a change of sequencer after the last block. This fences off writers with the previous
    /// generation.
    ///
    /// # Errors
    /// As for [`Self::append`].
    pub async fn append_handover(
        &self,
        after: ChainLogTip,
        last: SignedHeader,
        handover: SequencerHandover,
    ) -> Result<ChainLogTip, BlockLogError> {
        let generation = after.generation + 1;
        let (author, keys_epoch) = self.author().await?;
        let key = Arc::clone(&self.key);
        let events =
            sign_blocking(move || author.build_handover_event(&handover, &last, generation, &key)).await?;
        self.write(
            SourceCheckpointAdvance { generation, ..self.empty_advance(Some(after)) },
            events,
            keys_epoch,
        )
        .await?;
        Ok(ChainLogTip { generation, ..after })
    }

    /// The most recent change of sequencer; `None` if there has never been one.
    ///
    /// # Errors
    /// The store failed, or an event can't be parsed.
    pub async fn last_handover(&self) -> Result<Option<SequencerHandover>, BlockLogError> {
        let mut last = None;
        let mut next = Some(1);
        while let Some(from) = next {
            let page = self.store.read(self.entity_query(CHAIN_ENTITY, self.chain.to_string(), from)).await?;
            for event in page.events.iter().filter(|event| event.envelope.source_agent_id == self.agent) {
                let is_here = match event.envelope.event_type.as_str() {
                    PROMOTED => true,
                    YIELDED => false,
                    _ => continue,
                };
                let payload: SequencerHandover =
                    parse_payload(event).map_err(|problem| BlockLogError::Damaged { height: 0, problem })?;
                last = Some(SequencerHandover { is_here, ..payload });
            }
            next = page.next;
        }
        Ok(last)
    }

    /// The first event of the chain; `None` if nothing has been written.
    ///
    /// # Errors
    /// The store failed, or the event can't be parsed.
    pub async fn origin(&self) -> Result<Option<ChainOrigin>, BlockLogError> {
        if let Some(known) = self.origin.get() {
            return Ok(Some(known.clone()));
        }
        let page = self.store.read(ReadQuery::from(self.stream, 1, 1)).await?;
        let Some(event) = page.events.first() else { return Ok(None) };
        let found = parse_origin(event).map_err(|problem| BlockLogError::Damaged { height: 0, problem })?;
        Ok(Some(self.origin.get_or_init(|| found).clone()))
    }

    /// Reads a block by height; passing `place` avoids a search. After a rollback this is the latest block at
    /// that height, so callers must not ask for heights above [`Self::tip`]. Returns `None` for a height
    /// without a block, such as a snapshot's.
    ///
    /// # Errors
    /// The store failed, or the events can't be parsed.
    pub async fn read(
        &self,
        height: Height,
        place: Option<BlockLogPosition>,
    ) -> Result<Option<StoredBlock>, BlockLogError> {
        let damaged = |problem: String| BlockLogError::Damaged { height, problem };
        let mut query =
            self.entity_query(BLOCK_ENTITY, height.to_string(), place.map_or(1, |place| place.first));
        query.to = place.map(|place| place.last);
        let mut body = Vec::new();
        let mut found = None;
        loop {
            let page = self.store.read(query.clone()).await?;
            for event in page.events.iter().filter(|event| event.envelope.source_agent_id == self.agent) {
                match event.envelope.event_type.as_str() {
                    TRANSACTIONS => append_transactions_chunk(&mut body, event).map_err(damaged)?,
                    BLOCK => {
                        found = Some(parse_stored_block(event, std::mem::take(&mut body)).map_err(damaged)?)
                    }
                    _ => {}
                }
            }
            match page.next {
                Some(next) => query.from = next,
                None => return Ok(found),
            }
        }
    }

    fn entity_query(&self, entity_type: &str, entity_id: String, from: u64) -> ReadQuery {
        let entity = EntityFilter { entity_type: entity_type.to_owned(), entity_id: Some(entity_id) };
        ReadQuery {
            entity: Some(entity),
            bytes_max: PAGE_BYTES,
            ..ReadQuery::from(self.stream, from, PAGE_EVENTS)
        }
    }

    /// Returns a [`SourceCheckpointAdvance`] from `after` that changes nothing, for callers to fill in.
    fn empty_advance(&self, after: Option<ChainLogTip>) -> SourceCheckpointAdvance {
        let generation = after.map_or(0, |tip| tip.generation);
        SourceCheckpointAdvance {
            source: self.source.clone(),
            stream: self.stream,
            expected: (generation, after.map(|tip| (tip.height, tip.hash))),
            generation,
            delete_above: None,
            blocks: Vec::new(),
            // Each block has an event that carries the block's time.
            time: SourceWatermarkUpdate::Kept,
        }
    }

    async fn write(
        &self,
        advance: SourceCheckpointAdvance,
        events: Vec<VerifiedEvent>,
        keys_epoch: u64,
    ) -> Result<u64, BlockLogError> {
        let batch = VerifiedBatch { events, keys_epoch };
        let signer = self.signer.current();
        let now = self.clock.now();
        let written = self.store.append_from_source(advance, batch, signer, now).await;
        if let Err(StoreError::KeysChanged { .. }) = &written {
            // Our own key may be among those that changed.
            *self.own_key.lock().unwrap_or_else(PoisonError::into_inner) = None;
        }
        Ok(written?)
    }

    /// The author of our events, and the key epoch at which its key was known to be valid.
    async fn author(&self) -> Result<(ChainEventAuthor, u64), BlockLogError> {
        // Read the epoch before looking up the key, so that a later change of the key is not missed.
        let epoch = self.store.changes().epoch(ChangeKind::AGENT_KEYS);
        let known = *self.own_key.lock().unwrap_or_else(PoisonError::into_inner);
        let key_id = match known {
            Some((key_id, known_at)) if known_at == epoch => key_id,
            _ => {
                let owner = (self.stream.tenant_id, self.agent);
                let public_key = self.key.public().to_bytes();
                let key_id = own_key_id(self.store.as_ref(), owner, public_key, self.clock.now()).await?;
                *self.own_key.lock().unwrap_or_else(PoisonError::into_inner) = Some((key_id, epoch));
                key_id
            }
        };
        let author = ChainEventAuthor {
            chain: self.chain.clone(),
            stream: self.stream,
            agent: self.agent,
            key_id,
            with_contract_events: self.with_contract_events,
        };
        Ok((author, epoch))
    }
}

/// Runs `sign` off the threads that serve requests.
async fn sign_blocking(
    sign: impl FnOnce() -> Result<Vec<VerifiedEvent>, Rejection> + Send + 'static,
) -> Result<Vec<VerifiedEvent>, BlockLogError> {
    let signed = compute(sign).await.map_err(|problem| BlockLogError::Event(problem.to_string()))?;
    signed.map_err(|problem| BlockLogError::Event(problem.to_string()))
}

fn parse_origin(event: &StoredEvent) -> Result<ChainOrigin, String> {
    let payload: StoredOriginPayload<'_> = parse_payload(event)?;
    let bytes = payload.bytes()?;
    let faulty = |problem: DecodeError| problem.to_string();
    match event.envelope.event_type.as_str() {
        GENESIS => {
            Genesis::decode(&bytes).map(|genesis| ChainOrigin::Genesis(Arc::new(genesis))).map_err(faulty)
        }
        SNAPSHOT => {
            let header = Box::new(SignedHeader::decode(&bytes).map_err(faulty)?);
            Ok(ChainOrigin::Snapshot { header, rules: payload.rules })
        }
        other => Err(format!("a chain cannot begin with a `{other}` event")),
    }
}

fn append_transactions_chunk(body: &mut Vec<u8>, event: &StoredEvent) -> Result<(), String> {
    let payload: StoredChunkPayload<'_> = parse_payload(event)?;
    if payload.part == 0 {
        body.clear();
    }
    body.extend_from_slice(&payload.bytes()?);
    if body.len() > BLOCK_BYTES_MAX {
        return Err(format!("it exceeds {BLOCK_BYTES_MAX} bytes"));
    }
    Ok(())
}

fn parse_stored_block(event: &StoredEvent, mut body: Vec<u8>) -> Result<StoredBlock, String> {
    let payload: StoredBlockPayload<'_> = parse_payload(event)?;
    let header = payload.header()?;
    let last = event.receipt.sequence_number;
    if body.is_empty() {
        body = Block { header: header.clone(), transactions: Vec::new() }.encode_body();
    }
    Ok(StoredBlock {
        position: BlockLogPosition { first: (last + 1).saturating_sub(payload.events), last },
        header,
        body,
    })
}
