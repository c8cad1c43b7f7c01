//! Projects the events of approvals: each approval and workflow is a row, with its readers and the people whose decision it waits
//! for.
//!
//! Rows and cursor commit together, and everything can be made again from the line. If the organization sends messages,
//! news for people commit with them, too; a rebuild makes no second news.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_projection::{Effects, Kind, ProjectError, Projection, effects};
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId};
use rayon::prelude::*;
use uuid::Uuid;

use crate::entity::{Entity, STORE_ID, Workflow, check_intact};
use crate::instance::Instance;
use crate::messages::News;
use crate::tables::{self, Entry, messages};

/// The name of the cursors and the lease.
pub const FOLLOWER: &str = "approvals";

/// Entities that one core folds in a row: about a millisecond. A page with fewer than twice as many stays on its thread.
const ENTITIES_PER_TASK_MIN: usize = 32;

/// The projection of all organizations' approvals.
#[derive(Debug, Clone)]
pub struct Approvals {
    engine: Engine,
    /// The rows of the page that was projected last.
    last_rows: Arc<[Entry]>,
}

impl Approvals {
    /// Those in that database.
    pub fn new(engine: Engine) -> Self {
        Self { engine, last_rows: Arc::default() }
    }

    /// The writes for a page. `unwritten` are the rows of the page before it, if the store may lack them.
    async fn page(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
        unwritten: &[Entry],
    ) -> Result<Effects, ProjectError> {
        if stream.store_id != STORE_ID {
            return Ok(effects(|_| Box::pin(async { Ok(()) })));
        }
        check_intact(events)?;
        let tenant_id = stream.tenant_id;
        let last = events.last().map_or(0, |event| event.receipt.sequence_number);
        let told = messages::sender(&self.engine, tenant_id).await?.map(|(_, told)| told);
        let (mut entries, _) = self.fold::<Workflow>(tenant_id, events, None, unwritten).await?;
        let (approvals, news) = self.fold::<Instance>(tenant_id, events, told, unwritten).await?;
        entries.extend(approvals);
        let entries: Arc<[Entry]> = entries.into();
        self.last_rows = Arc::clone(&entries);
        let text = |news: News| {
            let text = serde_json::to_string(&news).map_err(|error| StoreError::Internal(error.to_string()));
            text.map(|text| (news.notice.number, text))
        };
        let news = news.into_iter().map(text).collect::<Result<Vec<_>, _>>()?;
        let is_ahead = told.is_some_and(|told| last > told);
        Ok(effects(move |tx| {
            Box::pin(async move {
                tables::put(tx, tenant_id, &entries).await?;
                if is_ahead {
                    messages::add_news(tx, tenant_id, last, &news).await?;
                }
                Ok::<_, Failure>(())
            })
        }))
    }

    /// The new rows of all entities of a kind in a page of events. With `told`, also the news of events after that
    /// number. The present rows are read together; `unwritten` ones take their place.
    async fn fold<E: Entity>(
        &self,
        tenant_id: TenantId,
        events: &[StoredEvent],
        told: Option<u64>,
        unwritten: &[Entry],
    ) -> Result<(Vec<Entry>, Vec<News>), StoreError> {
        let mut histories: BTreeMap<Uuid, Vec<&StoredEvent>> = BTreeMap::new();
        for event in events.iter().filter(|event| event.envelope.entity_type == E::TYPE) {
            if let Ok(id) = event.envelope.entity_id.parse() {
                histories.entry(id).or_default().push(event);
            }
        }
        if histories.is_empty() {
            return Ok((Vec::new(), Vec::new()));
        }
        // An entity that begins in this page has no row.
        let has_begun =
            |events: &[&StoredEvent]| events.first().is_some_and(|event| event.entity_version > 1);
        let begun = histories.iter().filter(|(_, events)| has_begun(events)).map(|(id, _)| *id).collect();
        let mut known: Vec<E> = tables::find_all(&self.engine, tenant_id, begun).await?;
        for row in unwritten.iter().filter(|row| row.kind == E::KIND && histories.contains_key(&row.id)) {
            known.push(tables::parse(&row.body)?);
        }
        let mut known: BTreeMap<Uuid, E> = known.into_iter().map(|entity| (entity.id(), entity)).collect();
        let histories: Vec<_> =
            histories.into_iter().map(|(id, events)| (id, known.remove(&id), events)).collect();
        // Entities do not depend on one another, so all cores fold them.
        let (entries, news): (Vec<_>, Vec<_>) = histories
            .into_par_iter()
            .with_min_len(ENTITIES_PER_TASK_MIN)
            .map(|(id, before, events)| fold_one(id, before, &events, told))
            .unzip();
        Ok((entries.into_iter().flatten().collect(), news.into_iter().flatten().collect()))
    }
}

/// An entity's row after its events of a page; none while it has not begun. With `told`, also the news of events after that number.
fn fold_one<E: Entity>(
    id: Uuid,
    mut entity: Option<E>,
    events: &[&StoredEvent],
    told: Option<u64>,
) -> (Option<Entry>, Vec<News>) {
    let mut news = Vec::new();
    for event in events {
        entity = E::fold(id, entity, event);
        if told.is_some_and(|told| event.receipt.sequence_number > told) {
            news.extend(entity.as_ref().and_then(|entity| entity.news(event)));
        }
    }
    (entity.map(|entity| entity.entry()), news)
}

#[async_trait]
impl Projection for Approvals {
    fn name(&self) -> &'static str {
        FOLLOWER
    }

    fn kind(&self) -> Kind {
        Kind::Rebuildable(|| effects(|tx| Box::pin(tables::clear(tx))))
    }

    async fn project(&mut self, stream: StreamId, events: &[StoredEvent]) -> Result<Effects, ProjectError> {
        self.page(stream, events, &[]).await
    }

    fn works_ahead(&self) -> bool {
        true
    }

    async fn project_next(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<Effects, ProjectError> {
        let unwritten = Arc::clone(&self.last_rows);
        self.page(stream, events, &unwritten).await
    }
}
