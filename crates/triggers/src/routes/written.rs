//! The request body extractor for the trigger routes. Its errors name the offending field.
//!
//! It validates only the structure. The `rules` module decides whether a trigger is valid.

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use bowline_http::{ApiError, JsonBody, snake_case};
use bowline_types::{Code, TenantId};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::FieldProblem;

/// Response-only fields. A client may send them back and they are ignored, because the path identifies the
/// trigger.
const RESPONSE_ONLY_FIELDS: [&str; 12] = [
    "needs_adoption",
    "id",
    "is_stateful",
    "created_at",
    "updated_at",
    "revision",
    "parked_deliveries",
    "waiting_deliveries",
    "warnings",
    "health",
    "outage",
    "signing_secret",
];

/// A JSON body whose errors name the offending field. Response-only fields are dropped. The memory for its
/// values is charged to the tenant until the request has been handled.
#[derive(Debug)]
pub(super) struct TriggerRequestBody<T> {
    value: T,
    /// The organization that the body names.
    organization: Option<Value>,
}

impl<T> TriggerRequestBody<T> {
    /// Returns the value for a request that acts for `organization`, as determined by the path, the header or
    /// the credential.
    ///
    /// # Errors
    /// `INVALID_TRIGGER` if the body names a different organization.
    pub(super) fn for_organization(self, organization: TenantId) -> Result<T, ApiError> {
        let Some(named) = self.organization.filter(|named| !named.is_null()) else { return Ok(self.value) };
        if named.as_str().and_then(|id| id.parse::<TenantId>().ok()) == Some(organization) {
            return Ok(self.value);
        }
        let problem = format!(
            "the request is for {organization}; use the X-Organization-ID header to select another organization"
        );
        let found = FieldProblem::new("organization_id", problem);
        Err(ApiError::new(Code::InvalidTrigger, found.to_string()).with_details(json!([found])))
    }
}

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for TriggerRequestBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request<Body>, state: &S) -> Result<Self, ApiError> {
        let JsonBody(body) = JsonBody::<Value>::or_empty(request, state).await?;
        parse_body(body)
    }
}

fn parse_body<T: DeserializeOwned>(mut body: Value) -> Result<TriggerRequestBody<T>, ApiError> {
    let reject = |place: String| {
        let found = FieldProblem::new(place, "is not an object");
        ApiError::new(Code::InvalidTrigger, found.to_string()).with_details(json!([found]))
    };
    // Require an object, because serde would treat an array as the struct's fields in order.
    let Value::Object(fields) = &mut body else { return Err(reject("body".to_owned())) };
    normalize_key_case(fields);
    if let Some(place) = find_misplaced_array(fields) {
        return Err(reject(place));
    }
    let organization = fields.remove("organization_id");
    fields.retain(|name, _| !RESPONSE_ONLY_FIELDS.contains(&name.as_str()));
    let value = serde_path_to_error::deserialize(body).map_err(|error| to_api_error(&error))?;
    Ok(TriggerRequestBody { value, organization })
}

/// Converts keys such as `chainId` to `chain_id`, including in a trigger's parts. User-defined keys, such as
/// those in an event's payload, are left unchanged.
fn normalize_key_case(fields: &mut Map<String, Value>) {
    for (name, mut value) in std::mem::take(fields) {
        let name = snake_case(&name);
        match (name.as_str(), &mut value) {
            ("conditions" | "actions", Value::Array(parts)) => {
                parts.iter_mut().filter_map(Value::as_object_mut).for_each(normalize_key_case);
            }
            ("breaker" | "stream" | "trigger", Value::Object(inner)) => normalize_key_case(inner),
            _ => {}
        }
        fields.insert(name, value);
    }
}

/// Returns the path of an array that appears where an object is expected.
fn find_misplaced_array(fields: &Map<String, Value>) -> Option<String> {
    fields.iter().find_map(|(name, value)| match (name.as_str(), value) {
        ("conditions" | "actions", Value::Array(parts)) => {
            parts.iter().position(Value::is_array).map(|index| format!("{name}[{index}]"))
        }
        ("breaker" | "stream" | "trigger", Value::Array(_)) => Some(name.clone()),
        ("trigger", Value::Object(trigger)) => {
            find_misplaced_array(trigger).map(|place| format!("{name}.{place}"))
        }
        _ => None,
    })
}

fn to_api_error(error: &serde_path_to_error::Error<serde_json::Error>) -> ApiError {
    let problem = bowline_types::describe_mismatch(&error.inner().to_string());
    let path = error.path().to_string();
    let place = if path == "." { String::new() } else { path };
    // For a missing or unknown field, the path names the parent and only the message names the field.
    let named = ["missing field `", "unknown field `"].iter().find_map(|start| {
        let name = problem.strip_prefix(start)?.split('`').next()?;
        (!place.ends_with(name)).then(|| name.to_owned())
    });
    let field = match (place.is_empty(), named) {
        (true, Some(name)) => name,
        (true, None) => "body".to_owned(),
        (false, Some(name)) => format!("{place}.{name}"),
        (false, None) => place,
    };
    let found = FieldProblem::new(field, problem);
    ApiError::new(Code::InvalidTrigger, found.to_string()).with_details(json!([found]))
}

#[cfg(test)]
mod tests {
    use crate::TriggerInput;

    use super::*;

    fn problem(text: &str) -> Value {
        let value: Value = serde_json::from_str(text).unwrap();
        parse_body::<TriggerInput>(value).unwrap_err().body("r")["error"]["details"][0]["field"].clone()
    }

    #[test]
    fn camel_case_field_names_are_accepted() {
        let body = r#"{"name":"n","chainId":5,"actions":[{"actionType":"rest","config":{"aB":1}}]}"#;
        let input: TriggerInput = parse_body(serde_json::from_str(body).unwrap()).unwrap().value;
        assert_eq!((input.chain_id, input.actions[0].action_type.as_str()), (Some(5), "rest"));
        assert!(input.actions[0].config.contains_key("aB"));
    }

    #[test]
    fn body_naming_another_organization_is_rejected() {
        let ours = TenantId::random();
        let theirs = TenantId::random();
        let written = |body: Value| parse_body::<TriggerInput>(body).unwrap().for_organization(ours);
        for name in ["organization_id", "organizationId"] {
            assert!(written(json!({ "name": "n", name: ours })).is_ok());
            assert!(written(json!({ "name": "n", name: theirs })).is_err());
        }
        assert!(written(json!({ "name": "n", "organization_id": null })).is_ok());
    }

    #[test]
    fn invalid_body_error_names_the_field() {
        assert_eq!(problem(r#"{"enabled":true}"#), "name");
        assert_eq!(problem(r#"{"name":"n","nmae":1}"#), "nmae");
        assert_eq!(problem(r#"{"name":"n","chain_id":"x"}"#), "chain_id");
        assert_eq!(
            problem(r#"{"name":"n","conditions":[{"field":"tag1"}]}"#),
            "conditions[0].condition_type"
        );
        assert_eq!(
            problem(r#"{"name":"n","actions":[{"action_type":"rest","confg":{}}]}"#),
            "actions[0].confg"
        );
        assert_eq!(problem("[1]"), "body");
        assert_eq!(problem(r#"{"name":"n","actions":[{"action_type":"rest"},[null,"rest"]]}"#), "actions[1]");
        assert_eq!(problem(r#"{"name":"n","breaker":[3]}"#), "breaker");
    }
}
