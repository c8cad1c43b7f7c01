//! The description of a listener, merged from the fragments of the subsystems whose routes it serves.
//!
//! A fragment describes a subsystem's routes and needs no state. An operation id and an operation belong to one fragment, and
//! a schema has one meaning. A collision is refused, since a merge would drop one of the two silently.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use serde_json::Value;
use utoipa::ToSchema;
use utoipa::openapi::header::Header;
use utoipa::openapi::path::{Parameter, ParameterIn, PathItem};
use utoipa::openapi::response::Response;
use utoipa::openapi::tag::{Tag, TagBuilder};
use utoipa::openapi::{Content, Object, OpenApi, Ref, RefOr, ResponseBuilder, Schema, Type};

use crate::extract::NoMembers;
use crate::routing::{Queryless, Routes};
use crate::schemas::Refusal;

/// The refusals that any operation with a credential may answer with.
const REFUSALS: [(&str, &str); 6] = [
    ("400", "A parameter or a member of the body is unknown or has an invalid value"),
    ("401", "No valid credential"),
    ("403", "The credential does not reach as far"),
    ("429", "`RATE_LIMIT_EXCEEDED`"),
    ("500", "A defect, or a failure of the database; the server's log has the request's id"),
    ("503", "Overloaded, draining, or an unavailable database: nothing was done"),
];

/// The refusals that any operation with a body may answer with.
const REFUSALS_OF_BODIES: [(&str, &str); 2] = [
    ("413", "The body, or what it takes as values, is larger than the limits allow"),
    ("415", "`UNSUPPORTED_ENCODING`: the body is packed, and not with gzip"),
];

/// One subsystem's part of a listener's description.
#[derive(Clone)]
pub struct Fragment {
    /// The subsystem, for messages.
    pub name: &'static str,
    describe: Arc<dyn Fn() -> OpenApi + Send + Sync>,
    tags: Vec<Tag>,
    queryless: Queryless,
}

impl fmt::Debug for Fragment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Fragment").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Fragment {
    /// The description of these routes, which is made when it is asked for.
    pub fn of<S: Clone + Send + Sync + 'static>(name: &'static str, routes: Routes<S>) -> Self {
        Self {
            name,
            describe: Arc::new(routes.description()),
            tags: Vec::new(),
            queryless: routes.queryless(),
        }
    }

    /// A description that is made already, of routes that refuse a query themselves.
    pub fn written(name: &'static str, document: OpenApi) -> Self {
        Self {
            name,
            describe: Arc::new(move || document.clone()),
            tags: Vec::new(),
            queryless: Queryless::default(),
        }
    }

    /// Its operations and schemas.
    pub fn document(&self) -> OpenApi {
        let mut document = (self.describe)();
        for tag in &self.tags {
            document.tags.get_or_insert_default().push(tag.clone());
        }
        document
    }

    /// Its operations that have no parameter in the query.
    pub fn queryless(&self) -> Queryless {
        self.queryless.clone()
    }

    /// With a tag that its operations carry, and what the tag stands for.
    #[must_use]
    pub fn tagged(mut self, tag: &str, about: &str) -> Self {
        self.tags.push(TagBuilder::new().name(tag).description(Some(about)).build());
        self
    }
}

/// One operation of a document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The path, with its parameters in braces.
    pub path: String,
    /// The method, in upper case.
    pub method: String,
    /// The operation id; empty if it has none.
    pub id: String,
    /// Whether the description says that it needs no credential.
    pub is_public: bool,
}

/// Two fragments, or two operations, claim the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Collision {
    /// The kind of the name: an operation id, an operation, or a schema.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// The fragments that claim it.
    pub claimants: Vec<String>,
}

impl fmt::Display for Collision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} `{}` is claimed by {}", self.kind, self.name, self.claimants.join(" and "))
    }
}

/// The description can't be merged or serialized.
#[derive(Debug, thiserror::Error)]
pub enum DocumentError {
    /// Names that are claimed more than once.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Collisions(Vec<Collision>),
    /// It can't be written as JSON.
    #[error("the API's description can't be written: {0}")]
    Write(#[from] serde_json::Error),
}

/// One document of all fragments.
///
/// # Errors
/// An operation id, an operation or a schema is claimed more than once, or a fragment can't be written.
pub fn merge(base: OpenApi, fragments: Vec<Fragment>) -> Result<OpenApi, DocumentError> {
    let mut claims = Claims::default();
    let mut merged = base;
    for (name, document) in fragments.iter().map(|fragment| (fragment.name, fragment.document())) {
        for Operation { path, method, id, .. } in operations(&document)? {
            let operation = format!("{method} {path}");
            claims.add("operation id", &id, format!("{operation} ({name})"));
            claims.add("operation", &operation, name.to_owned());
        }
        for (schema, described) in document.components.iter().flat_map(|components| &components.schemas) {
            let known = merged.components.as_ref().and_then(|components| components.schemas.get(schema));
            // Fragments may share a schema; what differs has two meanings.
            if known.is_none_or(|known| known != described) {
                claims.add("schema", schema, name.to_owned());
            }
        }
        merged.merge(document);
    }
    let collisions = claims.collisions();
    if collisions.is_empty() { Ok(merged) } else { Err(DocumentError::Collisions(collisions)) }
}

/// The document with a schema for each refusal, and with those that any operation with a credential may answer with. It also gets the
/// schema of [`NoMembers`], which operations name by reference: a body that is named by its type can't be left out.
pub fn with_refusals(document: OpenApi) -> OpenApi {
    with_refusals_as::<Refusal>(document)
}

/// The same for a listener whose refusals have the shape `R`.
pub fn with_refusals_as<R: ToSchema>(mut document: OpenApi) -> OpenApi {
    let mut schemas = Vec::new();
    add_schema::<R>(&mut schemas);
    add_schema::<NoMembers>(&mut schemas);
    document.components.get_or_insert_default().schemas.extend(schemas);
    for operation in document.paths.paths.values_mut().flat_map(operations_of) {
        let responses = &mut operation.responses.responses;
        // Only an operation without a credential says something else than the whole document.
        let of_credentials = REFUSALS.iter().filter(|_| operation.security.is_none());
        let of_bodies = REFUSALS_OF_BODIES.iter().filter(|_| operation.request_body.is_some());
        for (status, about) in of_credentials.chain(of_bodies) {
            let refusal = || RefOr::T(ResponseBuilder::new().description(*about).build());
            responses.entry((*status).to_owned()).or_insert_with(refusal);
        }
        for (status, response) in responses.iter_mut().filter(|(status, _)| status.as_str() >= "400") {
            if let RefOr::T(response) = response {
                describe_refusal(status, response, reference::<R>());
            }
        }
    }
    document
}

fn operations_of(item: &mut PathItem) -> impl Iterator<Item = &mut utoipa::openapi::path::Operation> {
    let PathItem { get, put, post, delete, patch, .. } = item;
    [get, put, post, delete, patch].into_iter().flatten()
}

fn describe_refusal(status: &str, response: &mut Response, refusal: Ref) {
    if matches!(status, "429" | "503") {
        let mut retry_after = Header::new(Object::with_type(Type::Integer));
        retry_after.description = Some("Seconds after which the same request may pass".to_owned());
        response.headers.insert("Retry-After".to_owned(), RefOr::T(retry_after));
    }
    // The health pages answer 503 with a body of their own.
    if response.content.is_empty() {
        response.content.insert("application/json".to_owned(), RefOr::T(Content::new(Some(refusal))));
    }
}

/// A type's schema by its name, for schemas that are written by hand.
pub fn reference<T: ToSchema>() -> Ref {
    Ref::from_schema_name(T::name())
}

/// Adds the schema of a type, and those that it names.
pub fn add_schema<T: ToSchema>(schemas: &mut Vec<(String, RefOr<Schema>)>) {
    schemas.push((T::name().into_owned(), T::schema()));
    T::schemas(schemas);
}

/// The operations without a parameter in the query, each as `GET /path`.
pub fn without_query(document: &OpenApi) -> BTreeSet<String> {
    let is_of_query =
        |one: &RefOr<Parameter>| matches!(one, RefOr::T(one) if one.parameter_in == ParameterIn::Query);
    let mut found = BTreeSet::new();
    for (path, PathItem { get, put, post, delete, patch, .. }) in &document.paths.paths {
        for (method, operation) in
            [("GET", get), ("PUT", put), ("POST", post), ("DELETE", delete), ("PATCH", patch)]
        {
            if let Some(operation) = operation
                && !operation.parameters.iter().flatten().any(is_of_query)
            {
                found.insert(format!("{method} {path}"));
            }
        }
    }
    found
}

/// A page that shows the description at `path`, without the internet.
pub fn page(path: &str) -> String {
    include_str!("docs.html").replace("/openapi.json", path)
}

/// Every operation of a document, by path.
///
/// # Errors
/// The document can't be written as JSON.
pub fn operations(document: &OpenApi) -> Result<Vec<Operation>, serde_json::Error> {
    let of = |(path, method, operation): (String, String, Value)| Operation {
        path,
        method,
        id: operation["operationId"].as_str().unwrap_or_default().to_owned(),
        is_public: operation["security"] == Value::Array(vec![Value::Object(serde_json::Map::new())]),
    };
    Ok(described(document)?.into_iter().map(of).collect())
}

/// Path, method and description of every operation.
fn described(document: &OpenApi) -> Result<Vec<(String, String, Value)>, serde_json::Error> {
    let paths = serde_json::to_value(&document.paths)?;
    let mut operations = Vec::new();
    for (path, item) in paths.as_object().into_iter().flatten() {
        // Beside its methods a path item has texts and lists, which are no objects.
        for (method, operation) in
            item.as_object().into_iter().flatten().filter(|(_, value)| value.is_object())
        {
            operations.push((path.clone(), method.to_uppercase(), operation.clone()));
        }
    }
    Ok(operations)
}

/// The claimants of each name.
#[derive(Debug, Default)]
struct Claims(BTreeMap<(&'static str, String), Vec<String>>);

impl Claims {
    fn add(&mut self, kind: &'static str, name: &str, claimant: String) {
        self.0.entry((kind, name.to_owned())).or_default().push(claimant);
    }

    fn collisions(self) -> Vec<Collision> {
        let several = self.0.into_iter().filter(|(_, claimants)| claimants.len() > 1);
        several.map(|((kind, name), claimants)| Collision { kind, name, claimants }).collect()
    }
}
