//! Removes the members of a response that a type rejects with `deny_unknown_fields`.
//!
//! Only the type's one deserializer is used, because each further one would be compiled for every response type. Its error
//! names a member, but the same name may be valid elsewhere in the document. Each candidate is therefore renamed in turn: it
//! is the rejected member if the same error then reports the new name.

use bowline_types::json_value;
use serde::de::Error as _;
use serde_json::{Map, Value};

use super::without_position;

/// Deserializes a text into some type, and returns the error.
pub(super) type TypeCheck = fn(&str) -> Option<serde_json::Error>;

/// Returns the text without the members that `check` rejects as unknown, or `None` if it has none.
pub(super) fn remove(text: &str, check: TypeCheck) -> Option<String> {
    let mut document = json_value(text).ok()?;
    let mut members = Vec::new();
    list_members(&document, "", &mut members);
    let mut problem = describe_problem(&document, check);
    let mut removed_count = 0;
    // Errors come in the order of the document, except below flattened structs, so one pass usually finds them all.
    loop {
        let removed_before = removed_count;
        for member in &members {
            let Some(current) = &problem else { break };
            if remove_if_rejected(&mut document, member, current, check).is_some() {
                removed_count += 1;
                problem = describe_problem(&document, check);
            }
        }
        if removed_count == removed_before {
            return (removed_count > 0).then(|| document.to_string());
        }
    }
}

struct MemberLocation {
    /// The JSON Pointer of the member's object.
    object: String,
    name: String,
}

fn list_members(value: &Value, pointer: &str, found: &mut Vec<MemberLocation>) {
    match value {
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                list_members(item, &format!("{pointer}/{index}"), found);
            }
        }
        Value::Object(members) => {
            for (name, member) in members {
                found.push(MemberLocation { object: pointer.to_owned(), name: name.clone() });
                let step = name.replace('~', "~0").replace('/', "~1");
                list_members(member, &format!("{pointer}/{step}"), found);
            }
        }
        _ => {}
    }
}

fn remove_if_rejected(
    document: &mut Value,
    MemberLocation { object, name }: &MemberLocation,
    problem: &str,
    check: TypeCheck,
) -> Option<Value> {
    let expected_names = problem.strip_prefix(&unknown_member_prefix(name))?;
    let marked = format!("{name}\0");
    rename(document.pointer_mut(object)?.as_object_mut()?, name, &marked);
    let is_rejected =
        describe_problem(document, check) == Some(unknown_member_prefix(&marked) + expected_names);
    let members = document.pointer_mut(object)?.as_object_mut()?;
    if is_rejected {
        return members.shift_remove(&marked);
    }
    rename(members, &marked, name);
    None
}

fn describe_problem(document: &Value, check: TypeCheck) -> Option<String> {
    check(&document.to_string()).as_ref().map(without_position)
}

/// Returns serde's own words for an unknown member, up to the quote that closes its name.
fn unknown_member_prefix(name: &str) -> String {
    serde_json::Error::unknown_field(name, &[]).to_string().trim_end_matches(|last| last != '`').to_owned()
}

/// Renames a member in place. Its position must be kept, because only the first unknown member is reported.
fn rename(members: &mut Map<String, Value>, from: &str, to: &str) {
    let renamed = |(key, value): (String, Value)| (if key == from { to.to_owned() } else { key }, value);
    *members = std::mem::take(members).into_iter().map(renamed).collect();
}
