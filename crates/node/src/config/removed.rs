//! Errors for settings that no longer exist. Each says what to do instead; none is translated.

use serde_json::Value;

use super::load::ConfigError;

/// The dotted path of each setting, and the remedy.
const REMOVED: [(&str, &str); 5] = [
    ("agents.letters_max", "rename it to `dead_letters_max`"),
    ("line.attestation_version", "remove it; new receipts have attestation version 3"),
    ("line.bulky_share_percent", "rename it to `large_request_share_percent`"),
    ("line.limits.bytes_under_way_max", "rename it to `bytes_in_flight_max`"),
    ("triggers.delivery.barred_hours_max", "rename it to `breaker_wait_hours_max`"),
];

/// Reports each such setting of a file's tree, and takes it out so that it is not also reported as unknown.
pub(super) fn report(tree: &mut Value, faults: &mut Vec<ConfigError>) {
    for (path, remedy) in REMOVED {
        let (section, name) = path.rsplit_once('.').unwrap_or(("", path));
        let table = section.split('.').try_fold(&mut *tree, |value, key| value.get_mut(key));
        if table.and_then(Value::as_object_mut).and_then(|table| table.remove(name)).is_some() {
            let problem = format!("this setting no longer exists: {remedy}");
            faults.push(ConfigError::Value { path: path.to_owned(), from: String::new(), problem });
        }
    }
}
