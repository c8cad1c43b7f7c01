//! Parses the first line of an export.

use bowline_types::StreamId;
use serde::Deserialize;

use crate::export::{EXPORT_VERSION, EXPORT_VERSION_3, ExportHeader, WireExportHeader};
use crate::succession::KeySuccession;

pub(super) fn parse_header(text: &str) -> Result<(u32, ExportHeader, Vec<KeySuccession>), String> {
    /// Parses only the version, so that a newer format is reported as such regardless of what else it
    /// changes.
    #[derive(Deserialize)]
    struct ExportVersionMarker {
        bowline_export: u32,
    }
    let ExportVersionMarker { bowline_export } = serde_json::from_str(text).map_err(|e| e.to_string())?;
    if !(1..=EXPORT_VERSION).contains(&bowline_export) {
        return Err(format!("format version {bowline_export}; this verifier supports 1 to 5"));
    }
    let wire: WireExportHeader = serde_json::from_str(text).map_err(|e| e.to_string())?;
    if wire.key_successions.is_some() && bowline_export < EXPORT_VERSION_3 {
        return Err("key successions require format version 3".to_owned());
    }
    let header = ExportHeader {
        stream: StreamId::new(wire.tenant_id, wire.store_id),
        sequence_start: wire.sequence_start,
        sequence_end: wire.sequence_end,
        exported_at: wire.exported_at,
        sequencer_keys: wire.sequencer_keys,
    };
    if header.event_count() != Some(wire.event_count) {
        return Err(format!(
            "{} events do not fit the range {} to {}",
            wire.event_count, wire.sequence_start, wire.sequence_end
        ));
    }
    Ok((bowline_export, header, wire.key_successions.unwrap_or_default()))
}
