//! The streams that triggers may be about, found by their organization: those of the others are not read, since one
//! organization may have tens of thousands.

use std::collections::BTreeSet;

use bowline_store::{HeadsQuery, LineStore, ReadQuery, StoreError, StreamHead, source_time};
use bowline_types::{StreamId, TenantId, Timestamp, public_tenant, source_chain};

use crate::rules::RETRACTED;

/// Streams that one statement returns.
const HEADS_PER_READ: usize = 1_000;

/// Organizations whose first streams one statement returns.
const TENANTS_PER_READ: usize = 128;

/// Streams of each in that statement; an organization with more is read by itself from there on.
const FIRST_HEADS: usize = 8;

/// Seconds that an event may take from its time to the line's end: it gets its time before it is written.
const LATE_SECS: i64 = 10;

/// The streams that an organization's triggers may be about: the chains', and its own.
pub(crate) async fn streams_of(
    store: &dyn LineStore,
    tenant_id: TenantId,
) -> Result<Vec<StreamHead>, StoreError> {
    streams_of_all(store, BTreeSet::from([tenant_id])).await
}

/// The chains' streams, and those of these organizations.
pub(crate) async fn streams_of_all(
    store: &dyn LineStore,
    mut tenants: BTreeSet<TenantId>,
) -> Result<Vec<StreamHead>, StoreError> {
    tenants.insert(public_tenant());
    let mut heads = Vec::new();
    for tenants in Vec::from_iter(tenants).chunks(TENANTS_PER_READ) {
        let first = store.engine().first_heads(tenants.to_vec(), FIRST_HEADS).await?;
        let pages: Vec<_> = first.chunk_by(|a, b| a.stream.tenant_id == b.stream.tenant_id).collect();
        for page in pages {
            heads.extend_from_slice(page);
            let mut after = page.get(FIRST_HEADS - 1).map(|head| head.stream);
            while let Some(StreamId { tenant_id, .. }) = after {
                let page = store
                    .heads(HeadsQuery { tenant_id: Some(tenant_id), after, limit: HEADS_PER_READ })
                    .await?;
                after = page.get(HEADS_PER_READ - 1).map(|head| head.stream);
                heads.extend(page);
            }
        }
    }
    Ok(heads)
}

/// The time, in seconds since 1970, up to which everything that happened is on a stream: by a chain's own clock, and else by this
/// process's. None while a chain's is not known.
pub(crate) async fn stream_time(
    store: &dyn LineStore,
    stream: StreamId,
    now: Timestamp,
) -> Result<Option<i64>, StoreError> {
    if stream.tenant_id == public_tenant() {
        if let Some(read_to) = source_time(&store.engine(), stream).await? {
            return Ok(Some(read_to));
        }
        // A source with a checkpoint has blocks with a time. An EVM chain's is noted apart from its events, which may be few, and is not
        // known at the moment.
        let checkpoints = store.source_checkpoints().await?;
        if let Some(checkpoint) = checkpoints.iter().find(|checkpoint| checkpoint.stream == stream) {
            return match source_chain(&checkpoint.source) {
                Some(_) => Ok(None),
                None => last_time(store, stream).await,
            };
        }
    }
    Ok(Some(now.micros().div_euclid(1_000_000) - LATE_SECS))
}

/// The time of a stream's last event, for a chain that has an event in each block; none while it takes blocks back.
async fn last_time(store: &dyn LineStore, stream: StreamId) -> Result<Option<i64>, StoreError> {
    let Some(head) = store.head(stream).await? else { return Ok(None) };
    let last = store.read(ReadQuery::from(stream, head.head, 1)).await?.events.pop();
    let last = last.filter(|event| event.envelope.event_type != RETRACTED);
    let time = last.and_then(|event| event.envelope.created_at.parse::<Timestamp>().ok());
    Ok(time.map(|time| time.micros().div_euclid(1_000_000)))
}
