//! Decides whether an action's templates fail on a field that the event lacks.
//!
//! They do unless the action says `missing_fields: empty`. A stored or imported action that has no such setting
//! renders the field as empty, and continues to until its templates change. The default is therefore stored with
//! every other action, as a null that responses omit.

use bowline_deliveries::MISSING_FIELDS;
use bowline_deliveries::tables::ActionRecord;
use bowline_types::parse_foreign;
use serde_json::{Map, Value};

use crate::tables::TriggerRecord;

pub(super) fn store_default(before: Option<&TriggerRecord>, record: &mut TriggerRecord) {
    for action in &mut record.actions {
        let Some(mut config) = settings(action) else { continue };
        if config.contains_key(MISSING_FIELDS) || templates(&config).next().is_none() {
            continue;
        }
        let stored =
            before.iter().flat_map(|before| &before.actions).find(|old| old.action_id == action.action_id);
        let keeps_meaning = stored
            .and_then(settings)
            .is_some_and(|old| !old.contains_key(MISSING_FIELDS) && templates(&old).eq(templates(&config)));
        if !keeps_meaning {
            config.insert(MISSING_FIELDS.to_owned(), Value::Null);
            action.config = Value::Object(config).to_string();
        }
    }
}

fn settings(action: &ActionRecord) -> Option<Map<String, Value>> {
    parse_foreign(action.config.as_bytes()).ok()
}

fn templates(config: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    config.iter().filter(|(_, value)| value.to_string().contains("{{"))
}
