//! Appends the events that the node derives, at most once for each ID.
//!
//! They are signed with the sequencer's key, so a verifier that trusts the node's receipts needs no further key. The journal
//! lists effects under their cause's ID as the entity, either directly or through a pointer, and therefore needs no table.

use bowline_event_log::authorship::is_node_event;
use bowline_event_log::{AppendedEvent, EventLogHandle, NodeAgentKeyError, NodeEventOutcome};
use bowline_store::{AppendOutcome, EntityFilter, ReadQuery, StoreError, StoredEvent};
use bowline_types::{AgentId, EventId, StoreId, StreamId, TenantId, parse_foreign};
use bowline_ves::{Draft, Envelope, Rejection, check_stored_hashes, event_signing_hash, sign_envelope};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{ActionError, CausedBy, names};

/// The journals of all organizations; cheap to clone.
#[derive(Debug, Clone)]
pub struct CausationJournal(EventLogHandle);

/// An event for the node to sign.
#[derive(Debug, Clone)]
pub struct NewJournalEvent {
    /// The stream.
    pub stream: StreamId,
    /// [`names::JOURNAL_SIGNER`], or [`names::DERIVED_SIGNER`] for content that is validated like a client's.
    pub signer: AgentId,
    /// An ID that is the same in every attempt.
    pub event_id: EventId,
    /// The type.
    pub event_type: String,
    /// The entity's type and ID.
    pub entity: (String, String),
    /// The entity's version that the event depends on.
    pub base_version: Option<u64>,
    /// A JSON object.
    pub payload: Value,
}

#[derive(Serialize, Deserialize)]
struct JournalPointer {
    store_id: StoreId,
    event_id: EventId,
}

#[derive(Clone, Copy)]
struct JournalEventKey {
    stream: StreamId,
    event_id: EventId,
    signer: AgentId,
}

impl JournalEventKey {
    fn for_event(new: &NewJournalEvent) -> Self {
        Self { stream: new.stream, event_id: new.event_id, signer: new.signer }
    }
}

impl NewJournalEvent {
    /// A journal event, listed among the effects of its cause. `payload` must be an object.
    pub fn entry(
        event: (TenantId, EventId),
        event_type: &str,
        caused_by: &CausedBy,
        mut payload: Value,
    ) -> Self {
        let (tenant_id, event_id) = event;
        payload["caused_by"] = json!(caused_by);
        let listed_under = caused_by.event.map_or(event_id, |cause| cause.event_id);
        Self::indexed_under(tenant_id, event_id, event_type, listed_under.to_string(), payload)
    }

    fn pointer(id: EventId, key: String, stream: StreamId, event_id: EventId) -> Self {
        Self::indexed_under(
            stream.tenant_id,
            id,
            names::POINTER,
            key,
            json!(JournalPointer { store_id: stream.store_id, event_id }),
        )
    }

    fn indexed_under(
        tenant_id: TenantId,
        event_id: EventId,
        event_type: &str,
        key: String,
        payload: Value,
    ) -> Self {
        Self {
            stream: CausationJournal::stream(tenant_id),
            signer: names::JOURNAL_SIGNER,
            event_id,
            event_type: event_type.to_owned(),
            entity: (names::CAUSE.to_owned(), key),
            base_version: None,
            payload,
        }
    }
}

impl CausationJournal {
    pub(crate) fn new(line: EventLogHandle) -> Self {
        Self(line)
    }

    /// The stream of an organization's journal.
    pub const fn stream(tenant_id: TenantId) -> StreamId {
        StreamId::new(tenant_id, names::JOURNAL_STORE)
    }

    /// Appends an event unless its ID already exists, and returns the stored event. A newly appended event is
    /// not read back.
    ///
    /// # Errors
    /// Fails if the event log rejects the event or the write fails. A version conflict is reported as
    /// [`ActionError::Pending`].
    pub async fn record(&self, new: NewJournalEvent) -> Result<AppendedEvent, ActionError> {
        let name = JournalEventKey::for_event(&new);
        match self.submit(new).await? {
            NodeEventOutcome::Appended(event) => Ok(*event),
            outcome => self.read_back(name, outcome).await.map(AppendedEvent::from),
        }
    }

    /// [`Self::record`] for a caller that needs the entity's version, which only the store knows.
    ///
    /// # Errors
    /// As [`Self::record`].
    pub async fn append(&self, new: NewJournalEvent) -> Result<StoredEvent, ActionError> {
        let name = JournalEventKey::for_event(&new);
        let outcome = self.submit(new).await?;
        self.read_back(name, outcome).await
    }

    /// Lists an event under a key that belongs to it alone, such as a transaction hash.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn append_pointer(
        &self,
        key: String,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<(), ActionError> {
        self.write(NewJournalEvent::pointer(Self::pointer_id(&key), key, stream, event_id)).await
    }

    /// Lists an event among the effects of its cause. It need not exist yet; readers skip pointers without a target.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn append_effect_pointer(
        &self,
        caused_by: &CausedBy,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<(), ActionError> {
        let Some(cause) = caused_by.event else { return Ok(()) };
        let id = Self::effect_pointer_id(stream, event_id);
        self.write(NewJournalEvent::pointer(id, cause.event_id.to_string(), stream, event_id)).await
    }

    /// Lists a journal event under a key that it may share with others.
    pub(crate) async fn list_under(
        &self,
        key: String,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<(), ActionError> {
        let id = Self::pointer_id(&format!("{key}/{event_id}"));
        self.write(NewJournalEvent::pointer(id, key, Self::stream(tenant_id), event_id)).await
    }

    /// Stores a JSON object under a key, at most once. The event's ID is the key's [`Self::pointer_id`], and
    /// triggers ignore the event.
    ///
    /// # Errors
    /// See [`Self::append`].
    pub async fn append_note(
        &self,
        tenant_id: TenantId,
        key: String,
        payload: Value,
    ) -> Result<(), ActionError> {
        self.write(NewJournalEvent::indexed_under(
            tenant_id,
            Self::pointer_id(&key),
            names::POINTER,
            key,
            payload,
        ))
        .await
    }

    /// The ID of the `contract.signed` event of a call's transaction. `round` counts from 0.
    pub fn transaction_id(call_id: EventId, round: u32) -> EventId {
        EventId::new(Uuid::new_v5(&call_id.uuid(), format!("transaction/{round}").as_bytes()))
    }

    /// Whether a transaction was signed for a call. Only the chain can then decide the call's outcome.
    ///
    /// # Errors
    /// The store failed.
    pub async fn has_signed(&self, tenant_id: TenantId, call_id: EventId) -> Result<bool, StoreError> {
        self.contains(tenant_id, Self::transaction_id(call_id, 0)).await
    }

    /// Whether the event that results from a native action exists.
    ///
    /// # Errors
    /// The store failed.
    pub async fn has_result(&self, tenant_id: TenantId, call_id: EventId) -> Result<bool, StoreError> {
        let mut streams = self.line().store.streams_of_event(call_id).await?;
        streams.retain(|stream| stream.tenant_id == tenant_id);
        Ok(!self.own_streams(&streams, call_id).await?.is_empty())
    }

    pub(crate) fn effect_pointer_id(stream: StreamId, event_id: EventId) -> EventId {
        Self::pointer_id(&format!("{}/{event_id}", stream.store_id))
    }

    /// The ID of the event that [`Self::append_pointer`] appends for a key.
    pub fn pointer_id(key: &str) -> EventId {
        EventId::new(Uuid::new_v5(&names::JOURNAL_STORE.uuid(), key.as_bytes()))
    }

    /// Returns the handle to the event log.
    pub fn line(&self) -> &EventLogHandle {
        &self.0
    }

    /// An event of an organization's journal.
    ///
    /// # Errors
    /// The store failed.
    pub async fn get(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Option<StoredEvent>, StoreError> {
        self.line().store.event(Self::stream(tenant_id), event_id).await
    }

    /// Whether an organization's journal has an event. Unlike [`Self::get`], it never needs the archive.
    ///
    /// # Errors
    /// The store failed.
    pub async fn contains(&self, tenant_id: TenantId, event_id: EventId) -> Result<bool, StoreError> {
        Ok(self.line().store.streams_of_event(event_id).await?.contains(&Self::stream(tenant_id)))
    }

    /// Returns those of `streams` in which the event with this ID was written by the node or one of its
    /// actions. The ID alone does not show that, because a client can use any ID in its own stores.
    ///
    /// # Errors
    /// The store failed.
    pub async fn own_streams(
        &self,
        streams: &[StreamId],
        event_id: EventId,
    ) -> Result<Vec<StreamId>, StoreError> {
        let mut own = Vec::new();
        for stream in streams {
            if let Some(StoredEvent { envelope, .. }) = self.line().store.event(*stream, event_id).await?
                && (is_node_event(&envelope) || envelope.source_agent_id == names::DERIVED_SIGNER)
            {
                own.push(*stream);
            }
        }
        Ok(own)
    }

    /// Up to `limit` events that are listed under a key, oldest first.
    ///
    /// # Errors
    /// The store failed, or a pointer is damaged.
    pub async fn events_under_key(
        &self,
        tenant_id: TenantId,
        key: String,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let query = Self::entity_query(Self::stream(tenant_id), names::CAUSE, key, limit);
        let mut events = Vec::new();
        for entry in self.line().store.read(query).await?.events {
            if entry.envelope.event_type == names::POINTER {
                let JournalPointer { store_id, event_id } = Self::payload(&entry)?;
                events.extend(self.line().store.event(StreamId::new(tenant_id, store_id), event_id).await?);
            } else {
                events.push(entry);
            }
        }
        Ok(events)
    }

    /// The query for an entity's first events.
    pub fn entity_query(stream: StreamId, entity_type: &str, entity_id: String, limit: usize) -> ReadQuery {
        let entity = EntityFilter { entity_type: entity_type.to_owned(), entity_id: Some(entity_id) };
        ReadQuery { entity: Some(entity), ..ReadQuery::from(stream, 1, limit) }
    }

    /// Parses the payload of a journal event.
    ///
    /// # Errors
    /// The payload is damaged.
    pub fn payload<T: DeserializeOwned>(event: &StoredEvent) -> Result<T, StoreError> {
        Self::payload_of(&event.envelope)
    }

    /// [`Self::payload`] of an envelope.
    ///
    /// # Errors
    /// The payload is damaged.
    pub fn payload_of<T: DeserializeOwned>(envelope: &Envelope) -> Result<T, StoreError> {
        check_stored_hashes(envelope, None).map_err(|rejection| StoreError::damaged(rejection.message()))?;
        parse_foreign(envelope.payload.text().as_bytes()).map_err(StoreError::damaged)
    }

    async fn write(&self, new: NewJournalEvent) -> Result<(), ActionError> {
        match self.submit(new).await? {
            NodeEventOutcome::Appended(_) | NodeEventOutcome::Exists => Ok(()),
            NodeEventOutcome::Rejected(rejection) => Err(rejection_to_error(&rejection)),
        }
    }

    /// Reads the stored event. One written by an earlier attempt is returned even if this attempt was
    /// rejected, for example by a newer schema.
    async fn read_back(
        &self,
        name: JournalEventKey,
        outcome: NodeEventOutcome,
    ) -> Result<StoredEvent, ActionError> {
        match (self.line().store.event(name.stream, name.event_id).await?, outcome) {
            (Some(stored), _) if stored.envelope.source_agent_id == name.signer => Ok(stored),
            (Some(_), _) => {
                Err(ActionError::Rejected(format!("a client has used the event ID {}", name.event_id)))
            }
            (None, NodeEventOutcome::Rejected(rejection)) => Err(rejection_to_error(&rejection)),
            (None, _) => Err(ActionError::Interrupted("the appended event cannot be read".to_owned())),
        }
    }

    async fn submit(&self, mut new: NewJournalEvent) -> Result<NodeEventOutcome, ActionError> {
        let line = self.line();
        let sequencer = line.current_signer();
        let signer = new.signer;
        let agent_key_id = match line.node_events.key_id(new.stream.tenant_id, signer, &sequencer.key).await {
            Ok(key_id) => key_id,
            Err(NodeAgentKeyError::Store(error)) => return Err(error.into()),
            Err(other) => {
                return Err(ActionError::Rejected(format!(
                    "the node cannot sign as agent {signer}: {other}"
                )));
            }
        };
        if signer == names::JOURNAL_SIGNER
            && (new.event_type.starts_with(names::ACTION_PREFIX) || new.event_type == names::MESSAGE_ISSUED)
        {
            new.payload["salt"] = crate::payload_salt(&sequencer.key, new.event_id).into();
        }
        let draft = Draft {
            stream: new.stream,
            event_id: new.event_id,
            source_agent_id: signer,
            agent_key_id,
            entity_type: new.entity.0,
            entity_id: new.entity.1,
            event_type: new.event_type,
            created_at: line.clock.now().to_string(),
            payload: new.payload.to_string().into(),
            command_id: None,
            base_version: new.base_version,
        };
        if signer == names::JOURNAL_SIGNER {
            let appended = line.node_events.append_one(&sequencer.key, draft).await;
            return Ok(appended.map_err(StoreError::from)?);
        }
        let envelope = match sign_envelope(draft, &sequencer.key) {
            Ok(envelope) => envelope,
            Err(rejection) => return Ok(NodeEventOutcome::Rejected(rejection)),
        };
        Ok(match line.node_events.append_validated(&envelope).await.map_err(StoreError::from)? {
            AppendOutcome::Accepted(receipt) => {
                let signing_hash = event_signing_hash(&envelope);
                NodeEventOutcome::Appended(Box::new(AppendedEvent {
                    envelope,
                    signing_hash,
                    receipt: receipt.into(),
                }))
            }
            AppendOutcome::Replayed(_) | AppendOutcome::Rejected(Rejection::DuplicateEventId) => {
                NodeEventOutcome::Exists
            }
            AppendOutcome::Rejected(rejection) => NodeEventOutcome::Rejected(rejection),
        })
    }
}

fn rejection_to_error(rejection: &Rejection) -> ActionError {
    match rejection {
        Rejection::VersionConflict { .. } => ActionError::Pending(std::time::Duration::ZERO),
        other => ActionError::Rejected(format!("the event was rejected: {}", other.message())),
    }
}
