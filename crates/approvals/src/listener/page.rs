//! Pages of lists: `data`, and `next`, which a client sends back as `cursor`, like all lists of the node.
//!
//! Clients of the former backend number pages and read `pagination`, which still works. A request may not use both
//! `page` and `cursor`.

use axum::Json;
use bowline_http::limit;
use serde::Serialize;
use utoipa::ToSchema;

use crate::refusal::Refusal;
use crate::tables::Listing;

/// A page of a list.
#[derive(Debug, Serialize)]
pub(super) struct Listed<T> {
    success: bool,
    data: Vec<T>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pagination: Option<Pagination>,
    /// `cursor` of the next page; null on the last one.
    next: Option<u64>,
}

/// The page as clients of the former backend know it. Lists whose pages they do not number have none.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = NumberedPage)]
pub(super) struct Pagination {
    /// Its number, from 1 on.
    page: u64,
    /// Items on a page.
    limit: u64,
    /// Whether another page follows.
    has_more: bool,
}

/// A page by the number of items that it leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OffsetPage {
    skipped: u64,
    pub(super) limit: usize,
}

impl OffsetPage {
    /// The page after `cursor`, or the one with that number, from 1 on.
    ///
    /// # Errors
    /// Both are given, or the limit is not 1 to 100.
    pub(super) fn new(
        cursor: Option<u64>,
        number: Option<u64>,
        items: Option<usize>,
    ) -> Result<Self, Refusal> {
        let limit = limit(items)?;
        let skipped = match (cursor, number) {
            (Some(_), Some(_)) => return Err(Refusal::field("page", "can't be combined with `cursor`")),
            (Some(cursor), None) => cursor,
            (None, number) => number.unwrap_or(1).saturating_sub(1).saturating_mul(limit as u64),
        };
        Ok(Self { skipped, limit })
    }

    /// The rows of the page, and one more, which tells that another page follows.
    pub(super) fn of(self, listing: Listing) -> Listing {
        Listing { limit: self.limit + 1, offset: self.skipped, ..listing }
    }

    /// The page with those items.
    pub(super) fn listed<T>(self, items: impl Iterator<Item = T>) -> Json<Listed<T>> {
        let mut data: Vec<T> = items.collect();
        let has_more = data.len() > self.limit;
        data.truncate(self.limit);
        let limit = self.limit as u64;
        let pagination = Pagination { page: self.skipped / limit + 1, limit, has_more };
        let next = has_more.then(|| self.skipped.saturating_add(limit));
        Json(Listed { success: true, data, pagination: Some(pagination), next })
    }
}

/// A page of a list without page numbers.
pub(super) fn listed<T>(data: Vec<T>, next: Option<u64>) -> Json<Listed<T>> {
    Json(Listed { success: true, data, pagination: None, next })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_page_is_named_by_its_cursor_or_its_number() {
        let place = |cursor, number, items| OffsetPage::new(cursor, number, items).unwrap();
        assert_eq!(place(None, None, Some(2)), OffsetPage { skipped: 0, limit: 2 });
        assert_eq!(place(None, Some(3), Some(2)), place(Some(4), None, Some(2)));
        assert_eq!(OffsetPage::new(Some(4), Some(3), Some(2)).unwrap_err().status(), 400);
        let page = |skipped, items: u64| {
            let Json(page) = place(Some(skipped), None, Some(2)).listed(0..items);
            serde_json::to_value(page).unwrap()
        };
        let pagination = json!({ "page": 3, "limit": 2, "hasMore": true });
        assert_eq!(
            page(4, 3),
            json!({ "success": true, "data": [0, 1], "pagination": pagination, "next": 6 })
        );
        assert_eq!(page(6, 2)["next"], Value::Null);
    }
}
