//! Projects approval events into tables. Each approval and workflow is a row, stored with its readers and the
//! people whose decision it is waiting for.
//!
//! Rows and the cursor are committed together, and everything can be rebuilt from the event log. If the
//! organization sends notifications, they are committed in the same transaction, and a rebuild does not
//! create them again. Outcome events are appended before their page commits, so a crash repeats the
//! idempotent append instead of losing it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_projection::{Projection, ProjectionEffects, ProjectionError, ProjectionKind, effects};
use bowline_runtime::async_trait;
use bowline_store::tables::sqlite::StatementError;
use bowline_store::{Engine, EntityFilter, EventLogStore, ReadQuery, StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId};
use rayon::prelude::*;
use uuid::Uuid;

use crate::entity::{ApprovalStreamEntity, STORE_ID, Workflow, approvals_stream, check_intact, is_erased};
use crate::instance::Instance;
use crate::messages::ApprovalNotification;
use crate::outcome_event::OutcomeEvent;
use crate::recording::ChainRecording;
use crate::service::ApprovalService;
use crate::tables::{self, ApprovalProjectionRow, messages};

/// The name of the projection's cursors and lease.
pub const FOLLOWER: &str = "approvals";

/// The minimum number of entities per parallel task, which is about a millisecond of work. A page with fewer
/// than twice as many is folded on the current thread.
const ENTITIES_PER_TASK_MIN: usize = 32;

/// The number of events fetched per read of an entity's history.
const HISTORY_PAGE_EVENTS: usize = 500;

/// The projection of all organizations' approvals.
#[derive(Debug, Clone)]
pub struct ApprovalsProjection {
    engine: Engine,
    /// The rows of the page that was projected last.
    last_rows: Arc<[ApprovalProjectionRow]>,
    /// Appends outcome events.
    outcome_writer: Option<ApprovalService>,
}

/// The result of folding events.
#[derive(Default)]
struct ApprovalProjectionOutput {
    entries: Vec<ApprovalProjectionRow>,
    notifications: Vec<ApprovalNotification>,
    outcomes: Vec<OutcomeEvent>,
}

impl ApprovalsProjection {
    /// Creates the projection for a database.
    pub fn new(engine: Engine) -> Self {
        Self { engine, last_rows: Arc::default(), outcome_writer: None }
    }

    /// Makes the projection append an outcome event, through the given service, for each request that ends.
    #[must_use]
    pub fn with_outcome_events(self, service: ApprovalService) -> Self {
        Self { outcome_writer: Some(service), ..self }
    }

    /// Computes the writes for a page of events. `unwritten` holds the rows of the previous page if they may
    /// not have been stored yet.
    async fn project_page(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
        unwritten: &[ApprovalProjectionRow],
    ) -> Result<ProjectionEffects, ProjectionError> {
        if stream.store_id != STORE_ID {
            return Ok(effects(|_| Box::pin(async { Ok(()) })));
        }
        check_intact(&self.engine, events).await?;
        let tenant_id = stream.tenant_id;
        let last = events.last().map_or(0, |event| event.receipt.sequence_number);
        let notified_through =
            messages::sender(&self.engine, tenant_id).await?.map(|(_, notified_through)| notified_through);
        let ApprovalProjectionOutput { mut entries, .. } =
            self.fold::<Workflow>(tenant_id, events, None, unwritten).await?;
        let ApprovalProjectionOutput { entries: approvals, mut notifications, outcomes } =
            self.fold::<Instance>(tenant_id, events, notified_through, unwritten).await?;
        entries.extend(approvals);
        entries.extend(self.fold::<ChainRecording>(tenant_id, events, None, unwritten).await?.entries);
        let unreported = events.iter().filter(|event| {
            notified_through.is_some_and(|notified_through| event.receipt.sequence_number > notified_through)
        });
        notifications.extend(unreported.filter_map(ApprovalNotification::from_person_event));
        if !outcomes.is_empty()
            && let Some(service) = self.outcome_writer.as_ref()
        {
            service.append_outcome_events(tenant_id, outcomes).await?;
        }
        let entries: Arc<[ApprovalProjectionRow]> = entries.into();
        self.last_rows = Arc::clone(&entries);
        let text = |notifications: ApprovalNotification| {
            let text = serde_json::to_string(&notifications)
                .map_err(|error| StoreError::Internal(error.to_string()));
            text.map(|text| (notifications.notice.number, text))
        };
        let notifications = notifications.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let erased =
            events.iter().filter(|event| event.envelope.entity_type == Instance::TYPE && is_erased(event));
        let erased: BTreeSet<Uuid> =
            erased.filter_map(|event| event.envelope.entity_id.parse().ok()).collect();
        let is_ahead = notified_through.is_some_and(|notified_through| last > notified_through);
        Ok(effects(move |tx| {
            Box::pin(async move {
                tables::put(tx, tenant_id, &entries).await?;
                for id in erased {
                    tables::retention::delete(tx, tenant_id, id).await?;
                }
                if is_ahead {
                    messages::add_notifications(tx, tenant_id, last, &notifications).await?;
                }
                Ok::<_, StatementError>(())
            })
        }))
    }

    /// Computes the new rows for all entities of one kind in a page of events. If `notified_through` is set,
    /// also builds the notifications for events after that sequence number. The current rows are read in
    /// one batch, and rows in `unwritten` take precedence over them.
    async fn fold<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        events: &[StoredEvent],
        notified_through: Option<u64>,
        unwritten: &[ApprovalProjectionRow],
    ) -> Result<ApprovalProjectionOutput, StoreError> {
        let mut histories: BTreeMap<Uuid, Vec<&StoredEvent>> = BTreeMap::new();
        for event in events.iter().filter(|event| event.envelope.entity_type == E::TYPE) {
            if let Ok(id) = event.envelope.entity_id.parse() {
                histories.entry(id).or_default().push(event);
            }
        }
        if histories.is_empty() {
            return Ok(ApprovalProjectionOutput::default());
        }
        // An entity that is created in this page has no row yet.
        let is_created_in_page =
            |events: &[&StoredEvent]| events.first().is_some_and(|event| event.entity_version > 1);
        let created =
            histories.iter().filter(|(_, events)| is_created_in_page(events)).map(|(id, _)| *id).collect();
        let rows = tables::find_all(&self.engine, tenant_id, E::KIND, created).await?;
        // A damaged row is folded again from its events below, and then overwritten.
        let mut known: Vec<E> =
            rows.into_iter().filter_map(|(id, body)| tables::parse_entry(id, &body).ok()).collect();
        for row in unwritten.iter().filter(|row| row.kind == E::KIND && histories.contains_key(&row.id)) {
            known.push(tables::parse(&row.body)?);
        }
        let mut known: BTreeMap<Uuid, E> = known.into_iter().map(|entity| (entity.id(), entity)).collect();
        let mut page = ApprovalProjectionOutput::default();
        let mut work = Vec::with_capacity(histories.len());
        for (id, events) in histories {
            let mut before = known.remove(&id).filter(E::has_current_format);
            if before.is_none() && is_created_in_page(&events) {
                let to = events[0].receipt.sequence_number - 1;
                let (entity, outcomes) = refold(&self.engine, tenant_id, id, to).await?;
                before = entity;
                page.outcomes.extend(outcomes);
            }
            work.push((id, before, events));
        }
        // Entities are independent of each other, so they are folded in parallel.
        let folded: Vec<ApprovalProjectionOutput> = work
            .into_par_iter()
            .with_min_len(ENTITIES_PER_TASK_MIN)
            .map(|(id, before, events)| fold_one(id, before, &events, notified_through))
            .collect();
        for ApprovalProjectionOutput { entries, notifications, outcomes } in folded {
            page.entries.extend(entries);
            page.notifications.extend(notifications);
            page.outcomes.extend(outcomes);
        }
        Ok(page)
    }
}

/// Folds one entity's events from a page into its row. There is no row if the entity has not been
/// created. If `notified_through` is set, also builds the notifications for events after that sequence
/// number.
fn fold_one<E: ApprovalStreamEntity>(
    id: Uuid,
    mut entity: Option<E>,
    events: &[&StoredEvent],
    notified_through: Option<u64>,
) -> ApprovalProjectionOutput {
    let mut folded = ApprovalProjectionOutput::default();
    for event in events {
        entity = E::fold(id, entity, event);
        let Some(entity) = &entity else { continue };
        folded.outcomes.extend(entity.outcome_event(event));
        if notified_through.is_some_and(|notified_through| event.receipt.sequence_number > notified_through) {
            folded.notifications.extend(entity.notification(event));
        }
    }
    folded.entries.extend(entity.map(|entity| entity.projection_row()));
    folded
}

/// Folds an entity from its events up to sequence number `to`, ignoring its stored row. Also returns its
/// outcome events.
pub(crate) async fn refold<E: ApprovalStreamEntity>(
    engine: &Engine,
    tenant_id: TenantId,
    id: Uuid,
    to: u64,
) -> Result<(Option<E>, Vec<OutcomeEvent>), StoreError> {
    let store: &dyn EventLogStore = match engine {
        Engine::Sqlite(store) => store,
        Engine::Postgres(store) => store,
    };
    let mut entity = None;
    let mut outcomes = Vec::new();
    let mut next = Some(1);
    while let Some(from) = next.filter(|from| *from <= to) {
        let mut query = ReadQuery::from(approvals_stream(tenant_id), from, HISTORY_PAGE_EVENTS);
        query.to = Some(to);
        query.entity =
            Some(EntityFilter { entity_type: E::TYPE.to_owned(), entity_id: Some(id.to_string()) });
        let page = store.read(query).await?;
        check_intact(engine, &page.events).await?;
        for event in &page.events {
            entity = E::fold(id, entity, event);
            outcomes.extend(entity.as_ref().and_then(|entity| entity.outcome_event(event)));
        }
        next = page.next;
    }
    outcomes.retain(|_| entity.is_some());
    Ok((entity, outcomes))
}

#[async_trait]
impl Projection for ApprovalsProjection {
    fn name(&self) -> &'static str {
        FOLLOWER
    }

    fn kind(&self) -> ProjectionKind {
        // Nothing is cleared: the replay overwrites each row, starting from its entity's first event.
        ProjectionKind::Rebuildable(|| effects(|_| Box::pin(async { Ok(()) })))
    }

    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        self.project_page(stream, events, &[]).await
    }

    fn supports_prefetch(&self) -> bool {
        true
    }

    async fn project_next(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        let unwritten = Arc::clone(&self.last_rows);
        self.project_page(stream, events, &unwritten).await
    }
}
