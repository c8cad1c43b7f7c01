//! Appends the events that the node derives, at most once for each ID.
//!
//! They are signed with the sequencer's key, so a verifier that trusts the node's receipts needs no further key. The journal
//! lists effects under their cause's ID as the entity, either directly or through a pointer, and therefore needs no table.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_line::authorship::is_node_event;
use bowline_line::{AppendError, Handle, OwnKeyError, own_key_id};
use bowline_runtime::OpaqueArc;
use bowline_store::{AppendOutcome, EntityFilter, ReadQuery, StoreError, StoredEvent, VerifiedBatch};
use bowline_types::{AgentId, EventId, StoreId, StreamId, TenantId, parse_foreign};
use bowline_ves::{Draft, Envelope, Rejection, SequencerSigner, check_stored_hashes, sign_envelope};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::{ActionError, CausedBy, names};

/// Attempts at an append while agent keys change concurrently.
const ATTEMPTS_MAX: usize = 16;

/// The agent key ID of each signer and version of the sequencer's key.
type KeyIds = HashMap<((TenantId, AgentId), u32), u32>;

/// The journals of all organizations; cheap to clone.
#[derive(Debug, Clone)]
pub struct Journal(OpaqueArc<Inner>);

#[derive(Debug)]
struct Inner {
    line: Handle,
    key_ids: Mutex<KeyIds>,
}

/// An event for the node to sign.
#[derive(Debug, Clone)]
pub struct NewEvent {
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
struct Pointer {
    store_id: StoreId,
    event_id: EventId,
}

impl NewEvent {
    /// A journal event, listed among the effects of its cause. `payload` must be an object.
    pub fn entry(
        (tenant_id, event_id): (TenantId, EventId),
        event_type: &str,
        caused_by: &CausedBy,
        mut payload: Value,
    ) -> Self {
        payload["caused_by"] = json!(caused_by);
        let listed_under = caused_by.event.map_or(event_id, |cause| cause.event_id);
        Self::listed((tenant_id, event_id), event_type, listed_under.to_string(), payload)
    }

    fn pointer(id: EventId, key: String, (stream, event_id): (StreamId, EventId)) -> Self {
        Self::listed(
            (stream.tenant_id, id),
            names::POINTER,
            key,
            json!(Pointer { store_id: stream.store_id, event_id }),
        )
    }

    fn listed(
        (tenant_id, event_id): (TenantId, EventId),
        event_type: &str,
        key: String,
        payload: Value,
    ) -> Self {
        Self {
            stream: Journal::stream(tenant_id),
            signer: names::JOURNAL_SIGNER,
            event_id,
            event_type: event_type.to_owned(),
            entity: (names::CAUSE.to_owned(), key),
            base_version: None,
            payload,
        }
    }
}

impl Journal {
    pub(crate) fn new(line: Handle) -> Self {
        Self(OpaqueArc::new(Inner { line, key_ids: Mutex::default() }))
    }

    /// The stream of an organization's journal.
    pub const fn stream(tenant_id: TenantId) -> StreamId {
        StreamId::new(tenant_id, names::JOURNAL_STORE)
    }

    /// Appends an event unless its ID exists, and returns the one that is stored.
    ///
    /// # Errors
    /// The line rejects the event or fails. A version conflict is [`ActionError::Pending`].
    pub async fn append(&self, new: NewEvent) -> Result<StoredEvent, ActionError> {
        let (stream, event_id, signer) = (new.stream, new.event_id, new.signer);
        let written = self.write(new).await;
        // An earlier attempt counts even if this one is invalid, for example under a newer schema.
        match self.line().store.event(stream, event_id).await? {
            Some(stored) if stored.envelope.source_agent_id == signer => Ok(stored),
            Some(_) => Err(ActionError::Rejected(format!("a client has used the event ID {event_id}"))),
            None => {
                written.and(Err(ActionError::Interrupted("the appended event cannot be read".to_owned())))
            }
        }
    }

    /// Lists an event under a key that belongs to it alone, such as a transaction hash.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn point(&self, key: String, stream: StreamId, event_id: EventId) -> Result<(), ActionError> {
        self.write(NewEvent::pointer(Self::pointer_id(&key), key, (stream, event_id))).await
    }

    /// Lists an event among the effects of its cause. It need not exist yet; readers skip pointers without a target.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn point_from(
        &self,
        caused_by: &CausedBy,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<(), ActionError> {
        let Some(cause) = caused_by.event else { return Ok(()) };
        let id = Self::effect_pointer_id(stream, event_id);
        self.write(NewEvent::pointer(id, cause.event_id.to_string(), (stream, event_id))).await
    }

    /// Lists a journal event under a key that it may share with others.
    pub(crate) async fn list_under(
        &self,
        key: String,
        (tenant_id, event_id): (TenantId, EventId),
    ) -> Result<(), ActionError> {
        let id = Self::pointer_id(&format!("{key}/{event_id}"));
        self.write(NewEvent::pointer(id, key, (Self::stream(tenant_id), event_id))).await
    }

    /// Keeps a JSON object under a key, once. Its event has the key's [`Self::pointer_id`], and triggers ignore it.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub async fn note(&self, tenant_id: TenantId, key: String, payload: Value) -> Result<(), ActionError> {
        self.write(NewEvent::listed((tenant_id, Self::pointer_id(&key)), names::POINTER, key, payload)).await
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

    /// The ID of the event that [`Self::point`] appends for a key.
    pub fn pointer_id(key: &str) -> EventId {
        EventId::new(Uuid::new_v5(&names::JOURNAL_STORE.uuid(), key.as_bytes()))
    }

    /// The line.
    pub fn line(&self) -> &Handle {
        &self.0.line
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

    /// Those of `streams` in which the node or one of its actions wrote the event with this ID. A client can use any ID in its
    /// own stores.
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
    pub async fn listed(
        &self,
        tenant_id: TenantId,
        key: String,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let query = Self::entity_query(Self::stream(tenant_id), names::CAUSE, key, limit);
        let mut events = Vec::new();
        for entry in self.line().store.read(query).await?.events {
            if entry.envelope.event_type == names::POINTER {
                let Pointer { store_id, event_id } = Self::payload(&entry)?;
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
        check_stored_hashes(&event.envelope, None)
            .map_err(|rejection| StoreError::damaged(rejection.message()))?;
        parse_foreign(event.envelope.payload.text().as_bytes()).map_err(StoreError::damaged)
    }

    async fn write(&self, new: NewEvent) -> Result<(), ActionError> {
        let NewEvent {
            stream,
            signer,
            event_id,
            event_type,
            entity: (entity_type, entity_id),
            base_version,
            payload,
        } = new;
        let sequencer = self.line().current_signer();
        let draft = Draft {
            stream,
            event_id,
            source_agent_id: signer,
            agent_key_id: self.key_id((stream.tenant_id, signer), &sequencer).await?,
            entity_type,
            entity_id,
            event_type,
            created_at: self.line().clock.now().to_string(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version,
        };
        let rejected = |rejection: Rejection| {
            ActionError::Rejected(format!("the event was rejected: {}", rejection.message()))
        };
        let envelope = sign_envelope(draft, &sequencer.key).map_err(rejected)?;
        for _ in 0..ATTEMPTS_MAX {
            return match Box::pin(self.submit(envelope.clone())).await {
                Err(AppendError::Store(StoreError::KeysChanged { .. })) => continue,
                Err(error) => Err(ActionError::Interrupted(error.to_string())),
                Ok(None | Some(Rejection::DuplicateEventId)) => Ok(()),
                Ok(Some(Rejection::VersionConflict { .. })) => {
                    Err(ActionError::Pending(std::time::Duration::ZERO))
                }
                Ok(Some(rejection)) => Err(rejected(rejection)),
            };
        }
        Err(ActionError::Interrupted("agent keys keep changing concurrently".to_owned()))
    }

    /// Returns the line's rejection, if there is one.
    async fn submit(&self, envelope: Envelope) -> Result<Option<Rejection>, AppendError> {
        let line = self.line();
        let outcomes = if envelope.source_agent_id == names::JOURNAL_SIGNER {
            let verdicts = line.verifier.verify(vec![envelope]).await?;
            match verdicts.judged.into_iter().collect() {
                Ok(events) => {
                    line.appender
                        .append(VerifiedBatch { events, keys_epoch: verdicts.keys_epoch })
                        .await?
                        .outcomes
                }
                Err(rejection) => return Ok(Some(rejection)),
            }
        } else {
            line.intake.take(vec![envelope]).await?.outcomes
        };
        match outcomes.into_iter().next() {
            Some(AppendOutcome::Accepted(_) | AppendOutcome::Replayed(_)) => Ok(None),
            Some(AppendOutcome::Rejected(rejection)) => Ok(Some(rejection)),
            None => Err(StoreError::Internal("an append returned no outcome".to_owned()).into()),
        }
    }

    async fn key_id(
        &self,
        signer: (TenantId, AgentId),
        sequencer: &SequencerSigner,
    ) -> Result<u32, ActionError> {
        if let Some(known) = self.key_ids().get(&(signer, sequencer.key_version)) {
            return Ok(*known);
        }
        let line = self.line();
        let found =
            own_key_id(line.store.as_ref(), signer, sequencer.key.public().to_bytes(), line.clock.now())
                .await;
        let key_id = found.map_err(|error| match error {
            OwnKeyError::Store(error) => error.into(),
            other => ActionError::Rejected(format!("the node cannot sign as agent {}: {other}", signer.1)),
        })?;
        self.key_ids().insert((signer, sequencer.key_version), key_id);
        Ok(key_id)
    }

    fn key_ids(&self) -> MutexGuard<'_, KeyIds> {
        self.0.key_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
