//! Plans inbound sources.
//!
//! The API has no dry run for a source, so its rules for names, formats and secrets are repeated here.

use bowline_types::StoreId;
use serde::Deserialize;
use serde_json::json;

use super::Plan;
use super::api::Api;
use super::difference::select;
use super::file::{Kind, Resource};
use crate::terminal::exit::Failure;

const FORMATS: [&str; 4] = ["cloudevents", "standard_webhooks", "github", "stripe"];
const NAME_BYTES_MAX: usize = 64;
const KEY_BYTES_MIN: usize = 16;
const SECRET_BYTES_MAX: usize = 512;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    name: String,
    format: String,
    secret: String,
    store_id: Option<StoreId>,
}

pub(super) async fn plan(api: &Api, resource: &Resource) -> Result<Plan, Failure> {
    let Definition { name, format, secret, store_id } = resource.parse()?;
    if name.len() > NAME_BYTES_MAX
        || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
    {
        return Err(Failure::usage(format!(
            "name: must have 1 to {NAME_BYTES_MAX} letters, digits, `_` or `-`"
        )));
    }
    if !FORMATS.contains(&format.as_str()) {
        return Err(Failure::usage(format!("format: must be one of {}", FORMATS.join(", "))));
    }
    let key_bytes = match format.as_str() {
        "standard_webhooks" => decoded_bytes(secret.trim_start_matches("whsec_").trim_end_matches('='))
            .ok_or_else(|| Failure::usage("secret: must be `whsec_` followed by base64"))?,
        _ => secret.len(),
    };
    if key_bytes < KEY_BYTES_MIN || secret.len() > SECRET_BYTES_MAX || secret.trim() != secret {
        return Err(Failure::usage(format!(
            "secret: must have {KEY_BYTES_MIN} to {SECRET_BYTES_MAX} bytes and no surrounding whitespace"
        )));
    }
    let body = json!({ "format": format, "secret": secret, "store_id": store_id });
    let compared: &[&str] = if store_id.is_some() { &["format", "store_id"] } else { &["format"] };
    let (stored, desired) = (api.find(Kind::InboundSource, &name).await?, select(&body, compared));
    Ok(Plan { has_secrets: true, ..Plan::new(stored, body, &desired, |stored| select(stored, compared)) })
}

/// The decoded length of canonical, unpadded base64.
fn decoded_bytes(text: &str) -> Option<usize> {
    const ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let last = text.chars().try_fold(0, |_, letter| ALPHABET.find(letter))?;
    let spare_bits = text.len() * 6 % 8;
    (spare_bits < 6 && last.is_multiple_of(1 << spare_bits)).then_some(text.len() * 6 / 8)
}
