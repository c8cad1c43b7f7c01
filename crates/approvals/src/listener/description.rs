//! Generates the listener's OpenAPI document from its route annotations, for the test that keeps
//! `openapi.json` current.
//!
//! It is separate from the main address's OpenAPI document, whose operations every node serves and whose
//! errors have a different format. The main address serves the same API under `/approvals`, so one client
//! works with both. The paths under `/api/workflow-instances` are not listed, because they are aliases of
//! those under `/api/v1`.

use std::collections::BTreeMap;

use bowline_http::IpNetworkList;
use bowline_http::openapi::{self, OpenApiDocumentError, OpenApiFragment};
use serde_json::{Value, json};
use utoipa::openapi::OpenApi as OpenApiDocument;
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::openapi::{RefOr, Response, ResponseBuilder};
use utoipa::{IntoResponses, OpenApi};

use super::{api_route_groups, operational_route_groups};
use crate::api_error::ApprovalErrorResponse;

/// The errors that an action on an approval or a workflow can return, in addition to those of every
/// authenticated route.
const STEP_ERRORS: [(&str, &str); 5] = [
    (
        "403",
        "`FORBIDDEN`: the caller lacks permission; `details.allowedTransitions` lists the permitted transitions",
    ),
    ("404", "`NOT_FOUND`: the resource does not exist or is not visible to the caller"),
    ("410", "`APPROVAL_ERASED`: the approval has been erased"),
    (
        "409",
        "`TRANSITION_NOT_ALLOWED`, with `details.allowedTransitions`; `VERSION_CONFLICT`: it has changed; `BUSY`: retry; \
         `WORKFLOW_NOT_PUBLISHED`: the workflow was replaced or retired; `REQUESTER_DEACTIVATED`; `CAUSE_RETRACTED`; \
         `ENDED_BEFORE_RESTORE`",
    ),
    (
        "428",
        "`SIGNATURE_REQUIRED`: the node does not hold the person's key; sign `details.event`. `VERSION_REQUIRED`: the \
         workflow requires `version`. `PASSKEY_REQUIRED`: the decision needs `passkey`",
    ),
];

/// The errors that a sign-in attempt can return. Sign-in routes need no credential.
const SIGN_IN_ERRORS: [(&str, &str); 6] = [
    ("400", "A member of the body is unknown or has an invalid value"),
    ("401", "`UNAUTHORIZED`: the credentials are invalid"),
    ("429", "`RATE_LIMIT_EXCEEDED`: there were too many attempts"),
    ("500", "An internal or database error; search the server's log for the request ID"),
    ("502", "`PROVIDER_UNAVAILABLE`: the OpenID provider is unreachable or returned an invalid response"),
    ("503", "The node is overloaded or draining, or the database is unavailable; nothing was changed"),
];

/// [`STEP_ERRORS`] as a type that route annotations can refer to.
pub(super) struct WorkflowActionErrorResponses;

/// [`SIGN_IN_ERRORS`] as a type that route annotations can refer to.
pub(super) struct SignInErrorResponses;

impl IntoResponses for WorkflowActionErrorResponses {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        error_responses(&STEP_ERRORS)
    }
}

impl IntoResponses for SignInErrorResponses {
    fn responses() -> BTreeMap<String, RefOr<Response>> {
        error_responses(&SIGN_IN_ERRORS)
    }
}

fn error_responses(of: &[(&str, &str)]) -> BTreeMap<String, RefOr<Response>> {
    let refusal = |(status, about): &(&str, &str)| {
        ((*status).to_owned(), RefOr::T(ResponseBuilder::new().description(*about).build()))
    };
    of.iter().map(refusal).collect()
}

/// The part of the document that belongs to no route.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Approvals",
        description = "Workflows in which each step is a signed event. The node's main address serves the same paths under \
         `/approvals`, except `/admin`, `/health`, `/live`, `/ready` and `/metrics`.\n\nPeople authenticate with a \
         session token, and programs with a node API key. With a key that is valid for all organizations, select one in \
         the `X-Organization-ID` header.\n\nSuccessful responses are `{\"success\":true,\"data\":…}`, and errors are \
         `{\"success\":false,\"error\":{\"code\",\"message\",\"details\"}}`; the code is also in `X-Error-Code`. Unknown \
         parameters and body members are rejected with 400.\n\n`/api/workflow-instances` and its subpaths are aliases of \
         `/api/v1/workflow-instances`.",
        license(name = "MIT OR Apache-2.0")
    ),
    security(("token" = []), ("api_key" = [])),
    tags(
        (name = "sign-in", description = "Sign in and out, and see who the caller is."),
        (name = "people", description = "People of the organization, their roles and delegates."),
        (name = "workflows", description = "The states and transitions that approvals follow."),
        (name = "approvals", description = "Create, decide and list approval requests."),
        (name = "trail", description = "The audit trail of every action and its actor."),
        (name = "proofs", description = "Export and verify offline proofs of approvals."),
        (name = "messages", description = "Notifications about approvals."),
        (name = "casper", description = "The Casper chain on which approvals are registered."),
        (name = "operate", description = "Health and metrics.")
    ),
    modifiers(&ApprovalSecuritySchemes)
)]
struct ApprovalsApiInfo;

struct ApprovalSecuritySchemes;

impl utoipa::Modify for ApprovalSecuritySchemes {
    fn modify(&self, document: &mut OpenApiDocument) {
        let components = document.components.get_or_insert_default();
        let key = SecurityScheme::ApiKey(ApiKey::Header(ApiKeyValue::new("x-api-key")));
        let token = SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build());
        components.add_security_scheme("api_key", key);
        components.add_security_scheme("token", token);
    }
}

/// Builds the OpenAPI document for all of the listener's routes. This needs no application state.
fn document() -> Result<Value, OpenApiDocumentError> {
    let routes = api_route_groups(None, None)
        .into_iter()
        .chain(operational_route_groups(None, IpNetworkList::default()));
    let fragments =
        routes.map(|(name, routes)| OpenApiFragment::generated(name, json!(routes.into_openapi()))).collect();
    openapi::merge(json!(ApprovalsApiInfo::openapi()), fragments)
        .map(openapi::with_error_responses_as::<ApprovalErrorResponse>)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn operations_have_ids_and_schema_references_resolve() {
        let document = document().unwrap();
        let described = openapi::operations(&document);
        assert!(described.len() >= 80, "{}", described.len());
        assert!(described.iter().all(|operation| !operation.id.is_empty()), "{described:?}");
        let text = serde_json::to_string(&document).unwrap();
        let named = text.split("\"#/components/schemas/").skip(1).filter_map(|rest| rest.split('"').next());
        let schemas = document["components"]["schemas"].as_object().unwrap();
        let missing: BTreeSet<&str> = named.filter(|name| !schemas.contains_key(*name)).collect();
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &document().unwrap());
    }
}
