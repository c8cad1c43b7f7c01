//! Paginated lists of workflows and requests, newest first.
//!
//! SQL selects candidates by index. Access control, the inbox, text search and the blocked filter are then applied
//! here, so both engines return the same result. A page examines a bounded number of rows, so it may be short or empty
//! and still have a next page. The entity of a corrupt row is rebuilt from its events, so that the row neither fails
//! the list nor goes missing from it.

mod text;

use std::sync::Arc;

use bowline_runtime::compute;
use bowline_store::StoreError;
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

pub(crate) use self::text::TextQuery;
use super::{ApprovalService, stuck_reason};
use crate::caller::Caller;
use crate::entity::{ApprovalStreamEntity, Workflow, approvals_stream};
use crate::instance::Instance;
use crate::people::Person;
use crate::projection::refold;
use crate::tables::{self, ApprovalListQuery, ApprovalRowKind};

/// The maximum number of rows, and of their bytes, that one page examines.
const SCAN_ROWS_MAX: usize = 5_000;
const SCAN_BYTES_MAX: usize = 32 << 20;

/// The maximum number of (request, person) pairs that one page of blocked requests examines.
const SCAN_PAIRS_MAX: usize = 1_000_000;

/// The number of rows in each query after the first. The first query reads only as many as the page needs.
const BATCH_ROWS: usize = 200;

/// Conditions that are checked on each candidate row.
#[derive(Debug, Clone, Default)]
pub(crate) struct ApprovalRowFilter {
    /// Only requests that wait for the caller.
    pub(crate) is_inbox: bool,
    /// Only submitted requests that nobody can approve.
    pub(crate) is_blocked: bool,
    pub(crate) text: Option<TextQuery>,
    pub(crate) created_from: Option<Timestamp>,
    pub(crate) created_before: Option<Timestamp>,
}

/// A listed request.
pub(crate) struct ApprovalListItem {
    pub(crate) instance: Instance,
    /// Why the request cannot be approved. Set in a list of blocked requests, and in an inbox if the event
    /// that caused the request was retracted.
    pub(crate) blocked_reason: Option<String>,
}

/// A page of requests.
#[derive(Default)]
pub(crate) struct ApprovalListPage {
    pub(crate) items: Vec<ApprovalListItem>,
    /// The [`ApprovalListQuery::before`] cursor of the next page, or `None` on the last page.
    pub(crate) before: Option<u64>,
    /// The number of rows examined.
    pub(crate) scanned: usize,
    /// The part of the listing's offset that remained when the scan stopped.
    pub(crate) remaining_offset: u64,
}

struct ApprovalListMatcher {
    caller: Caller,
    filter: ApprovalRowFilter,
    status: Option<String>,
    people: Vec<Person>,
}

impl ApprovalListMatcher {
    /// Returns the request's pagination key, and the request if it matches.
    fn check(&self, mut instance: Instance) -> (u64, Option<ApprovalListItem>) {
        let Self { caller, filter, status, people } = self;
        // The status and the readers are checked again because the columns of a legacy row may be wrong.
        let fits = status.as_deref().is_none_or(|status| status == instance.status())
            && filter.created_from.is_none_or(|from| instance.created_at >= from)
            && filter.created_before.is_none_or(|before| instance.created_at < before)
            && caller.may_read(&instance)
            && (!filter.is_inbox || caller.has_pending_task_on(&instance))
            && filter.text.as_ref().is_none_or(|text| text.matches(&instance));
        let blocked_reason =
            if fits && filter.is_blocked { stuck_reason(&mut instance, people) } else { None };
        let fits = fits && filter.is_blocked == blocked_reason.is_some();
        (instance.first_number, fits.then_some(ApprovalListItem { instance, blocked_reason }))
    }
}

impl ApprovalService {
    /// Rebuilds the entity of a corrupt row from its events. If it has no events, the corrupt row is reported as an
    /// error.
    pub(super) async fn replay<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<E, StoreError> {
        let head = self.0.line.reader.head(approvals_stream(tenant_id)).await?.map_or(0, |head| head.head);
        let (entity, _) = refold::<E>(&self.0.engine, tenant_id, id, head).await?;
        entity.ok_or_else(|| StoreError::damaged_row("approval_entries", id))
    }

    /// Parses rows into entities, in order, rebuilding any corrupt row from its events.
    pub(super) async fn entities<E: ApprovalStreamEntity>(
        &self,
        tenant_id: TenantId,
        rows: Vec<(Uuid, String)>,
    ) -> Result<Vec<E>, StoreError> {
        let mut entities = Vec::with_capacity(rows.len());
        for (id, body) in rows {
            if let Ok(entity) = tables::parse_entry::<E>(id, &body) {
                entities.push(entity);
                continue;
            }
            entities.push(Box::pin(self.replay::<E>(tenant_id, id)).await?);
        }
        Ok(entities)
    }

    /// Replaces the stub rows of archived requests in `bodies` with the full requests.
    async fn with_archived(
        &self,
        tenant_id: TenantId,
        bodies: Vec<(Uuid, String)>,
    ) -> Result<Vec<(Uuid, String)>, StoreError> {
        let mut whole = Vec::with_capacity(bodies.len());
        for (row_id, body) in bodies {
            match tables::retention::archived_id(&body) {
                Some(id) => {
                    let found = self.load_current::<Instance>(tenant_id, id).await?;
                    whole.extend(found.map(|instance| (row_id, super::serialize_payload(&instance))));
                }
                None => whole.push((row_id, body)),
            }
        }
        Ok(whole)
    }

    /// Returns a page of workflows, and the [`ApprovalListQuery::before`] cursor of the next page.
    pub(crate) async fn workflows(
        &self,
        tenant_id: TenantId,
        listing: ApprovalListQuery,
    ) -> Result<(Vec<Workflow>, Option<u64>), StoreError> {
        self.wait_for_projection(tenant_id).await?;
        let limit = listing.limit;
        let listing = ApprovalListQuery { limit: limit.saturating_add(1), ..listing };
        let mut rows = tables::list(&self.0.engine, tenant_id, ApprovalRowKind::Workflow, listing).await?;
        let has_more = rows.len() > limit;
        rows.truncate(limit);
        let page: Vec<Workflow> = self.entities(tenant_id, rows).await?;
        let before = if has_more { page.last().map(|last| last.first_number) } else { None };
        Ok((page, before))
    }

    /// Counts the approvals that the caller may read, by status.
    pub(crate) async fn counts(&self, caller: &Caller) -> Result<Vec<(String, u64)>, StoreError> {
        self.wait_for_projection(caller.tenant_id).await?;
        let readers = (!caller.may_read_all()).then(|| caller.access_keys());
        tables::counts(&self.0.engine, caller.tenant_id, readers).await
    }

    /// Returns up to `limit` approvals that are waiting for the caller, newest first.
    ///
    /// # Errors
    /// The store failed.
    pub async fn inbox(&self, caller: &Caller, limit: usize) -> Result<Vec<Instance>, StoreError> {
        let mut found = Vec::new();
        let mut before = None;
        loop {
            let listing =
                ApprovalListQuery { limit: limit - found.len(), before, ..ApprovalListQuery::default() };
            let page = self
                .instances(
                    caller,
                    listing,
                    ApprovalRowFilter { is_inbox: true, ..ApprovalRowFilter::default() },
                )
                .await?;
            found.extend(page.items.into_iter().map(|item| item.instance));
            before = page.before;
            if before.is_none() || found.len() == limit {
                return Ok(found);
            }
        }
    }

    /// A page of the requests that the caller may read.
    pub(crate) async fn instances(
        &self,
        caller: &Caller,
        listing: ApprovalListQuery,
        filter: ApprovalRowFilter,
    ) -> Result<ApprovalListPage, StoreError> {
        let is_inbox = filter.is_inbox;
        let mut directory = self.revalidation_cache(caller.tenant_id);
        let mut page = self.scan(caller, listing, filter).await?;
        for mut item in std::mem::take(&mut page.items) {
            if let Some(affiliation) = directory.revalidate(&mut item.instance).await? {
                item.instance.reroute(affiliation);
                if !caller.may_read(&item.instance)
                    || (is_inbox && !caller.has_pending_task_on(&item.instance))
                {
                    continue;
                }
            }
            page.items.push(item);
        }
        Ok(page)
    }

    async fn scan(
        &self,
        caller: &Caller,
        mut listing: ApprovalListQuery,
        filter: ApprovalRowFilter,
    ) -> Result<ApprovalListPage, StoreError> {
        let tenant_id = caller.tenant_id;
        let limit = listing.limit;
        self.wait_for_projection(tenant_id).await?;
        listing.principals =
            (filter.is_inbox || !caller.may_read_all()).then(|| (caller.access_keys(), filter.is_inbox));
        listing.is_pending = filter.is_blocked;
        listing.limit = limit.min(SCAN_ROWS_MAX) + 1;
        let is_search = filter.is_blocked
            || filter.text.is_some()
            || filter.created_from.or(filter.created_before).is_some();
        let is_inbox = filter.is_inbox;
        let mut page = ApprovalListPage::default();
        if is_search || filter.is_inbox {
            // The offset counts matches, not candidates, so it cannot be applied in SQL.
            page.remaining_offset = std::mem::take(&mut listing.offset);
        }
        let people = if filter.is_blocked { self.active_people(tenant_id).await? } else { Vec::new() };
        let rows_max = SCAN_ROWS_MAX.min(SCAN_PAIRS_MAX / people.len().max(1));
        let matcher = Arc::new(ApprovalListMatcher {
            caller: caller.clone(),
            filter,
            status: listing.status.clone(),
            people,
        });
        let mut bytes = 0;
        loop {
            let bodies =
                tables::list(&self.0.engine, tenant_id, ApprovalRowKind::Approval, listing.clone()).await?;
            let is_last = bodies.len() < listing.limit;
            let batch_matcher = Arc::clone(&matcher);
            let bodies = self.with_archived(tenant_id, bodies).await?;
            let rows = compute(move || {
                let check = |(id, body): (Uuid, String)| {
                    let instance = tables::parse_entry::<Instance>(id, &body).ok();
                    (id, body.len(), instance.map(|instance| batch_matcher.check(instance)))
                };
                bodies.into_iter().map(check).collect::<Vec<_>>()
            });
            for (id, size, row) in rows.await.map_err(|error| StoreError::Internal(error.to_string()))? {
                let (number, item) = match row {
                    Some(checked) => checked,
                    None => matcher.check(Box::pin(self.replay::<Instance>(tenant_id, id)).await?),
                };
                if item.is_some() && page.items.len() == limit {
                    return Ok(page);
                }
                page.before = Some(number);
                if item.is_some() && page.remaining_offset > 0 {
                    page.remaining_offset -= 1;
                    // Outside a search, skipped matches do not count toward the scan limit, so page numbers reach the
                    // end of any inbox.
                    if !is_search {
                        continue;
                    }
                } else if let Some(mut item) = item {
                    if is_inbox && item.blocked_reason.is_none() {
                        // One request with a corrupt causal history must not fail the whole inbox. The check
                        // is repeated when someone decides.
                        item.blocked_reason =
                            self.closing_reason(tenant_id, &item.instance).await.unwrap_or_default();
                    }
                    page.items.push(item);
                }
                page.scanned += 1;
                bytes += size;
            }
            if is_last {
                return Ok(ApprovalListPage { before: None, remaining_offset: 0, ..page });
            }
            if page.scanned >= rows_max || bytes >= SCAN_BYTES_MAX {
                return Ok(page);
            }
            listing = ApprovalListQuery { before: page.before, offset: 0, limit: BATCH_ROWS, ..listing };
        }
    }
}
