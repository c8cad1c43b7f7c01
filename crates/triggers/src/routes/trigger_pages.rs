//! The list of triggers, made piece by piece: a trigger may be large, and what a client does not read is not in memory.
//!
//! It decides nothing about whose triggers they are. One that is made or deleted meanwhile may be missing or doubled, as between two
//! pages.

use bowline_http::{AnswerSource, ApiError, PageQuery, Piece};
use bowline_types::{Code, TenantId};
use serde::Serialize;

use super::TriggerRoutes;
use super::triggers::shown;
use crate::TriggerList;

/// Triggers of one piece.
const AT_ONCE: usize = 5;

/// One page of triggers.
pub(super) struct TriggerPages {
    state: TriggerRoutes,
    /// None for the triggers of all organizations.
    organization: Option<TenantId>,
    page: PageQuery,
    /// The rest to read.
    left: TriggerList,
    count: usize,
}

impl TriggerPages {
    /// The page of an organization's triggers, or of all.
    pub(super) fn new(
        state: TriggerRoutes,
        organization: Option<TenantId>,
        page: PageQuery,
        list: TriggerList,
    ) -> Self {
        Self { state, organization, page, left: list, count: 0 }
    }
}

impl AnswerSource for TriggerPages {
    /// Five triggers with conditions and actions of half a MiB each, as records, as values and as text.
    const MAKING_BYTES: u64 = 16 << 20;

    async fn next(&mut self) -> Result<Piece, ApiError> {
        let list = TriggerList { limit: self.left.limit.min(AT_ONCE), ..self.left };
        let (views, total) = match self.organization {
            Some(organization) => {
                let (views, total) = self.state.triggers.list(organization, list).await?;
                (views.into_iter().map(|view| (organization, view)).collect(), total)
            }
            None => self.state.triggers.list_all(list).await?,
        };
        self.left.limit -= views.len();
        self.left.offset += views.len() as u64;
        let is_last = self.left.limit == 0 || views.len() < list.limit;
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
            write(&mut text, &self.page.pagination(self.count, total))?;
            text.extend_from_slice(b",\"next\":");
            write(&mut text, &self.page.next(self.count, total))?;
            text.push(b'}');
        }
        Ok(Piece { bytes: text, is_last })
    }
}

fn write(text: &mut Vec<u8>, value: &impl Serialize) -> Result<(), ApiError> {
    serde_json::to_writer(text, value).map_err(|error| ApiError::new(Code::InternalError, error.to_string()))
}
