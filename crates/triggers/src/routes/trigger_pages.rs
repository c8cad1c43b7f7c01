//! The list of triggers, made piece by piece: a trigger may be large, and what a client does not read is not in memory.
//!
//! It decides nothing about whose triggers they are. Each piece continues at the cursor of the previous one.

use bowline_http::{AnswerSource, ApiError, Page, Pagination, Piece};
use bowline_types::{Code, TenantId};
use serde::Serialize;

use super::TriggerRoutes;
use super::triggers::shown;
use crate::TriggerList;

/// Triggers of one piece. One more is read to find the next cursor.
const AT_ONCE: usize = 4;

/// One page of triggers.
pub(super) struct TriggerPages {
    state: TriggerRoutes,
    /// None for the triggers of all organizations.
    organization: Option<TenantId>,
    /// Triggers before the page, once its first piece is read.
    offset: Option<u64>,
    /// The rest to read.
    left: TriggerList,
    count: usize,
}

impl TriggerPages {
    /// The page of an organization's triggers, or of all.
    pub(super) fn new(state: TriggerRoutes, organization: Option<TenantId>, list: TriggerList) -> Self {
        Self { state, organization, offset: None, left: list, count: 0 }
    }
}

impl AnswerSource for TriggerPages {
    /// Five triggers with conditions and actions of half a MiB each, as records, as values and as text.
    const MAKING_BYTES: u64 = 16 << 20;

    async fn next(&mut self) -> Result<Piece, ApiError> {
        let list = TriggerList { limit: self.left.limit.min(AT_ONCE), ..self.left };
        let Page { data: views, pagination, next } =
            self.state.triggers.trigger_page(self.organization, list).await?;
        let offset = *self.offset.get_or_insert(pagination.offset);
        self.left.limit -= views.len();
        self.left.offset = next.unwrap_or_default();
        let is_last = self.left.limit == 0 || next.is_none();
        let mut text = if self.count == 0 { b"{\"data\":[".to_vec() } else { Vec::new() };
        for (organization, view) in views {
            if self.count > 0 {
                text.push(b',');
            }
            write(&mut text, &shown(organization, view))?;
            self.count += 1;
        }
        if is_last {
            text.extend_from_slice(b"],\"pagination\":");
            write(&mut text, &Pagination { limit: self.count + self.left.limit, offset, ..pagination })?;
            text.extend_from_slice(b",\"next\":");
            write(&mut text, &next)?;
            text.push(b'}');
        }
        Ok(Piece { bytes: text, is_last })
    }
}

fn write(text: &mut Vec<u8>, value: &impl Serialize) -> Result<(), ApiError> {
    serde_json::to_writer(text, value).map_err(|error| ApiError::new(Code::InternalError, error.to_string()))
}
