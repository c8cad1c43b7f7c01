//! Inserts environment variables into a file's strings, and keeps their values out of the output.
//!
//! Expansion follows parsing, so a value cannot change the file's structure. Every value counts as a secret.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

type Lookup = dyn Fn(&str) -> Option<String>;

#[derive(Default)]
pub(super) struct Variables {
    /// Empty for a variable that is not set.
    values: BTreeMap<String, String>,
    /// The file's strings before expansion.
    literals: BTreeSet<String>,
}

impl Variables {
    /// Replaces `${NAME}` with the variable, and `$${NAME}` with the text `${NAME}`.
    pub(super) fn expand(content: &mut Value, lookup: &Lookup) -> Result<Self, String> {
        let mut variables = Self::default();
        variables.visit(content, lookup);
        let missing = variables.values.iter().filter(|(_, value)| value.is_empty());
        let missing: Vec<_> = missing.map(|(name, _)| name.as_str()).collect();
        if !missing.is_empty() {
            return Err(format!("environment variables are unset or empty: {}", missing.join(", ")));
        }
        Ok(variables)
    }

    pub(super) fn is_literal(&self, text: &str) -> bool {
        self.literals.contains(text)
    }

    /// Replaces each variable's value with its name, also where an error message has escaped it.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut values: Vec<_> = self.values.iter().collect();
        // One value may contain another.
        values.sort_by_key(|(_, value)| Reverse(value.len()));
        values.into_iter().fold(text.to_owned(), |text, (name, value)| {
            let (reference, quoted) = (format!("${{{name}}}"), format!("{value:?}"));
            let parts = text.split(&quoted[1..quoted.len() - 1]).map(|part| part.replace(value, &reference));
            parts.collect::<Vec<_>>().join(&reference)
        })
    }

    fn visit(&mut self, value: &mut Value, lookup: &Lookup) {
        match value {
            Value::String(text) => {
                let expanded = self.expanded(text, lookup);
                self.literals.insert(std::mem::replace(text, expanded));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| self.visit(item, lookup)),
            Value::Object(members) => members.values_mut().for_each(|member| self.visit(member, lookup)),
            _ => {}
        }
    }

    fn expanded(&mut self, mut rest: &str, lookup: &Lookup) -> String {
        let mut text = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            text.push_str(before);
            let end = after.find(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
            let (name, tail) = after.split_at(end.unwrap_or(after.len()));
            rest = after;
            match tail.strip_prefix('}').filter(|_| !name.is_empty()) {
                // Not a variable, as in the template `${{ amount }}`.
                None => text.push_str("${"),
                Some(_) if before.ends_with('$') => text.push('{'),
                Some(tail) => {
                    let value = self
                        .values
                        .entry(name.to_owned())
                        .or_insert_with(|| lookup(name).unwrap_or_default());
                    text.push_str(value);
                    rest = tail;
                }
            }
        }
        text + rest
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn variables_are_expanded_once_and_redacted() {
        let secret = "a\"${B}";
        let mut content = json!({ "list": ["${A}/$${A}/${{ amount }}/${", 1] });
        let variables = Variables::expand(&mut content, &move |_| Some(secret.to_owned())).unwrap();
        assert_eq!(content, json!({ "list": ["a\"${B}/${A}/${{ amount }}/${", 1] }));
        assert_eq!(variables.redact(&format!("{secret} {secret:?}")), "${A} \"${A}\"");
        let failure = Variables::expand(&mut json!("${A}${B}"), &|_| None).err().unwrap();
        assert!(failure.ends_with("A, B"), "{failure:?}");
    }
}
