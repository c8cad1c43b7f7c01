//! Reads a template from YAML.
//!
//! The limits bound the memory that aliases can expand to. Only `true` and `false` are booleans, so that a condition on the
//! country `NO` compares text.

use bowline_workflow::Definition;

const BYTES_MAX: usize = 1 << 20;
const NODES_MAX: usize = 50_000;

/// Parses a template of up to 1 MiB.
///
/// # Errors
/// A description of the problem, with its line and column.
pub fn parse_yaml(text: &str) -> Result<Definition, String> {
    if text.len() > BYTES_MAX {
        return Err(format!("a template is limited to {BYTES_MAX} bytes"));
    }
    let options = serde_saphyr::options! {
        strict_booleans: true,
        leading_zero_numbers_as_strings: true,
        with_snippet: false,
        budget: serde_saphyr::budget! { max_nodes: NODES_MAX, max_total_scalar_bytes: BYTES_MAX },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| error.to_string())
}
