//! Escapes values for their destination: a URL, or the markup of Telegram, Slack or Discord.
//!
//! Only values are escaped. The template's own text, including its markup, is left as its author wrote it.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Prepared requests are signed with these characters encoded, so the set never changes.
const NOT_UNRESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Percent-encodes everything except the unreserved characters of RFC 3986.
pub fn percent(value: &str, out: &mut String) {
    out.extend(utf8_percent_encode(value, NOT_UNRESERVED));
}

/// Escapes for the inside of a JSON string.
pub fn json(value: &str, out: &mut String) {
    let quoted = serde_json::Value::from(value).to_string();
    out.push_str(&quoted[1..quoted.len() - 1]);
}

/// The characters that Telegram's MarkdownV2 always requires to be escaped with a backslash.
pub const MARKDOWN_SPECIAL_CHARS: &str = "_*[]()~`>#+-=|{}.!\\";

/// Escapes for MarkdownV2.
pub fn markdown(value: &str, out: &mut String) {
    for letter in value.chars() {
        if MARKDOWN_SPECIAL_CHARS.contains(letter) {
            out.push('\\');
        }
        out.push(letter);
    }
}

/// Escapes for Telegram's HTML, and for XML.
pub fn html(value: &str, out: &mut String) {
    // Prepared requests are signed with this spelling of the apostrophe.
    out.push_str(&html_escape::encode_double_quoted_attribute(value).replace('\'', "&#39;"));
}

/// Escapes for Slack messages, where only these three characters are special in every context.
pub fn slack(value: &str, out: &mut String) {
    html_escape::encode_text_to_string(value, out);
}

/// Percent-encodes the selected characters.
pub fn percent_only(value: &str, is_selected: impl Fn(char) -> bool, out: &mut String) {
    for character in value.chars() {
        match is_selected(character) {
            true => percent(character.encode_utf8(&mut [0; 4]), out),
            false => out.push(character),
        }
    }
}

/// Copies the value without escaping it.
pub fn plain(value: &str, out: &mut String) {
    out.push_str(value);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(escape: fn(&str, &mut String), value: &str) -> String {
        let mut out = String::new();
        escape(value, &mut out);
        out
    }

    #[test]
    fn each_format_escapes_its_special_characters() {
        assert_eq!(escaped(percent, "a/b?c=d&é .."), "a%2Fb%3Fc%3Dd%26%C3%A9%20..");
        assert_eq!(escaped(markdown, "a.b-c_d!\\"), "a\\.b\\-c\\_d\\!\\\\");
        assert_eq!(escaped(html, "<b>&\"'/"), "&lt;b&gt;&amp;&quot;&#39;/");
        assert_eq!(escaped(slack, "<!channel> & \""), "&lt;!channel&gt; &amp; \"");
    }
}
