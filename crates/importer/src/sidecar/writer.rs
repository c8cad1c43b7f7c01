//! Signs the sidecar's events and appends them to their networks' streams.
//!
//! Events are signed with the key that the node uses for live events, so an event that a Casper node resends
//! after the switch is recognized as a replay. The receipts identify the events as imported history, which
//! triggers no effects. Events that Bowline already has are not overwritten.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bowline_casper::history::{self, KEY_FILE, OriginalSidecarEvent};
use bowline_causation::is_imported_history;
use bowline_event_log::own_key_id;
use bowline_node::DataFolder;
use bowline_runtime::compute;
use bowline_store::history::{OriginalPosition, append};
use bowline_store::{ChangeKind, ReadQuery, VerifiedBatch};
use bowline_types::{StreamId, Timestamp, public_tenant, source_agent, source_stream};
use bowline_ves::{SecretKey, SequencerSigner, VerifiedEvent, sign_events};
use rayon::prelude::*;
use serde_json::json;

use super::database::SidecarEventRow;
use crate::{ImportError, ImportRun};

/// The maximum number of corrupt rows that are reported individually. The rest are only counted.
const NAMED_ROWS_MAX: u64 = 1_000;
/// A sidecar follows a single network, so a large number of network names indicates corruption.
const NETWORKS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct SidecarHistoryWriter {
    key: Arc<SecretKey>,
    signer: Arc<SequencerSigner>,
    networks: BTreeMap<String, NetworkImportState>,
    damaged_rows: u64,
}

#[derive(Debug, Clone, Copy)]
struct NetworkImportState {
    stream: StreamId,
    key_id: u32,
    /// The agent key epoch, sampled before `key_id` was read.
    keys_epoch: u64,
    /// Whether Bowline was already following the network before this run.
    was_live: bool,
    appended: u64,
    /// The number of events for which Bowline already has a different version.
    differing: u64,
}

struct SignedRow {
    event: VerifiedEvent,
    stored_at: Timestamp,
}

impl SidecarHistoryWriter {
    pub(super) async fn new(import: &ImportRun<'_>) -> Result<Self, ImportError> {
        let data = &import.config.data;
        let fresh = SecretKey::random().map_err(target_error)?;
        DataFolder::write_key_if_absent(data, KEY_FILE, hex::encode(fresh.seed()).as_bytes())
            .map_err(target_error)?;
        let seed = std::fs::read_to_string(data.join(KEY_FILE)).map_err(target_error)?;
        let key = SecretKey::parse_hex(seed.trim())
            .map_err(|error| target_error(format!("{KEY_FILE}: {error}")))?;
        let signer = import.history_signer().await?;
        Ok(Self { key: Arc::new(key), signer, networks: BTreeMap::new(), damaged_rows: 0 })
    }

    /// Writes the valid rows and reports the corrupt ones. Returns `true` if all rows were valid.
    pub(super) async fn write(
        &mut self,
        import: &mut ImportRun<'_>,
        rows: Vec<SidecarEventRow>,
    ) -> Result<bool, ImportError> {
        for name in rows.iter().filter_map(|row| row.network_name.as_deref()) {
            self.register(import, name).await?;
        }
        let key = Arc::clone(&self.key);
        let networks = self.networks.clone();
        let bytes_max = import.config.casper.event_mib_max.saturating_mul(1 << 20);
        let work = move || {
            let signed: Vec<_> = rows.par_iter().map(|row| sign(row, &networks, &key, bytes_max)).collect();
            (rows, signed)
        };
        let (rows, signed) = compute(work).await.map_err(target_error)?;
        let damaged_before = self.damaged_rows;
        let mut by_network = BTreeMap::<String, Vec<SignedRow>>::new();
        for (row, signed) in rows.into_iter().zip(signed) {
            match signed {
                Ok(signed) => {
                    by_network.entry(row.network_name.unwrap_or_default()).or_default().push(signed)
                }
                Err(cause) => {
                    self.damaged_rows += 1;
                    if self.damaged_rows <= NAMED_ROWS_MAX {
                        import.report.add_problem(
                            row.table(),
                            format!("event_log_id={}", row.event_log_id),
                            cause,
                        );
                    }
                }
            }
        }
        for (name, network) in &mut self.networks {
            if let Some(rows) = by_network.remove(name) {
                network.append(import, rows, &self.signer).await?;
            }
        }
        Ok(self.damaged_rows == damaged_before)
    }

    pub(super) async fn finish(self, import: &mut ImportRun<'_>) -> Result<(), ImportError> {
        if let Some(unnamed) = self.damaged_rows.checked_sub(NAMED_ROWS_MAX).filter(|rows| *rows > 0) {
            import.report.add_problem(
                "event_log",
                "further rows",
                format!("{unnamed} more events are damaged"),
            );
        }
        let served = import.config.casper.network.clone();
        for (name, network) in &self.networks {
            if network.appended > 0 {
                let head = import.line.store.head(network.stream).await?.map_or(0, |head| head.head);
                let payload =
                    json!({ "network": name, "store_id": network.stream.store_id, "sequence_end": head });
                import.append_record(public_tenant(), "import.casper_events", name, payload).await?;
            }
            if served.as_ref().map_or(self.networks.len() > 1, |served| served != name) {
                import.report.add_difference(format!(
                    "The events of `{name}` are served only by a sidecar of that network."
                ));
            }
            if network.was_live && network.appended > 0 {
                import.report.add_difference(format!(
                    "Bowline already followed `{name}`, so lists and the event stream have the imported events after its own."
                ));
            }
            if network.differing > 0 {
                let events = network.differing;
                import.report.add_difference(format!(
                    "For `{name}`, Bowline keeps its own versions of events that differ (events: {events})."
                ));
            }
        }
        Ok(())
    }

    /// Registers the signing key for a network's agent. If a network cannot be registered, its rows are
    /// reported as corrupt.
    async fn register(&mut self, import: &ImportRun<'_>, name: &str) -> Result<(), ImportError> {
        if self.networks.contains_key(name) || self.networks.len() >= NETWORKS_MAX {
            return Ok(());
        }
        let Ok(source) = history::source(name) else { return Ok(()) };
        let store = &import.line.store;
        let stream = source_stream(&source);
        let keys_epoch = store.changes().epoch(ChangeKind::AGENT_KEYS);
        let owner = (stream.tenant_id, source_agent(&source));
        let public_key = self.key.public().to_bytes();
        let key_id = own_key_id(store.as_ref(), owner, public_key, import.line.clock.now())
            .await
            .map_err(target_error)?;
        let head = store.head(stream).await?.map_or(1, |head| head.head.max(1));
        let last = store.read(ReadQuery::from(stream, head, 1)).await?.events.pop();
        let was_live = last.is_some_and(|event| !is_imported_history(&event));
        self.networks.insert(
            name.to_owned(),
            NetworkImportState { stream, key_id, keys_epoch, was_live, appended: 0, differing: 0 },
        );
        Ok(())
    }
}

impl NetworkImportState {
    async fn append(
        &mut self,
        import: &mut ImportRun<'_>,
        rows: Vec<SignedRow>,
        signer: &Arc<SequencerSigner>,
    ) -> Result<(), ImportError> {
        let store = &import.line.store;
        let head = store.head(self.stream).await?.map_or(0, |head| head.head);
        // Clamp times to the present. A future time would also push forward the times of all later live
        // events.
        let now = import.line.clock.now();
        let restored_at = import.restored_at(self.stream).await?;
        let total = rows.len() as u64;
        let mut ids = HashSet::new();
        let mut events = Vec::new();
        let mut places = Vec::new();
        for SignedRow { event, stored_at } in rows {
            if let Some(known) = store.event(self.stream, event.envelope.event_id).await? {
                self.differing +=
                    u64::from(known.envelope.payload_plain_hash != event.envelope.payload_plain_hash);
            } else if ids.insert(event.envelope.event_id) {
                let time = stored_at.min(now);
                events.push(event);
                places.push(OriginalPosition {
                    sequence_number: head + events.len() as u64,
                    sequenced_at: restored_at.map_or(time, |restored_at| time.max(restored_at)),
                });
            }
        }
        let appended = events.len() as u64;
        let batch = VerifiedBatch { events, keys_epoch: self.keys_epoch };
        append(&store.engine(), batch, places, Arc::clone(signer)).await?;
        self.appended += appended;
        import.report.count_imported("events", appended);
        import.report.count_unchanged("events", total - appended);
        Ok(())
    }
}

/// Converts a row to a signed event, or returns the reason it is invalid.
fn sign(
    row: &SidecarEventRow,
    networks: &BTreeMap<String, NetworkImportState>,
    key: &SecretKey,
    bytes_max: usize,
) -> Result<SignedRow, String> {
    let (Some(api_version), Some(network)) = (&row.api_version, &row.network_name) else {
        return Err("its row in `event_log` is missing, or has no API version or network".to_owned());
    };
    let raw = row.raw.as_deref().ok_or("column `raw` is not text")?;
    if raw.len() > bytes_max {
        return Err(format!("the event has {} bytes, which exceeds casper.event_mib_max", raw.len()));
    }
    let key_id =
        networks.get(network).ok_or("column `event_log.network_name` is not a usable network name")?.key_id;
    let stored = OriginalSidecarEvent { event_type: row.table(), raw, api_version, network };
    let draft = stored.draft(key_id).map_err(|error| error.to_string())?;
    // The sidecar looks events up by this column and Bowline by the JSON, so the two must agree.
    if !row.subject.as_ref().is_some_and(|subject| subject.eq_ignore_ascii_case(&draft.entity_id)) {
        return Err(format!("its key differs from `{}` in column `raw`", draft.entity_id));
    }
    let time = row.inserted_timestamp.as_deref().unwrap_or_default().replace(' ', "T");
    let stored_at =
        format!("{time}Z").parse().map_err(|_| "column `event_log.inserted_timestamp` is not a time")?;
    let event = sign_events(vec![draft], key).map_err(|rejection| rejection.to_string())?.pop();
    Ok(SignedRow { event: event.ok_or("the event cannot be signed")?, stored_at })
}

fn target_error(error: impl std::fmt::Display) -> ImportError {
    ImportError::Target(error.to_string())
}
