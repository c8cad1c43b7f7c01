//! Answers of requests that were done: `{"success":true,"data":…}`, as clients of the former backend parse them.
//!
//! Lists in pages are in `page`, and refusals in `refusal`. Their schemas are in `envelope_schemas`.

use axum::Json;
use serde::Serialize;

use crate::refusal::Refusal;

/// The answer of most routes.
pub(super) type Answer<T> = Result<Json<Done<T>>, Refusal>;

/// One thing.
#[derive(Debug, Serialize)]
pub(super) struct Done<T> {
    success: bool,
    data: T,
}

/// A complete list.
#[derive(Debug, Serialize)]
pub(super) struct Whole<T> {
    success: bool,
    data: Vec<T>,
}

/// An optional value; null if it is not set.
#[derive(Debug, Serialize)]
pub(super) struct Chosen<T> {
    success: bool,
    data: Option<T>,
}

/// One thing as an answer.
pub(super) fn done<T>(data: T) -> Json<Done<T>> {
    Json(Done { success: true, data })
}

/// A complete list as an answer.
pub(super) fn whole<T>(data: Vec<T>) -> Json<Whole<T>> {
    Json(Whole { success: true, data })
}

/// An optional value as an answer.
pub(super) fn chosen<T>(data: Option<T>) -> Json<Chosen<T>> {
    Json(Chosen { success: true, data })
}
