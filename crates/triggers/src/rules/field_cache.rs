//! The fields of one event, each read once for all conditions and triggers that ask for it.
//!
//! A field may have a megabyte, and an organization has thousands of triggers. So a field's number, the set of its items and its
//! hash are kept while the event is matched. No answer depends on the cache.

use std::cell::{OnceCell, RefCell};
use std::collections::HashMap;

use serde_json::Value;

use super::facts::Facts;
use super::given::Field;

/// An event, and the results of reading its fields.
#[derive(Debug)]
pub(crate) struct FieldCache<'f> {
    pub(crate) facts: &'f Facts,
    /// The name under which averages and windows keep the event.
    pub(super) contribution: OnceCell<String>,
    fields: RefCell<HashMap<String, Field<'f>>>,
    subjects: RefCell<HashMap<String, String>>,
}

impl<'f> FieldCache<'f> {
    pub(crate) fn new(facts: &'f Facts) -> Self {
        Self {
            facts,
            contribution: OnceCell::new(),
            fields: RefCell::default(),
            subjects: RefCell::default(),
        }
    }

    /// The result of `read` for a field; none if the field is absent or null.
    pub(super) fn read<T>(&self, name: &str, read: impl FnOnce(&Field<'f>) -> T) -> Option<T> {
        let facts: &'f Facts = self.facts;
        let value = facts.get(name)?;
        let mut fields = self.fields.borrow_mut();
        let field: &Field<'f> = fields.entry(name.to_owned()).or_insert_with(|| Field::from(value));
        Some(read(field))
    }

    /// A field as the subject of watches, made by the first call's `make`; none if the field is absent or null.
    pub(super) fn subject(&self, name: &str, make: impl FnOnce(&Value) -> String) -> Option<String> {
        let value = self.facts.get(name)?;
        let mut subjects = self.subjects.borrow_mut();
        Some(subjects.entry(name.to_owned()).or_insert_with(|| make(value)).clone())
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{TenantId, Timestamp};
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_is_read_once_for_all_conditions() {
        let event = json!({"registry": "line", "items": vec![0; 17]});
        let facts = Facts::given(event, TenantId::random(), Timestamp::from_micros(0)).unwrap();
        let cache = FieldCache::new(&facts);
        let has_set = |name: &str| cache.read(name, |field| field.item_set().is_some());
        assert_eq!(["items", "items", "absent"].map(has_set), [Some(false), Some(true), None]);
        for made in ["first", "second"] {
            assert_eq!(cache.subject("items", |_| made.to_owned()).as_deref(), Some("first"));
        }
    }
}
