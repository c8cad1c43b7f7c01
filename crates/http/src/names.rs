//! Validation of JSON field and query parameter names against the names that a type declares.
//!
//! One API family uses `tenantId` and the other `tenant_id`, so both spellings of a known name are accepted.
//! An unknown name is rejected with the closest match as a suggestion, because silently ignoring a misspelt
//! filter would select everything.

use std::borrow::Cow;
use std::fmt;

use axum::extract::Query;
use axum::http::Uri;
use bowline_types::Code;
use serde::de::{DeserializeOwned, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::json;
use serde_json::value::RawValue;

use crate::error::ApiError;

/// The minimum similarity for a suggestion, from 0 (no letters in common) to 1 (identical).
const SUGGESTION_SIMILARITY_MIN: f64 = 0.7;

/// The maximum number of characters of an unknown name that an error echoes.
const SHOWN_CHARS_MAX: usize = 64;

/// The names of a type's fields.
pub(crate) type FieldNames = &'static [&'static str];

/// Returns the field names that a struct accepts, or `None` for other types, which accept any name.
pub(crate) fn field_names_of<T: DeserializeOwned>() -> Option<FieldNames> {
    T::deserialize(FieldNameProbe).err().and_then(|FieldProbeResult(names)| names)
}

/// Rewrites the query to use the type's own spelling of each parameter. Returns `None` if no rewrite is
/// needed. Parameters in `common` are dropped unless the type declares them.
///
/// # Errors
/// `INVALID_FIELD_VALUE` for an unknown parameter.
pub(crate) fn normalize_query(
    uri: &Uri,
    names: FieldNames,
    common: FieldNames,
) -> Result<Option<Uri>, ApiError> {
    let refused = |problem: String| ApiError::new(Code::InvalidFieldValue, problem);
    let Query(given) =
        Query::<Vec<(String, String)>>::try_from_uri(uri).map_err(|error| refused(error.body_text()))?;
    let known = given
        .iter()
        .map(|(name, _)| match find_known_name(name, names, &[]) {
            None if !common.contains(&name.as_str()) => Err(unknown_parameter(name, names)),
            known => Ok(known),
        })
        .collect::<Result<Vec<_>, _>>()?;
    if given.iter().zip(&known).all(|((given, _), known)| Some(given.as_str()) == *known) {
        return Ok(None);
    }
    let pieces = uri.query().unwrap_or_default().split('&').filter(|piece| !piece.is_empty());
    let renamed = pieces.zip(known).filter_map(|(piece, name)| Some((piece, name?))).map(|(piece, name)| {
        match piece.split_once('=') {
            Some((_, value)) => format!("{name}={value}"),
            None => name.to_owned(),
        }
    });
    let query = renamed.collect::<Vec<_>>().join("&");
    Uri::try_from(format!("/?{query}")).map(Some).map_err(|error| refused(error.to_string()))
}

/// Builds the error for a parameter that the operation does not accept.
pub(crate) fn unknown_parameter(name: &str, names: FieldNames) -> ApiError {
    let truncated = format!("{name:.SHOWN_CHARS_MAX$}");
    let advice = suggestion(name, names);
    let message = format!("unknown parameter `{truncated}`{advice}");
    ApiError::new(Code::InvalidFieldValue, message).with_details(json!({ "field": truncated }))
}

/// Rewrites the object to use the type's own spelling of each field. The given additional fields are also
/// accepted and are passed through.
///
/// # Errors
/// `INVALID_REQUEST_BODY` if the body is not an object or has an unknown field.
pub(crate) fn normalize_object<'a>(
    body: &'a [u8],
    names: FieldNames,
    extra_fields: &[&'static str],
) -> Result<Cow<'a, [u8]>, ApiError> {
    let RawJsonFields(members) = serde_json::from_slice(body)
        .map_err(|error| ApiError::new(Code::InvalidRequestBody, format!("the body: {error}")))?;
    let mut is_renamed = false;
    let mut object = Vec::with_capacity(members.len());
    for (given, value) in members {
        let known = find_known_name(&given, names, extra_fields).ok_or_else(|| {
            let truncated = format!("{given:.SHOWN_CHARS_MAX$}");
            let advice = suggestion(&given, names);
            let message = format!("the body: unknown field `{truncated}`{advice}");
            ApiError::new(Code::InvalidRequestBody, message).with_details(json!({ "field": truncated }))
        })?;
        is_renamed |= known != given;
        object.push((known, value));
    }
    if !is_renamed {
        return Ok(Cow::Borrowed(body));
    }
    let members: Vec<String> =
        object.into_iter().map(|(name, value)| format!("\"{name}\":{}", value.get())).collect();
    Ok(Cow::Owned(format!("{{{}}}", members.join(",")).into_bytes()))
}

/// Finds the known name that matches `given` in either spelling.
fn find_known_name(given: &str, names: FieldNames, extra_fields: &[&'static str]) -> Option<&'static str> {
    let all = || names.iter().chain(extra_fields).copied();
    all().find(|name| *name == given).or_else(|| {
        let given = snake_case(given);
        all().find(|name| snake_case(name) == given)
    })
}

/// Converts `tenantId` to `tenant_id`. A name already in snake case is unchanged.
pub fn snake_case(name: &str) -> String {
    let mut snake = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// Suggests the closest name, or lists all names if none is close.
fn suggestion(given: &str, names: FieldNames) -> String {
    let given = snake_case(&format!("{given:.SHOWN_CHARS_MAX$}"));
    let scored = names.iter().map(|name| (strsim::jaro_winkler(&given, &snake_case(name)), name));
    match scored.max_by(|a, b| a.0.total_cmp(&b.0)) {
        None => "; this operation accepts none".to_owned(),
        Some((score, near)) if score >= SUGGESTION_SIMILARITY_MIN => format!(": did you mean `{near}`?"),
        Some(_) => format!("; expected one of `{}`", names.join("`, `")),
    }
}

/// The fields of a JSON object, with their values unparsed.
struct RawJsonFields<'a>(Vec<(String, &'a RawValue)>);

impl<'de: 'a, 'a> Deserialize<'de> for RawJsonFields<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct RawFieldsVisitor;
        impl<'de> Visitor<'de> for RawFieldsVisitor {
            type Value = RawJsonFields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Self::Value, A::Error> {
                let mut members = Vec::new();
                while let Some(member) = object.next_entry::<String, &'de RawValue>()? {
                    members.push(member);
                }
                Ok(RawJsonFields(members))
            }
        }
        deserializer.deserialize_map(RawFieldsVisitor)
    }
}

/// A deserializer that captures a type's field names and never produces a value.
struct FieldNameProbe;

/// The result of a [`FieldNameProbe`], returned as an error to abort deserialization.
#[derive(Debug)]
struct FieldProbeResult(Option<FieldNames>);

impl fmt::Display for FieldProbeResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("only the names of the fields were asked for")
    }
}

impl std::error::Error for FieldProbeResult {}

impl serde::de::Error for FieldProbeResult {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self(None)
    }
}

impl<'de> Deserializer<'de> for FieldNameProbe {
    type Error = FieldProbeResult;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, FieldProbeResult> {
        Err(FieldProbeResult(None))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: FieldNames,
        _: V,
    ) -> Result<V::Value, FieldProbeResult> {
        Err(FieldProbeResult(Some(fields)))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct SampleParams {
        tenant_id: Option<String>,
        limit: Option<u32>,
    }

    fn read(body: &str) -> Result<SampleParams, String> {
        let names = field_names_of::<SampleParams>().unwrap();
        let object = normalize_object(body.as_bytes(), names, &["proof"]);
        let object = object.map_err(|error| error.body("r")["error"]["message"].to_string())?;
        Ok(serde_json::from_slice(&object).unwrap())
    }

    #[test]
    fn camel_and_snake_case_fields_are_accepted_and_unknown_fields_rejected() {
        assert_eq!(field_names_of::<SampleParams>(), Some(&["tenantId", "limit"][..]));
        assert_eq!(field_names_of::<Vec<String>>(), None);
        for body in [r#"{"tenantId":"a","limit":3}"#, r#"{"tenant_id":"a","limit":3,"proof":[]}"#] {
            let wanted = read(body).unwrap();
            assert_eq!((wanted.tenant_id.as_deref(), wanted.limit), (Some("a"), Some(3)));
        }
        assert!(read(r#"{"tenantid":"a"}"#).unwrap_err().contains("did you mean `tenantId`?"));
        assert!(read(r#"{"qqq":"a"}"#).unwrap_err().contains("expected one of `tenantId`, `limit`"));
        assert!(read(r#"["a",3]"#).unwrap_err().contains("expected an object"));
    }

    #[test]
    fn renamed_parameter_keeps_its_value() {
        let names = field_names_of::<SampleParams>().unwrap();
        let query = |text: &str| normalize_query(&Uri::try_from(text).unwrap(), names, &[]);
        assert!(query("/x").unwrap().is_none() && query("/x?tenantId=a%26b&limit=1").unwrap().is_none());
        let renamed = query("/x?&tenant_id=a%26b&limit=1").unwrap().unwrap();
        assert_eq!(renamed.query(), Some("tenantId=a%26b&limit=1"));
        let refused = query("/x?limits=1").unwrap_err().body("r")["error"]["message"].to_string();
        assert!(refused.contains("`limits`") && refused.contains("`limit`"), "{refused}");
    }
}
