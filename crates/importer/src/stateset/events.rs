//! Imports StateSet's streams one at a time.
//!
//! The next page is fetched and verified while the previous one is written, with at most three pages in
//! memory. Writing stops at a stream's first corrupt row, but the remaining rows are still verified so that a
//! single run reports all corruption.

use std::collections::HashMap;
use std::sync::Arc;

use bowline_store::StoreError;
use bowline_types::{StoreId, StreamId, TenantId, public_tenant};
use rayon::prelude::*;
use serde::Deserialize;
use tokio::sync::mpsc;

use super::StateSetDatabase;
use super::agent_keys::ImportedAgentKeyMap;
use super::event_row::{self, KEY, TABLE, VerifiedStateSetEvent};
use super::stream_writer::StateSetStreamWriter;
use crate::known_schema::SourceInstallation;
use crate::source::{SourceDatabaseSnapshot, SourceJsonRow};
use crate::{ImportError, ImportRun, Options, unfinished};

/// The number of rows that one core verifies at a time.
const CHUNK_ROWS: usize = 256;
/// The maximum number of corrupt rows per stream that are reported individually. The rest are only counted.
const NAMED_ROWS_MAX: u64 = 1_000;

/// The last imported sequence number of each stream.
pub(super) type ImportedHeads = HashMap<StreamId, u64>;

#[derive(Deserialize)]
struct SourceStream {
    tenant_id: TenantId,
    store_id: StoreId,
    first: Option<i64>,
    last: Option<i64>,
    /// The last sequence number that StateSet assigned.
    counter: Option<i64>,
}

#[derive(Deserialize)]
struct EntityVersionMismatchRow {
    tenant_id: TenantId,
    store_id: StoreId,
    entities: u64,
    example: String,
}

/// The verification result for each row in a page.
type VerifiedEventPage = Vec<Result<VerifiedStateSetEvent, CorruptSourceRow>>;

struct CorruptSourceRow {
    name: String,
    cause: String,
}

pub(super) async fn run(
    import: &mut ImportRun<'_>,
    database: &mut StateSetDatabase,
    installation: &SourceInstallation,
    keys: ImportedAgentKeyMap,
) -> Result<ImportedHeads, ImportError> {
    let streams = list_streams(&mut database.source).await?;
    let total = streams.iter().map(|stream| stream.last.unwrap_or(0).max(0).unsigned_abs()).sum();
    import.progress.begin("events", total);
    let keys = Arc::new(keys);
    let signer = import.history_signer().await?;
    let mut heads = ImportedHeads::new();
    // The "unfinished" mark is set before the first event is written and cleared after the last, so it
    // survives a crash.
    mark_whether_behind(import, installation, &streams).await?;
    for found in &streams {
        let stream = StreamId::new(found.tenant_id, found.store_id);
        let name = format!("tenant_id={} store_id={}", stream.tenant_id, stream.store_id);
        if stream.tenant_id == public_tenant() || found.first.is_some_and(|first| first < 1) {
            import.report.add_problem(
                TABLE,
                name,
                "the stream has a reserved tenant ID, or a number below 1",
            );
            continue;
        }
        let last = found.last.unwrap_or(0);
        if let Some(counter) = found.counter.filter(|counter| *counter > last) {
            let cause =
                format!("events {} to {counter} were acknowledged, but their rows are missing", last + 1);
            import.report.add_problem(TABLE, &name, cause);
        }
        import.record_origin(stream.tenant_id, &database.origin).await?;
        let mut writer = StateSetStreamWriter::resume(import, stream, Arc::clone(&signer)).await?;
        if writer.recorded_through() > last.unsigned_abs() {
            let cause = format!(
                "it ends at {last}, but an earlier run imported {} events",
                writer.recorded_through()
            );
            import.report.add_problem(TABLE, name, cause);
            heads.insert(stream, writer.recorded_through());
            continue;
        }
        Box::pin(copy_stream(import, &mut database.source, &keys, &mut writer)).await?;
        heads.insert(stream, writer.finish(&mut import.report));
    }
    if mark_whether_behind(import, installation, &streams).await? {
        let step = "No node starts on this store until a run has imported every event. To give the missing events up, start \
            with `bowline serve --accept-incomplete-import`.";
        import.report.next_steps.push(step.to_owned());
    }
    if heads.values().any(|head| *head > 0) {
        import.report.add_difference(
            "Imported events have new receipts, which are marked as imported and signed with Bowline's key. StateSet's \
             receipts are kept in each tenant's `imports` stream.",
        );
    }
    compare_entity_versions(import, &mut database.source).await?;
    Ok(heads)
}

/// Records and returns whether the source has assigned a sequence number that Bowline would reuse.
async fn mark_whether_behind(
    import: &ImportRun<'_>,
    installation: &SourceInstallation,
    streams: &[SourceStream],
) -> Result<bool, StoreError> {
    let store = &import.line.store;
    let mut is_behind = false;
    for found in streams {
        let stream = StreamId::new(found.tenant_id, found.store_id);
        let assigned = found.last.max(found.counter).unwrap_or(0);
        let lacks_events = assigned > store.head(stream).await?.map_or(0, |head| head.head).cast_signed();
        bowline_store::imported_streams::set_behind(&store.engine(), stream, lacks_events).await?;
        is_behind |= lacks_events;
    }
    unfinished::mark(&store.engine(), installation, is_behind).await?;
    Ok(is_behind)
}

async fn list_streams(source: &mut SourceDatabaseSnapshot) -> Result<Vec<SourceStream>, ImportError> {
    let events = "SELECT tenant_id, store_id, min(sequence_number) AS first, max(sequence_number) AS last
        FROM ves_events GROUP BY tenant_id, store_id";
    if !source.has_table("ves_sequence_counters") {
        return source.query(&format!("{events} ORDER BY tenant_id, store_id")).await;
    }
    let select = format!(
        "SELECT tenant_id, store_id, first, last, current_sequence AS counter
         FROM ({events}) AS e FULL JOIN ves_sequence_counters USING (tenant_id, store_id)
         WHERE last IS NOT NULL OR current_sequence > 0 ORDER BY tenant_id, store_id"
    );
    source.query(&select).await
}

async fn copy_stream(
    import: &mut ImportRun<'_>,
    source: &mut SourceDatabaseSnapshot,
    keys: &Arc<ImportedAgentKeyMap>,
    writer: &mut StateSetStreamWriter,
) -> Result<(), ImportError> {
    let stream = writer.stream();
    // Re-read the last imported event to check that the source still has the same history.
    let from = writer.recorded_through().max(1);
    import.progress.advance(from - 1);
    import.report.count_unchanged("events", from - 1);
    let (sender, mut receiver) = mpsc::channel::<VerifiedEventPage>(1);
    let reading = async move {
        let mut cursor = source.cursor(&event_row::select(stream, from)).await?;
        while let Some(rows) = source.page(&mut cursor).await? {
            if sender.send(verify(rows, Arc::clone(keys)).await?).await.is_err() {
                break;
            }
        }
        source.close(&mut cursor).await
    };
    let writing = async {
        let mut next = from;
        let mut damaged_rows = 0;
        while let Some(page) = receiver.recv().await {
            import.progress.advance(page.len() as u64);
            let mut events = Vec::with_capacity(page.len());
            for row in page {
                // A corrupt row's sequence number may be unreadable, so gaps cannot be detected after one.
                let row = row.and_then(|event| {
                    if damaged_rows == 0 { require_sequence_number(event, next) } else { Ok(event) }
                });
                let row = row.and_then(|event| check_rounding(event, import.options));
                next += 1;
                match row {
                    Ok(event) if damaged_rows == 0 => events.push(event),
                    Ok(_) => {}
                    Err(CorruptSourceRow { name, cause }) => {
                        damaged_rows += 1;
                        if damaged_rows <= NAMED_ROWS_MAX {
                            import.report.add_problem(TABLE, name, cause);
                        }
                    }
                }
            }
            Box::pin(writer.write(import, events)).await?;
        }
        Ok(damaged_rows)
    };
    let ((), damaged_rows) = tokio::try_join!(reading, writing)?;
    if damaged_rows > 0 {
        let name = format!("tenant_id={} store_id={}", stream.tenant_id, stream.store_id);
        let imported = writer.recorded_through();
        let cause =
            format!("the stream is imported only up to number {imported} (damaged rows: {damaged_rows})");
        import.report.add_problem(TABLE, name, cause);
    }
    Ok(())
}

fn require_sequence_number(
    event: VerifiedStateSetEvent,
    expected: u64,
) -> Result<VerifiedStateSetEvent, CorruptSourceRow> {
    let number = event.position.sequence_number;
    if number == expected {
        return Ok(event);
    }
    let StreamId { tenant_id, store_id } = event.event.envelope.stream;
    Err(CorruptSourceRow {
        name: format!("tenant_id={tenant_id} store_id={store_id} sequence_number={expected}"),
        cause: format!("the row is missing; the next one has number {number}"),
    })
}

/// Rejects an event whose payload needs rounding, unless the operator has opted in to changing payloads.
fn check_rounding(
    event: VerifiedStateSetEvent,
    options: &Options,
) -> Result<VerifiedStateSetEvent, CorruptSourceRow> {
    if options.rounds_large_numbers {
        return Ok(event);
    }
    let Some(number) = event.receipt.rounded_numbers.first() else {
        return Ok(event);
    };
    let StreamId { tenant_id, store_id } = event.event.envelope.stream;
    Err(CorruptSourceRow {
        name: format!(
            "tenant_id={tenant_id} store_id={store_id} sequence_number={}",
            event.position.sequence_number
        ),
        cause: format!(
            "its payload has the number {}, but its signature covers only {}; to import the signed number, pass \
             --round-large-numbers",
            number.stored, number.signed
        ),
    })
}

async fn verify(
    rows: Vec<SourceJsonRow>,
    keys: Arc<ImportedAgentKeyMap>,
) -> Result<VerifiedEventPage, StoreError> {
    let verify_chunk = move |chunk: &[SourceJsonRow]| {
        let results = event_row::verify_rows(chunk, &keys).into_iter().zip(chunk);
        let named = results.map(|(result, row)| {
            result.map_err(|cause| CorruptSourceRow { name: row.key_description(KEY), cause })
        });
        named.collect::<VerifiedEventPage>()
    };
    let verified = bowline_runtime::spawn_blocking(move || {
        rows.par_chunks(CHUNK_ROWS).flat_map_iter(verify_chunk).collect()
    });
    verified.await.map_err(|error| StoreError::Internal(error.to_string()))
}

/// Reports entities whose versions will differ. StateSet counts an entity's legacy events toward its version,
/// but Bowline has only the VES events.
async fn compare_entity_versions(
    import: &mut ImportRun<'_>,
    source: &mut SourceDatabaseSnapshot,
) -> Result<(), ImportError> {
    if !source.has_table("entity_versions") {
        return Ok(());
    }
    let select = "SELECT tenant_id, store_id, count(*) AS entities, min(entity_type || '/' || entity_id) AS example
        FROM entity_versions FULL JOIN (
            SELECT tenant_id, store_id, entity_type, entity_id, count(*) AS events FROM ves_events GROUP BY 1, 2, 3, 4
        ) AS counted USING (tenant_id, store_id, entity_type, entity_id)
        WHERE coalesce(version, 0) <> coalesce(events, 0) GROUP BY 1, 2 ORDER BY 1, 2";
    for EntityVersionMismatchRow { tenant_id, store_id, entities, example } in source.query(select).await? {
        import.report.add_difference(format!(
            "In stream {}, entity versions differ (entities: {entities}, such as `{example}`). A version is the number of \
             the entity's VES events, so clients must read it again before they send a `base_version`.",
            StreamId::new(tenant_id, store_id)
        ));
    }
    Ok(())
}
