//! Addresses of endpoints. An address may hold a key, so no message quotes one, and endpoints' messages are
//! shortened.

use bowline_types::Secret;

/// Most endpoints of one chain.
const ENDPOINTS_MAX: usize = 8;

/// Words of an endpoint's message that are kept.
const TEXT_WORDS_MAX: usize = 60;
/// Characters of an endpoint's message that are kept.
const TEXT_CHARS_MAX: usize = 300;

/// Parses an address.
///
/// # Errors
/// The fault of the address, without its secrets.
pub fn parse_address(text: &str) -> Result<reqwest::Url, String> {
    let url = reqwest::Url::parse(text.trim()).map_err(|error| error.to_string())?;
    match url.scheme() {
        "http" | "https" if url.has_host() => Ok(url),
        scheme => Err(format!("`{scheme}` is neither http nor https")),
    }
}

/// Parses a comma-separated list of addresses.
///
/// # Errors
/// The first faulty address's fault; no address is quoted.
pub fn endpoint_addresses(list: &Secret) -> Result<Vec<Secret>, String> {
    let addresses: Vec<Secret> = list
        .reveal()
        .split(',')
        .map(str::trim)
        .filter(|address| !address.is_empty())
        .map(Secret::new)
        .collect();
    if addresses.is_empty() || addresses.len() > ENDPOINTS_MAX {
        return Err(format!("expected 1 to {ENDPOINTS_MAX} addresses, found {}", addresses.len()));
    }
    for (index, address) in addresses.iter().enumerate() {
        parse_address(address.reveal()).map_err(|problem| format!("address {}: {problem}", index + 1))?;
    }
    Ok(addresses)
}

pub(crate) fn is_loopback(url: &reqwest::Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let address = host.trim_start_matches('[').trim_end_matches(']').parse::<std::net::IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// An endpoint's message, shortened for people. A word with a long path may be an address with a key, so it is left
/// out.
pub fn shortened(text: &str) -> String {
    let is_path = |word: &str| word.contains('/') && word.len() > 8;
    let words =
        text.split_whitespace().take(TEXT_WORDS_MAX).map(|word| if is_path(word) { "…" } else { word });
    words.collect::<Vec<_>>().join(" ").chars().take(TEXT_CHARS_MAX).collect()
}
