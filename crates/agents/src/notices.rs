//! Notices are signed events in an organization's event log that record changes to its agents, and the
//! messages of agents with `audit: true`.
//!
//! A notice is written to disk together with its change, and stays there until it has been appended to the
//! event log. The notice includes the event ID, so each event is appended exactly once, even if the process
//! exits between the two steps. Clients cannot write to the store [`AGENTS`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bowline_causation::{EventRef, names};
use bowline_event_log::{EventLogHandle, NodeAgentKeyError, NodeEventOutcome};
use bowline_runtime::{ShutdownSignal, compute};
use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, Secret, StoreId, StreamId, TenantId, Timestamp};
use bowline_ves::{Draft, Hash, SecretKey, canonicalize};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use tokio::sync::broadcast;
use uuid::Uuid;

use crate::model::{Message, MessageContent, MessageId, MessageParty, Performative};
use crate::store::{AgentStore, ClusterOnlyStoreChange, NoticeRecord, StoreChange, StoreFault};

/// The store that holds these events in each organization.
pub(crate) const AGENTS: StoreId = StoreId::from_bytes(NAME);

/// The agent that signs these events.
const SIGNER: AgentId = AgentId::from_bytes(NAME);

const NAME: [u8; 16] = *names::AGENTS_STORE.as_bytes();

/// The maximum number of notices that are appended in one batch.
const BATCH_NOTICES_MAX: usize = 500;

/// The interval at which pending notices are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The delay before a failed attempt is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The maximum size of the content that an event includes, in bytes. For larger content, only the hash is
/// recorded.
const CONTENT_BYTES_MAX: usize = 256 << 10;

/// The number of notices that a live subscriber may lag behind before it misses some.
const SUBSCRIBER_LAG_MAX: usize = 1_024;

/// The reason that notices could not be appended yet.
#[derive(Debug, thiserror::Error)]
enum NoticeAppendError {
    #[error(transparent)]
    EventLog(#[from] StoreError),
    #[error(transparent)]
    Disk(#[from] StoreFault),
    #[error("the process is stopping: {0}")]
    Stop(#[from] tokio::task::JoinError),
}

/// Creates notices and appends them to the event log. It is cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AgentNoticeWriter(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    line: EventLogHandle,
    store: AgentStore,
    key: RwLock<Arc<SecretKey>>,
    /// Set when another member holds the event log, in which case no erasure would reach the events in this
    /// database.
    is_spare: AtomicBool,
    live: broadcast::Sender<Arc<NoticeRecord>>,
}

/// The payload of an event that records a message.
#[derive(Serialize)]
struct MessageEventPayload<'m> {
    message_id: MessageId,
    performative: Performative,
    sender: &'m MessageParty,
    receiver: &'m MessageParty,
    in_reply_to: Option<&'m str>,
    cause: Option<MessageId>,
    /// The content as JSON, if it has a canonical form.
    #[serde(skip_serializing_if = "Option::is_none")]
    content: Option<&'m MessageContent>,
    /// The content as a string, if it has no canonical form.
    #[serde(skip_serializing_if = "Option::is_none")]
    content_text: Option<&'m str>,
    /// The SHA-256 of the content's JSON text.
    content_hash: Hash,
    #[serde(flatten)]
    details: &'m MessageDetails,
}

/// What an event records about a message, apart from the message itself.
#[derive(Default, Serialize)]
pub(crate) struct MessageDetails {
    /// Records only the content's hash.
    #[serde(skip)]
    pub(crate) omits_content: bool,
    /// The module that handled the message, or that called the tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) module_hash: Option<Hash>,
    /// The origin of a tool's URL. The path and query may contain secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) destination: Option<String>,
    /// SHA-256 of the body sent to a tool.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) request_hash: Option<Hash>,
}

impl AgentNoticeWriter {
    /// Creates the notice writer for an event log. The key that signs the events is derived from `secret`.
    pub(crate) fn new(line: EventLogHandle, store: AgentStore, secret: &Secret) -> Self {
        let (live, _) = broadcast::channel(SUBSCRIBER_LAG_MAX);
        Self(Arc::new(Inner {
            line,
            store,
            key: RwLock::new(signing_key(secret)),
            is_spare: AtomicBool::new(false),
            live,
        }))
    }

    pub(crate) fn set_spare(&self, is_spare: bool) {
        self.0.is_spare.store(is_spare, Ordering::Relaxed);
    }

    pub(crate) fn rekey(&self, secret: &Secret) {
        *self.0.key.write().unwrap_or_else(PoisonError::into_inner) = signing_key(secret);
    }

    /// Creates a notice, which must be written together with its change. The entity is given as a type and an
    /// ID.
    pub(crate) fn notice(
        &self,
        tenant_id: TenantId,
        event_type: &str,
        entity_type: &str,
        entity_id: &str,
        payload: Value,
        now: Timestamp,
    ) -> StoreChange {
        self.to_change(NoticeRecord {
            tenant_id,
            event_id: EventId::random(),
            entity_type: entity_type.to_owned(),
            entity_id: entity_id.to_owned(),
            event_type: event_type.to_owned(),
            created_at: now,
            payload: payload.to_string(),
        })
    }

    /// Creates the notice that records a message in its conversation. A second notice for the same message
    /// has no effect.
    pub(crate) fn message(&self, message: &Message, details: &MessageDetails, now: Timestamp) -> StoreChange {
        // A client may reuse a message ID, but never within the same microsecond.
        let event_id = Uuid::new_v5(&message.id.uuid(), &message.created_at.micros().to_be_bytes());
        self.to_change(NoticeRecord {
            tenant_id: message.tenant_id,
            event_id: EventId::new(event_id),
            entity_type: names::CONVERSATION.to_owned(),
            entity_id: message.conversation_id.to_string(),
            event_type: "agent.message".to_owned(),
            created_at: now,
            payload: message_payload(message, details),
        })
    }

    /// Subscribes to notices as they are created. A subscriber that lags too far is told how many it missed.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<NoticeRecord>> {
        self.0.live.subscribe()
    }

    /// Broadcasts a notice to live subscribers.
    pub(crate) fn broadcast(&self, notice: &NoticeRecord) {
        if self.0.live.receiver_count() > 0 {
            // Sending fails only if there is no subscriber, which is harmless.
            drop(self.0.live.send(Arc::new(notice.clone())));
        }
    }

    fn to_change(&self, notice: NoticeRecord) -> StoreChange {
        // In a cluster, every node announces a notice when it is committed.
        if !self.0.store.is_replicated() {
            self.broadcast(&notice);
        }
        StoreChange::Notice(Box::new(notice))
    }

    /// Appends notices to the event log until shutdown begins. Pending notices remain on disk.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) {
        while !shutdown.has_begun() {
            let round =
                tokio::select! { round = self.append_pending() => round, () = shutdown.begun() => break };
            let delay = match round {
                Ok(BATCH_NOTICES_MAX..) => continue,
                Ok(_) => POLL_INTERVAL,
                Err(problem) => {
                    if !matches!(&problem, NoticeAppendError::EventLog(error) if error.is_known_outage()) {
                        tracing::warn!(component = "agents", %problem, "Failed to append agent events to the event log; retrying");
                    }
                    RETRY_DELAY
                }
            };
            tokio::select! { () = tokio::time::sleep(delay) => {}, () = shutdown.begun() => {} }
        }
    }

    /// Appends the oldest pending notices to the event log, and returns how many there were.
    async fn append_pending(&self) -> Result<usize, NoticeAppendError> {
        let store = self.0.store.clone();
        let waiting = compute(move || store.notices(BATCH_NOTICES_MAX)).await??;
        let count = waiting.len();
        let cursor =
            if self.0.store.is_replicated() { waiting.last().map(|(last, _)| last + 1) } else { None };
        let mut by_tenant: BTreeMap<TenantId, Vec<(u64, NoticeRecord)>> = BTreeMap::new();
        for (number, notice) in waiting {
            by_tenant.entry(notice.tenant_id).or_default().push((number, notice));
        }
        for (tenant_id, notices) in by_tenant {
            let (numbers, notices): (Vec<u64>, Vec<NoticeRecord>) = notices.into_iter().unzip();
            self.append_tenant_notices(tenant_id, notices).await?;
            if cursor.is_none() {
                self.0.store.write(numbers.into_iter().map(StoreChange::NoticeGone).collect()).await?;
            }
        }
        // Every member appends every notice. On a shared database, all but the first append are deduplicated
        // by event ID.
        if let Some(cursor) = cursor {
            self.0
                .store
                .write(vec![StoreChange::Cluster(ClusterOnlyStoreChange::NoticesWritten(cursor))])
                .await?;
        }
        Ok(count)
    }

    /// Appends one organization's notices to its event log, in order.
    async fn append_tenant_notices(
        &self,
        tenant_id: TenantId,
        mut notices: Vec<NoticeRecord>,
    ) -> Result<(), NoticeAppendError> {
        for notice in &mut notices {
            self.omit_erased_content(notice).await?;
        }
        let line = &self.0.line;
        let key = Arc::clone(&self.0.key.read().unwrap_or_else(PoisonError::into_inner));
        let key_id = match line.node_events.key_id(tenant_id, SIGNER, &key).await {
            Ok(key_id) => key_id,
            Err(NodeAgentKeyError::Store(error)) => return Err(error.into()),
            Err(error) => {
                notices.iter().for_each(|notice| log_rejected_notice(notice, &error));
                return Ok(());
            }
        };

        let drafts = notices.iter().map(|notice| draft(notice, key_id)).collect();
        let outcomes = line.node_events.append(&key, drafts).await.map_err(StoreError::from)?;
        for (notice, outcome) in notices.iter().zip(outcomes) {
            if let NodeEventOutcome::Rejected(rejection) = outcome {
                log_rejected_notice(notice, &rejection.message());
            }
        }
        Ok(())
    }

    /// Removes the content from a notice whose originating event has been erased, which can happen before the
    /// message is handled. The event then records only the content's hash.
    async fn omit_erased_content(&self, notice: &mut NoticeRecord) -> Result<(), StoreError> {
        let mut omits = self.0.is_spare.load(Ordering::Relaxed);
        if let Some(first) = EventRef::of_conversation(notice.tenant_id, &notice.entity_id)
            && let Some(event) = self.0.line.store.event(first.stream(), first.event_id).await?
        {
            omits |= event.envelope.payload.is_removed();
        }
        if omits && let Ok(mut members) = serde_json::from_str::<BTreeMap<&str, &RawValue>>(&notice.payload) {
            members.retain(|name, _| !["content", "content_text"].contains(name));
            notice.payload = serde_json::to_string(&members).map_err(StoreError::damaged)?;
        }
        Ok(())
    }
}

fn signing_key(secret: &Secret) -> Arc<SecretKey> {
    let seed = Sha256::digest(format!("bowline agent notices\n{}", secret.reveal().trim()));
    Arc::new(SecretKey::from_seed(seed.into()))
}

fn draft(notice: &NoticeRecord, agent_key_id: u32) -> Draft {
    Draft {
        stream: StreamId::new(notice.tenant_id, AGENTS),
        event_id: notice.event_id,
        source_agent_id: SIGNER,
        agent_key_id,
        entity_type: notice.entity_type.clone(),
        entity_id: notice.entity_id.clone(),
        event_type: notice.event_type.clone(),
        created_at: notice.created_at.to_string(),
        payload: notice.payload.as_str().into(),
        command_id: None,
        base_version: None,
    }
}

/// Builds the payload of a message's event. Content without a canonical form is included as a string, and
/// large content only by its hash.
fn message_payload(message: &Message, details: &MessageDetails) -> String {
    let text = message.content.as_str();
    let is_short = !details.omits_content && text.len() <= CONTENT_BYTES_MAX;
    let is_canonical = is_short && canonicalize(text).is_ok();
    let payload = MessageEventPayload {
        message_id: message.id,
        performative: message.performative,
        sender: &message.sender,
        receiver: &message.receiver,
        in_reply_to: message.in_reply_to.as_deref(),
        cause: message.cause,
        content: is_canonical.then_some(&message.content),
        content_text: (is_short && !is_canonical).then_some(text),
        content_hash: Hash::new(Sha256::digest(text).into()),
        details,
    };
    serde_json::to_string(&payload).unwrap_or_default()
}

fn log_rejected_notice(notice: &NoticeRecord, problem: &dyn std::fmt::Display) {
    let NoticeRecord { tenant_id, event_id, event_type, entity_id, .. } = notice;
    tracing::error!(
        component = "agents", %tenant_id, %event_id, event_type, entity_id, %problem,
        "The event log rejected an agent event, so it is not recorded"
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traces::tests::{HopFields, hop};

    #[test]
    fn message_payload_is_canonical_and_includes_content_hash() {
        let long = format!("\"{}\"", "x".repeat(CONTENT_BYTES_MAX));
        for (content, member) in [
            (r#"{"b":1, "a":[2.50]}"#, Some("content")),
            // These have no canonical form: a duplicate key, and a number that a double cannot represent.
            (r#"{"a":1,"a":2}"#, Some("content_text")),
            ("12345678901234567891", Some("content_text")),
            (long.as_str(), None),
        ] {
            let message = hop(1, HopFields { content, ..HopFields::default() }).message;
            let payload = message_payload(&message, &MessageDetails::default());
            assert!(canonicalize(&payload).is_ok(), "{payload}");
            let payload: Value = serde_json::from_str(&payload).unwrap();
            let found = ["content", "content_text"].into_iter().find(|name| payload.get(name).is_some());
            assert_eq!(found, member);
            let hash = Hash::new(Sha256::digest(content).into());
            assert_eq!(payload["content_hash"], hash.prefixed());
        }
    }
}
