//! Shortens text for a message. `{text:.N}` in a format string does the same without the ellipsis.

/// Returns the first `chars_max` characters, followed by `…` if there are more.
pub fn abbreviate(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}
