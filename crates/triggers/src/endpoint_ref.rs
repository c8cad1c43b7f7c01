//! Actions of the type `endpoint`: they hand an event to one of the organization's endpoints, which sends it.
//!
//! What such an action has is the endpoint's id, and whether it also hands over retractions. How the event is sent, and what
//! becomes of it, is the endpoint's alone.

use bowline_deliveries::FieldProblem;
use bowline_deliveries::tables::ActionRecord;
use bowline_types::parse_foreign;
use serde_json::{Map, Value};
use uuid::Uuid;

/// The type of these actions.
pub(crate) const ENDPOINT: &str = "endpoint";

/// The type of the action by which an endpoint sends.
pub(crate) const WEBHOOK: &str = "rest";

/// The endpoint's id.
const SETTING: &str = "endpoint_id";

/// Whether the receiver hears of events that a chain takes back: a setting of these actions and of webhooks.
const RETRACTIONS: &str = "retractions";

/// The endpoint that an action hands events to; none of any other action.
pub(crate) fn endpoint_of(action: &ActionRecord) -> Option<Uuid> {
    if action.action_type != ENDPOINT {
        return None;
    }
    let config: Map<String, Value> = parse_foreign(action.config.as_bytes()).ok()?;
    named(&config)
}

/// Problems of such an action's settings.
pub(crate) fn problems(config: &Map<String, Value>) -> Vec<FieldProblem> {
    let mut problems: Vec<FieldProblem> = config
        .keys()
        .filter(|key| ![SETTING, RETRACTIONS].contains(&key.as_str()))
        .map(|key| {
            let problem = format!("unknown setting; expected {SETTING} or {RETRACTIONS}");
            FieldProblem::new(format!("config.{key}"), problem)
        })
        .collect();
    if named(config).is_none() {
        problems.push(FieldProblem::new(format!("config.{SETTING}"), "must be the id of an endpoint"));
    }
    if config.get(RETRACTIONS).is_some_and(|value| !value.is_boolean()) {
        problems.push(FieldProblem::new(format!("config.{RETRACTIONS}"), "must be true or false"));
    }
    problems
}

/// Whether an action's receiver asks for retractions.
pub(crate) fn wants_retractions(action: &ActionRecord) -> bool {
    // Most settings don't name it, and are not read for that.
    let config = || parse_foreign::<Map<String, Value>>(action.config.as_bytes()).ok();
    let is_named =
        [ENDPOINT, WEBHOOK].contains(&action.action_type.as_str()) && action.config.contains(RETRACTIONS);
    is_named && config().is_some_and(|config| config.get(RETRACTIONS) == Some(&Value::Bool(true)))
}

fn named(config: &Map<String, Value>) -> Option<Uuid> {
    config.get(SETTING).and_then(Value::as_str).and_then(|id| Uuid::try_parse(id).ok())
}
