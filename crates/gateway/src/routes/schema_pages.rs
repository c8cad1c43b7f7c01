//! The list of a tenant's schemas, made piece by piece: what a client does not read is not in memory.
//!
//! It decides nothing about who may read them, and passes their texts on as they are stored.

use bowline_http::{AnswerSource, ApiError, PIECE_BYTES, Piece};
use bowline_store::SchemaFilter;
use bowline_types::Code;
use serde_json::json;

use super::schemas::answer;
use crate::state::Api;

/// The schemas that are still to come.
pub(super) struct SchemaPages {
    api: Api,
    left: SchemaFilter,
    count: usize,
}

impl SchemaPages {
    /// The schemas of a filter.
    pub(super) fn new(api: Api, filter: SchemaFilter) -> Self {
        Self { api, left: SchemaFilter { bytes_max: PIECE_BYTES, ..filter }, count: 0 }
    }
}

impl AnswerSource for SchemaPages {
    async fn next(&mut self) -> Result<Piece, ApiError> {
        let records = self.api.schemas.schemas(self.left.clone()).await?;
        let bytes: usize = records.iter().map(|record| record.schema_json.len()).sum();
        self.left.limit = self.left.limit.saturating_sub(records.len());
        // Only a page that is full by its bytes ends before the list does.
        let is_last = self.left.limit == 0 || bytes <= self.left.bytes_max;
        let mut text = if self.count == 0 { b"{\"schemas\":[".to_vec() } else { Vec::new() };
        for record in records {
            if self.count > 0 {
                text.push(b',');
            }
            self.left.after = Some((record.event_type.clone(), record.version));
            serde_json::to_writer(&mut text, &answer(record)?)
                .map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?;
            self.count += 1;
        }
        if is_last {
            let last = self.left.after.as_ref().filter(|_| self.left.limit == 0);
            let next = json!(last.map(|(event_type, version)| format!("{version}-{event_type}")));
            text.extend(format!("],\"count\":{},\"next\":{next}}}", self.count).into_bytes());
        }
        Ok(Piece { bytes: text, is_last })
    }
}
