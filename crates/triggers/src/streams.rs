//! Lists the streams that triggers may apply to, by organization. Other organizations' streams are not read,
//! because one organization may have tens of thousands.

use std::collections::BTreeSet;

use bowline_store::{EventLogStore, HeadsQuery, ReadQuery, StoreError, StreamHead, source_time};
use bowline_types::{StreamId, TenantId, Timestamp, public_tenant, source_chain};

use crate::rules::RETRACTED_EVENT_TYPE;

/// The number of streams per statement.
const HEADS_PER_READ: usize = 1_000;

/// The number of organizations whose first streams are fetched in one statement.
const TENANTS_PER_READ: usize = 128;

/// The number of streams per organization in that statement. Any further streams are fetched separately for
/// each organization.
const HEADS_PER_TENANT: usize = 8;

/// The allowance for the delay between an event getting its timestamp and being written to the log, in
/// seconds.
const WRITE_DELAY_SECS: i64 = 10;

/// The streams that an organization's triggers may apply to: the chains' streams and its own.
pub(crate) async fn tenant_streams(
    store: &dyn EventLogStore,
    tenant_id: TenantId,
) -> Result<Vec<StreamHead>, StoreError> {
    streams_for_tenants(store, BTreeSet::from([tenant_id])).await
}

/// Lists the chains' streams and the streams of the given organizations.
pub(crate) async fn streams_for_tenants(
    store: &dyn EventLogStore,
    mut tenants: BTreeSet<TenantId>,
) -> Result<Vec<StreamHead>, StoreError> {
    tenants.insert(public_tenant());
    let mut heads = Vec::new();
    for tenants in Vec::from_iter(tenants).chunks(TENANTS_PER_READ) {
        let first = store.engine().first_heads(tenants.to_vec(), HEADS_PER_TENANT).await?;
        let pages: Vec<_> = first.chunk_by(|a, b| a.stream.tenant_id == b.stream.tenant_id).collect();
        for page in pages {
            heads.extend_from_slice(page);
            let mut after = page.get(HEADS_PER_TENANT - 1).map(|head| head.stream);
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

/// Returns the stream's watermark in Unix seconds: the time up to which it contains every event. A chain's
/// stream uses the chain's clock, and other streams use this process's. Returns `None` while a chain's time
/// is unknown.
pub(crate) async fn stream_watermark(
    store: &dyn EventLogStore,
    stream: StreamId,
    now: Timestamp,
) -> Result<Option<i64>, StoreError> {
    if stream.tenant_id == public_tenant() {
        if let Some(read_to) = source_time(&store.engine(), stream).await? {
            return Ok(Some(read_to));
        }
        // A source with a checkpoint has timestamped blocks. An EVM chain's time is recorded separately from
        // its events, which may be sparse, so reaching this point means that it is currently unknown.
        let checkpoints = store.source_checkpoints().await?;
        if let Some(checkpoint) = checkpoints.iter().find(|checkpoint| checkpoint.stream == stream) {
            return match source_chain(&checkpoint.source) {
                Some(_) => Ok(None),
                None => last_event_time(store, stream).await,
            };
        }
    }
    Ok(Some(now.micros().div_euclid(1_000_000) - WRITE_DELAY_SECS))
}

/// The time of a stream's last event, for a chain that has an event in every block. Returns `None` during a
/// reorg.
async fn last_event_time(store: &dyn EventLogStore, stream: StreamId) -> Result<Option<i64>, StoreError> {
    let Some(head) = store.head(stream).await? else { return Ok(None) };
    let last = store.read(ReadQuery::from(stream, head.head, 1)).await?.events.pop();
    let last = last.filter(|event| event.envelope.event_type != RETRACTED_EVENT_TYPE);
    let time = last.and_then(|event| event.envelope.created_at.parse::<Timestamp>().ok());
    Ok(time.map(|time| time.micros().div_euclid(1_000_000)))
}
