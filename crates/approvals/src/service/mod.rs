//! The approval service, [`ApprovalService`], which reads approvals' current state and appends people's actions to the event log.
//!
//! A projection row may lag, so the events after it are read from the log. Writes use optimistic concurrency: an event
//! names the version that it was validated against, the log rejects it if that version is stale, and the action is then
//! validated again. Lists wait briefly for the projection to catch up with the log. The service keeps no approval state
//! in memory.

mod actions;
mod addresses;
mod blocked;
mod calls;
mod carry;
mod countersigned;
mod customers;
mod delegations;
mod documents;
mod identities;
mod import;
mod invitations;
mod lists;
mod messages;
mod migration;
mod native;
mod organizations;
mod outcomes;
mod passkey_decisions;
mod passkeys;
mod people;
mod people_lock;
mod prove;
mod rebuild;
mod recordings;
mod refusals;
mod register;
mod sessions;
mod shared_keys;
mod standing;
mod start;
mod time;
mod trail;
mod wallets;
mod workflows;

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bowline_causation::CausationJournal;
use bowline_deliveries::ActionSettingsProcessor;
use bowline_event_log::{AppendError, EventLogHandle, NodeAgentKeyError, own_key_id};
use bowline_runtime::{OpaqueArc, RotatingKey, SecretsKeys};
use bowline_store::{AppendOutcome, Engine, EntityFilter, ReadQuery, StoreError, StoredEvent};
use bowline_types::{AgentId, EventId, Secret, TenantId, Timestamp};
use bowline_ves::{Draft, Envelope, Hash, Rejection, SecretKey, sign_envelope};
use serde::Serialize;
use serde_json::{Value, json};
use uuid::Uuid;

pub(crate) use self::carry::{ApprovalRestoreHandler, CARRIED_TABLES};
pub use self::import::{ImportOptions, PeopleImportReport};
pub(crate) use self::invitations::issue_mailed_invitation;
pub(crate) use self::lists::{ApprovalListItem, ApprovalRowFilter, TextQuery};
pub(crate) use self::messages::NotificationTask;
pub(crate) use self::native::StartApprovalAction;
pub(crate) use self::organizations::OrganizationFilter;
pub use self::passkey_decisions::{DecisionChallenge, SignedChallenge};
pub use self::passkeys::NewPasskey;
pub(crate) use self::passkeys::user_handle;
pub(crate) use self::rebuild::ApprovalProjectionTask;
pub use self::rebuild::RebuildProgress;
pub(crate) use self::register::CasperRegistrationTask;
pub use self::sessions::IssuedSession;
pub(crate) use self::standing::stuck_reason;
pub use self::start::NewApprovalInstance;
pub(crate) use self::time::ApprovalDeadlineTask;
pub use self::wallets::{WalletChallengeResponse, WalletSignInChallenge};
use crate::api_error::ApprovalApiError;
use crate::archive::DocumentArchive;
use crate::attempts::SignInRateLimiter;
use crate::caller::{Caller, CallerSigningKey};
use crate::entity::{ApprovalStreamEntity, NODE_AGENT, approvals_stream, check_intact};
use crate::instance::Instance;
use crate::passwords::ApprovalPasswordHasher;
use crate::projection::FOLLOWER;
use crate::record::{Actor, Method, Roles};
use crate::{Config, secrets, tables};

/// The page size for reading events.
const PAGE_EVENTS: usize = 500;

/// The maximum number of attempts at a write that conflicts with concurrent ones.
const WRITE_ATTEMPTS_MAX: usize = 16;

/// The maximum size of an approval's history, in bytes of its events, so that all of it can be read and proven at once.
pub(crate) const HISTORY_BYTES_MAX: usize = 8 << 20;

/// How long a list waits for the projection at most, and the polling interval while it waits.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
const CATCH_UP_POLL: Duration = Duration::from_millis(5);
/// A list waits only if the projection lags by at most this many events. A larger lag means that the projection is
/// being rebuilt, so waiting would not help.
const CATCH_UP_EVENTS_MAX: u64 = 1_000;

/// The approval service. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct ApprovalService(OpaqueArc<ApprovalServiceInner>);

#[derive(Debug)]
struct ApprovalServiceInner {
    line: EventLogHandle,
    engine: Engine,
    sealing_key: RotatingKey,
    node_seed: RotatingKey,
    /// A cache of the node's public key and its key ID in each organization.
    node_key_ids: Mutex<HashMap<TenantId, ([u8; 32], u32)>>,
    passwords: ApprovalPasswordHasher,
    sign_in_limiter: SignInRateLimiter,
    people_locks: people_lock::PeopleLocks,
    /// The object store for documents. If `None`, documents are stored in the database.
    archive: Option<Arc<dyn DocumentArchive>>,
    /// The rules that validate notification senders. Unset in a node without deliveries.
    action_rules: OnceLock<Arc<dyn ActionSettingsProcessor>>,
    /// The node's automation. Unset if the service is not part of a node.
    automation: OnceLock<bowline_causation::AutomationRegistry>,
    config: Config,
}

/// An event about one entity, before it is signed.
struct UnsignedApprovalEvent<'s> {
    entity_type: &'s str,
    id: Uuid,
    event_type: &'s str,
    payload: String,
    /// The entity version that the event was validated against, if the append must check it.
    base_version: Option<u64>,
}

/// The sequence number, time and payload summary of an appended event.
struct AppendedApprovalEvent {
    number: u64,
    at: Timestamp,
    /// The hash of the payload. `bytes` is its size.
    payload: Hash,
    bytes: u64,
}

impl ApprovalService {
    /// Creates the service on an event log. Its keys are derived from `secret`, which must be the same in all processes
    /// that share a store.
    pub fn new(line: EventLogHandle, secret: &Secret, config: Config) -> Self {
        Self::with_archive(line, secret, config, None)
    }

    /// Like [`Self::new`], with an optional object store for documents.
    pub fn with_archive(
        line: EventLogHandle,
        secret: &Secret,
        config: Config,
        archive: Option<Arc<dyn DocumentArchive>>,
    ) -> Self {
        let generations =
            if config.secrets_key.is_some() { SecretsKeys::default() } else { line.secrets_keys.clone() };
        Self(OpaqueArc::new(ApprovalServiceInner {
            engine: line.store.engine(),
            sealing_key: secrets::sealing_key(&generations, secret),
            node_seed: secrets::signing_seed(&generations, secret),
            node_key_ids: Mutex::default(),
            passwords: ApprovalPasswordHasher::default(),
            sign_in_limiter: SignInRateLimiter::default(),
            people_locks: people_lock::PeopleLocks::default(),
            archive,
            action_rules: OnceLock::new(),
            automation: OnceLock::new(),
            line,
            config,
        }))
    }

    pub(crate) fn line(&self) -> &EventLogHandle {
        &self.0.line
    }

    fn now(&self) -> Timestamp {
        self.0.line.clock.now()
    }

    /// Returns a caller whose events the node signs. It is used for deadlines and for machines with an API key.
    pub(crate) fn node_caller(
        &self,
        tenant_id: TenantId,
        method: Method,
        name: String,
        roles: Roles,
    ) -> Caller {
        let key = Arc::new(self.node_key());
        let actor = Actor { id: NODE_AGENT, name, roles, key: key.public(), method };
        Caller {
            tenant_id,
            actor,
            delegators: Vec::new(),
            affiliations: BTreeMap::new(),
            has_admin_key: false,
            passkeys: Arc::default(),
            signer: CallerSigningKey::Node(key),
        }
    }

    /// Reads one page of an entity's events, starting at sequence number `from`. Also returns where the next page
    /// starts.
    async fn events_from(
        &self,
        tenant_id: TenantId,
        entity_type: &str,
        id: Uuid,
        from: u64,
    ) -> Result<(Vec<StoredEvent>, Option<u64>), StoreError> {
        let mut query = ReadQuery::from(approvals_stream(tenant_id), from, PAGE_EVENTS);
        query.entity =
            Some(EntityFilter { entity_type: entity_type.to_owned(), entity_id: Some(id.to_string()) });
        let page = self.0.line.reader.read(query).await?;
        check_intact(&self.0.engine, &page.events).await?;
        Ok((page.events, page.next))
    }

    /// Returns an entity's current state: its projection row, plus the events that the projection has not yet applied.
    pub(crate) async fn load_current<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Option<E>, StoreError> {
        let mut entity: Option<E> =
            tables::find(&self.0.engine, tenant_id, id).await?.filter(E::has_current_format);
        let mut next = Some(entity.as_ref().map_or(1, |entity| entity.last_sequence_number() + 1));
        while let Some(from) = next {
            let (events, after) = self.events_from(tenant_id, E::TYPE, id, from).await?;
            entity = events.iter().fold(entity, |entity, event| E::fold(id, entity, event));
            next = after;
        }
        Ok(entity)
    }

    /// Waits until the projection has applied all current events, so that a list shows the person's latest action. If
    /// the projection does not catch up in time, the list is served from the rows as they are.
    async fn wait_for_projection(&self, tenant_id: TenantId) -> Result<(), StoreError> {
        let line = &self.0.line;
        let stream = approvals_stream(tenant_id);
        let head = line.reader.head(stream).await?.map_or(0, |head| head.head);
        let caught_up = async {
            loop {
                let behind = head.saturating_sub(line.store.cursor(FOLLOWER, stream).await?);
                if !(1..=CATCH_UP_EVENTS_MAX).contains(&behind) {
                    return Ok::<_, StoreError>(());
                }
                tokio::time::sleep(CATCH_UP_POLL).await;
            }
        };
        tokio::time::timeout(CATCH_UP_MAX, caught_up).await.unwrap_or(Ok(()))
    }

    /// Returns an approval that the caller may read.
    ///
    /// # Errors
    /// The approval does not exist, is not readable by the caller or was erased, or the store failed.
    pub async fn instance(&self, caller: &Caller, id: Uuid) -> Result<Instance, ApprovalApiError> {
        let mut found: Option<Instance> = self.load_current(caller.tenant_id, id).await?;
        if let Some(instance) = &mut found
            && let Some(affiliation) = self.revalidation_cache(caller.tenant_id).revalidate(instance).await?
        {
            instance.reroute(affiliation);
        }
        match found {
            Some(instance) if caller.may_read(&instance) => Ok(instance),
            Some(_) => Err(ApprovalApiError::not_found("approval")),
            None => Err(self.missing_approval_error(caller.tenant_id, id).await),
        }
    }

    /// The error for an approval that has no state: 404 if it does not exist, or 410 if it has been erased.
    async fn missing_approval_error(&self, tenant_id: TenantId, id: Uuid) -> ApprovalApiError {
        let erased = self
            .line()
            .store
            .event(approvals_stream(tenant_id), CausationJournal::erased_approval_id(id))
            .await;
        match erased.and_then(|event| event.as_ref().map(CausationJournal::payload::<Value>).transpose()) {
            Ok(Some(statement)) => {
                let status = statement["status"].as_str().unwrap_or("unknown");
                let message = format!("this approval has been erased; its last status was {status}");
                ApprovalApiError::new(410, "APPROVAL_ERASED", message)
                    .with_details(json!({ "status": status }))
            }
            Ok(None) => ApprovalApiError::not_found("approval"),
            Err(error) => error.into(),
        }
    }

    /// Every event of an approval, in order.
    pub(crate) async fn history(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let mut events = Vec::new();
        let mut next = Some(1);
        while let Some(from) = next {
            let (page, after) = self.events_from(tenant_id, Instance::TYPE, id, from).await?;
            events.extend(page);
            next = after;
        }
        Ok(events)
    }

    /// Signs an event for the caller and appends it. Returns `None` if a concurrent event came first.
    async fn sign_and_append(
        &self,
        caller: &Caller,
        event_id: EventId,
        statement: UnsignedApprovalEvent<'_>,
    ) -> Result<Option<AppendedApprovalEvent>, ApprovalApiError> {
        let (agent_key_id, key) = self.signing_key_of(caller).await?;
        let draft = Draft {
            stream: approvals_stream(caller.tenant_id),
            event_id,
            source_agent_id: caller.actor.id,
            agent_key_id,
            entity_type: statement.entity_type.to_owned(),
            entity_id: statement.id.to_string(),
            event_type: statement.event_type.to_owned(),
            created_at: self.now().to_string(),
            payload: statement.payload.into(),
            command_id: None,
            base_version: statement.base_version,
        };
        let Some(key) = key else { return Err(signature_required_error(&draft)) };
        let envelope = sign_envelope(draft, &key)
            .map_err(|rejection| ApprovalApiError::new(400, "VALIDATION_ERROR", rejection.message()))?;
        self.append(envelope).await
    }

    /// Appends a signed event. Returns `None` if its base version is stale or its event ID already exists.
    async fn append(&self, envelope: Envelope) -> Result<Option<AppendedApprovalEvent>, ApprovalApiError> {
        let payload = envelope.payload_plain_hash;
        let bytes = envelope.payload.text().len() as u64;
        match self.0.line.node_events.append_signed(&envelope).await {
            Ok(AppendOutcome::Accepted(receipt)) => Ok(Some(AppendedApprovalEvent {
                number: receipt.sequence_number,
                at: receipt.sequenced_at,
                payload,
                bytes,
            })),
            Ok(
                AppendOutcome::Rejected(Rejection::VersionConflict { .. } | Rejection::DuplicateEventId)
                | AppendOutcome::Replayed(_),
            ) => Ok(None),
            Ok(AppendOutcome::Rejected(rejection)) => Err(rejection_error(rejection)),
            Err(AppendError::Store(StoreError::KeysChanged { .. })) => Err(write_contention_error()),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the caller's key ID, and the secret key if the node holds it.
    async fn signing_key_of(&self, caller: &Caller) -> Result<(u32, Option<SecretKey>), ApprovalApiError> {
        match &caller.signer {
            CallerSigningKey::Own { key_id } => Ok((*key_id, None)),
            CallerSigningKey::Held { sealed, key_id } => {
                let seed = STANDARD_NO_PAD.decode(sealed).ok().and_then(|sealed| {
                    let opened = self
                        .0
                        .sealing_key
                        .open(&sealed, &key_encryption_context(caller.tenant_id, caller.actor.id));
                    <[u8; 32]>::try_from(opened.ok()?.as_slice()).ok()
                });
                let seed = seed.ok_or_else(|| {
                    tracing::error!(
                        component = "approvals",
                        person = %caller.actor.id,
                        "Signing key can't be opened: approvals.secrets_key is not the one that it was sealed with"
                    );
                    ApprovalApiError::new(500, "SIGNING_UNAVAILABLE", "the node cannot decrypt this person's signing key")
                })?;
                Ok((*key_id, Some(SecretKey::from_seed(seed))))
            }
            CallerSigningKey::Node(key) => {
                Ok((self.node_key_id(caller.tenant_id, key).await?, Some(SecretKey::clone(key))))
            }
        }
    }

    fn node_key(&self) -> SecretKey {
        SecretKey::from_seed(self.0.node_seed.current())
    }

    async fn node_key_id(&self, tenant_id: TenantId, key: &SecretKey) -> Result<u32, ApprovalApiError> {
        let public_key = key.public().to_bytes();
        let known = self.key_ids().get(&tenant_id).copied();
        if let Some((_, key_id)) = known.filter(|(known, _)| *known == public_key) {
            return Ok(key_id);
        }
        let key_id = self.register_public_key(tenant_id, NODE_AGENT, &public_key).await?;
        self.key_ids().insert(tenant_id, (public_key, key_id));
        Ok(key_id)
    }

    fn key_ids(&self) -> std::sync::MutexGuard<'_, HashMap<TenantId, ([u8; 32], u32)>> {
        self.0.node_key_ids.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a public key with the event log, and returns its key ID.
    async fn register_public_key(
        &self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key: &[u8; 32],
    ) -> Result<u32, ApprovalApiError> {
        let store = self.0.line.store.as_ref();
        own_key_id(store, (tenant_id, agent_id), *key, self.now()).await.map_err(|error| match error {
            NodeAgentKeyError::Store(error) => error.into(),
            other => ApprovalApiError::new(409, "SIGNING_UNAVAILABLE", other.to_string()),
        })
    }
}

/// The context that a person's encrypted signing key is bound to.
pub(crate) fn key_encryption_context(tenant_id: TenantId, person: AgentId) -> Vec<u8> {
    format!("{tenant_id}|{person}|signing key").into_bytes()
}

/// Serializes an event payload as JSON.
fn serialize_payload(of: &impl Serialize) -> String {
    // These types contain only names, numbers and strings, so serialization cannot fail.
    serde_json::to_string(of).unwrap_or_default()
}

fn rejection_error(rejection: Rejection) -> ApprovalApiError {
    ApprovalApiError::new(409, "EVENT_REJECTED", rejection.message())
}

/// The error for a write that lost to concurrent writes on every attempt.
fn write_contention_error() -> ApprovalApiError {
    ApprovalApiError::new(
        409,
        "BUSY",
        "this approval is being modified concurrently; nothing was changed, try again",
    )
}

/// The 428 error that returns the unsigned event to a person who holds their own key. They sign it and post it to
/// `…/events`.
fn signature_required_error(draft: &Draft) -> ApprovalApiError {
    let message = "this person signs their own events; sign `details.event` and post it to `…/events`";
    ApprovalApiError::new(428, "SIGNATURE_REQUIRED", message).with_details(json!({ "event": {
        "tenant_id": draft.stream.tenant_id,
        "store_id": draft.stream.store_id,
        "event_id": draft.event_id,
        "source_agent_id": draft.source_agent_id,
        "agent_key_id": draft.agent_key_id,
        "entity_type": draft.entity_type,
        "entity_id": draft.entity_id,
        "event_type": draft.event_type,
        "created_at": draft.created_at,
        "payload": &*draft.payload,
        "base_version": draft.base_version,
    } }))
}
