//! The answer of `rpc.discover`: the methods with their parameters and results, in OpenRPC's form.
//!
//! It is made once, and all answers share it, so that unread ones cost no memory. The tests hold the document to the methods.

use std::sync::LazyLock;

use axum::body::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::info::Nothing;
use super::method::{parameters, versioned};
use super::refusal::{Code, Refusal};
use super::reply::Reply;

pub(super) const DOCUMENT: &str = include_str!("openrpc.json");

/// The names of all methods, of which the description leaves itself out.
pub(crate) fn method_names() -> Vec<String> {
    #[derive(Default, Deserialize)]
    struct Document {
        methods: Vec<Described>,
    }
    #[derive(Deserialize)]
    struct Described {
        name: String,
    }
    let Document { methods } = serde_json::from_str(DOCUMENT).unwrap_or_default();
    methods.into_iter().map(|method| method.name).chain(["rpc.discover".to_owned()]).collect()
}

#[derive(Debug, Serialize)]
struct Description {
    name: &'static str,
    schema: &'static RawValue,
}

static ANSWER: LazyLock<Result<Bytes, Refusal>> = LazyLock::new(|| {
    let schema =
        serde_json::from_str(DOCUMENT).map_err(|error| Refusal::new(Code::Internal, error.to_string()))?;
    versioned(Description { name: "OpenRPC Schema", schema }).map(Bytes::from)
});

/// The result as JSON.
pub(super) fn describe(params: Option<&RawValue>) -> Result<Reply<Bytes>, Refusal> {
    let Nothing {} = parameters(params)?;
    Ok(Reply::now(ANSWER.clone()?))
}
