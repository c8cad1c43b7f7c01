//! Answers of requests that were done: `{"success":true,"data":…}`, as clients of the former backend parse them.
//!
//! Lists in pages are in `page`, and refusals in `refusal`. The schemas are written by hand, since a derive would
//! repeat the schema of the data instead of referring to it.

use axum::Json;
use bowline_http::openapi::{add_schema, reference};
use serde::Serialize;
use utoipa::__dev::ComposeSchema;
use utoipa::ToSchema;
use utoipa::openapi::schema::{ObjectBuilder, OneOfBuilder};
use utoipa::openapi::{RefOr, Schema, Type};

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

/// The schema of an answer with such data.
pub(super) fn schema_with(data: impl Into<RefOr<Schema>>) -> ObjectBuilder {
    let success = ObjectBuilder::new().schema_type(Type::Boolean);
    let answer = ObjectBuilder::new().property("success", success).required("success");
    answer.property("data", data).required("data")
}

impl<T: ToSchema> ComposeSchema for Done<T> {
    fn compose(_: Vec<RefOr<Schema>>) -> RefOr<Schema> {
        schema_with(reference::<T>()).into()
    }
}

impl<T: ToSchema> ToSchema for Done<T> {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        add_schema::<T>(schemas);
    }
}

impl<T: ToSchema> ComposeSchema for Whole<T> {
    fn compose(_: Vec<RefOr<Schema>>) -> RefOr<Schema> {
        schema_with(reference::<T>().to_array_builder()).into()
    }
}

impl<T: ToSchema> ToSchema for Whole<T> {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        add_schema::<T>(schemas);
    }
}

impl<T: ToSchema> ComposeSchema for Chosen<T> {
    fn compose(_: Vec<RefOr<Schema>>) -> RefOr<Schema> {
        let null = ObjectBuilder::new().schema_type(Type::Null);
        schema_with(OneOfBuilder::new().item(reference::<T>()).item(null)).into()
    }
}

impl<T: ToSchema> ToSchema for Chosen<T> {
    fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
        add_schema::<T>(schemas);
    }
}
