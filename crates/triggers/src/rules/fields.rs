//! The fields that indexers write and their types, which determine what a condition on each may test.
//!
//! For registries whose fields are all known, an unknown field is rejected, so a misspelled rule cannot
//! silently never match.

use super::{CASPER, CHAIN, LINE};

/// The type of a field's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum EventFieldKind {
    /// A number, written either as a JSON number or as a string of digits.
    Number,
    /// Text that is compared verbatim.
    Text,
    /// Text in lower-case hex.
    Hex,
    /// Text in lower case: a hash without `0x`, or the name of an account.
    Name,
    /// A list of lower-case names. A condition tests for one of them.
    Names,
    /// A list of strings. A condition tests for one of them verbatim.
    List,
    /// Any value. The type of the condition's own value determines how it is compared.
    Any,
}

const FIELDS: &[(&str, EventFieldKind)] = &[
    ("chain_id", EventFieldKind::Number),
    ("block_number", EventFieldKind::Number),
    ("block_hash", EventFieldKind::Hex),
    ("timestamp", EventFieldKind::Number),
    ("transaction_hash", EventFieldKind::Hex),
    ("log_index", EventFieldKind::Number),
    ("address", EventFieldKind::Hex),
    ("registry", EventFieldKind::Text),
    ("event_type", EventFieldKind::Text),
    ("agent_id", EventFieldKind::Number),
    ("owner", EventFieldKind::Hex),
    ("token_uri", EventFieldKind::Text),
    ("updated_by", EventFieldKind::Hex),
    ("metadata_key", EventFieldKind::Text),
    ("metadata_value", EventFieldKind::Hex),
    ("client_address", EventFieldKind::Hex),
    ("feedback_index", EventFieldKind::Number),
    ("value", EventFieldKind::Number),
    ("value_raw", EventFieldKind::Number),
    ("value_decimals", EventFieldKind::Number),
    ("score", EventFieldKind::Number),
    ("tag1", EventFieldKind::Text),
    ("tag2", EventFieldKind::Text),
    ("endpoint", EventFieldKind::Text),
    ("file_uri", EventFieldKind::Text),
    ("file_hash", EventFieldKind::Hex),
    ("responder", EventFieldKind::Hex),
    ("response_uri", EventFieldKind::Text),
    ("response_hash", EventFieldKind::Hex),
    ("validator_address", EventFieldKind::Hex),
    ("request_uri", EventFieldKind::Text),
    ("request_hash", EventFieldKind::Hex),
    ("response", EventFieldKind::Number),
    ("tag", EventFieldKind::Text),
    ("from", EventFieldKind::Hex),
    ("to", EventFieldKind::Hex),
    ("approved", EventFieldKind::Any),
    ("operator", EventFieldKind::Hex),
    ("topics", EventFieldKind::Any),
    ("data", EventFieldKind::Hex),
];

/// The fields of a Casper network's events.
const CASPER_FIELDS: &[(&str, EventFieldKind)] = &[
    ("network", EventFieldKind::Text),
    ("registry", EventFieldKind::Text),
    ("event_type", EventFieldKind::Text),
    ("api_version", EventFieldKind::Text),
    ("raw", EventFieldKind::Text),
    ("block_hash", EventFieldKind::Name),
    ("block_height", EventFieldKind::Number),
    ("era_id", EventFieldKind::Number),
    ("state_root_hash", EventFieldKind::Name),
    ("timestamp", EventFieldKind::Text),
    ("transaction_hash", EventFieldKind::Name),
    ("account", EventFieldKind::Name),
    ("entry_point", EventFieldKind::Text),
    ("public_key", EventFieldKind::Name),
    ("error_message", EventFieldKind::Text),
    ("cost", EventFieldKind::Number),
    ("amount", EventFieldKind::Number),
    ("recipients", EventFieldKind::Names),
    ("topics", EventFieldKind::List),
    ("contracts", EventFieldKind::Names),
    ("messages", EventFieldKind::List),
];

/// The standard fields of contract chain events. Fields that a contract emits keep the names that the
/// contract gave them.
const CHAIN_FIELDS: &[(&str, EventFieldKind)] = &[
    ("chain_id", EventFieldKind::Text),
    ("registry", EventFieldKind::Text),
    ("event_type", EventFieldKind::Text),
    ("timestamp", EventFieldKind::Number),
    ("height", EventFieldKind::Number),
    ("contract", EventFieldKind::Text),
    ("sender", EventFieldKind::Name),
    ("sequencer", EventFieldKind::Name),
    ("transaction", EventFieldKind::Name),
    ("transaction_index", EventFieldKind::Number),
    ("event_index", EventFieldKind::Number),
    ("data", EventFieldKind::Name),
];

/// The maximum length of a field name.
const NAME_CHARS_MAX: usize = 64;

/// Returns the type of a field in the events of `registry`.
///
/// # Errors
/// There is no such field. The message suggests a similar name if there is one.
pub(crate) fn field_kind(name: &str, registry: Option<&str>) -> Result<EventFieldKind, String> {
    let find = |fields: &[(&str, EventFieldKind)]| {
        fields.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind)
    };
    let known = find(FIELDS);
    match registry {
        Some(CASPER) => find(CASPER_FIELDS).ok_or_else(|| unknown_field_message(name, CASPER_FIELDS)),
        Some(CHAIN) => {
            find(CHAIN_FIELDS).map_or_else(|| validate_custom_name(name).map(|()| EventFieldKind::Any), Ok)
        }
        Some(LINE) => validate_custom_name(name).map(|()| EventFieldKind::Any),
        None | Some("identity" | "reputation" | "validation") => {
            known.ok_or_else(|| unknown_field_message(name, FIELDS))
        }
        // Other contracts may have any fields that their own events define.
        Some(_) => known.map_or_else(|| validate_custom_name(name).map(|()| EventFieldKind::Any), Ok),
    }
}

fn validate_custom_name(name: &str) -> Result<(), String> {
    let fits = !name.is_empty() && name.chars().count() <= NAME_CHARS_MAX && !name.contains('\0');
    if fits { Ok(()) } else { Err(format!("a field name must have 1 to {NAME_CHARS_MAX} characters")) }
}

fn unknown_field_message(name: &str, fields: &[(&str, EventFieldKind)]) -> String {
    let name = format!("{name:.NAME_CHARS_MAX$}");
    let near = fields.iter().map(|(known, _)| (strsim::levenshtein(&name, known), *known)).min();
    match near {
        Some((distance, known)) if distance <= 2 => {
            format!("no event has that field: did you mean `{known}`?")
        }
        _ => "no event has that field".to_owned(),
    }
}

/// Estimates a field's selectivity. A higher value means that fewer events share any given value.
pub(super) fn selectivity(name: &str) -> u8 {
    match name {
        "transaction_hash" | "transaction" | "block_hash" | "file_hash" | "request_hash"
        | "response_hash" => 9,
        "agent_id" | "entity_id" => 8,
        "owner" | "client_address" | "responder" | "validator_address" | "updated_by" | "from" | "to"
        | "operator" | "account" | "public_key" | "sender" => 7,
        "event_type" | "registry" | "chain_id" | "address" | "approved" | "entity_type" => 1,
        super::signer::SIGNER_FIELD => 1,
        "metadata_key" => 3,
        _ => 5,
    }
}

#[cfg(test)]
mod tests {
    use super::super::field_name::known_id;
    use super::*;

    #[test]
    fn every_typed_field_has_an_interned_name() {
        for (name, _) in FIELDS.iter().chain(CASPER_FIELDS).chain(CHAIN_FIELDS) {
            assert!(known_id(name).is_some(), "{name}");
        }
    }
}
