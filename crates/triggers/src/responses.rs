//! The response bodies of the trigger, endpoint, delivery and queue routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};

use bowline_types::{LiteralValue, Timestamp};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

pub use crate::routes::breaker::TriggerBreaker;
pub use crate::routes::deliveries::{
    Delivery, DeliveryAttemptView, DeliveryPage, PurgedJobs, RedeliveredJobs,
};
pub use crate::routes::delivery_request::DeliveryRequest;
pub use crate::routes::endpoint::{EndpointResponse, ReceiverLinkResponse};
pub use crate::routes::endpoint_deliveries::{AttemptPage, EndpointAttempt, ReplayedMessages};
pub use crate::routes::endpoints::{EndpointBreaker, EndpointBreakers, ResetBreakersResponse};
pub use crate::routes::queue::{OrganizationQueue, QueueBreaker, QueueStats, RedisQueueState};
pub use crate::routes::trials::{ActionTestResult, DryRunResult};
pub use crate::routes::triggers::TriggerResponse;
pub use crate::{
    Backtest, ConditionExplanation, ConditionState, EndpointOutage, EndpointView, Explanation, TriggerView,
};

/// Limits on interned keywords, which are never freed.
const KEYWORDS_MAX: usize = 256;
const KEYWORD_BYTES_MAX: usize = 64;

/// Interns a keyword for a public `&'static str` field.
///
/// Such a field spells its type `std::primitive::str`, because serde would borrow a plain `str` from the input.
pub(crate) fn keyword<'de, D: Deserializer<'de>>(deserializer: D) -> Result<&'static str, D::Error> {
    static KEYWORDS: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let text = String::deserialize(deserializer)?;
    let mut keywords = KEYWORDS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = keywords.get(text.as_str()).copied() {
        return Ok(known);
    }
    if keywords.len() >= KEYWORDS_MAX || text.len() > KEYWORD_BYTES_MAX {
        return Err(D::Error::custom("the keyword is too long, or there are too many distinct keywords"));
    }
    let interned: &'static str = text.leak();
    keywords.insert(interned);
    Ok(interned)
}

/// Deserializes part of an event's payload literally, even if it contains the member name that `serde_json`
/// reserves for `RawValue`.
pub(crate) fn literal<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    LiteralValue::deserialize(deserializer).map(|LiteralValue(value)| value)
}

/// Reads the string members of an object. A later release may add members of other types.
pub(crate) fn strings<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeMap<String, String>, D::Error> {
    let members = BTreeMap::<String, LiteralValue>::deserialize(deserializer)?;
    Ok(members.into_iter().filter_map(|(name, value)| Some((name, value.0.as_str()?.to_owned()))).collect())
}

/// Reads the time of a sample event, whose year exceeds 9999 if its `timestamp` was given in milliseconds.
pub(crate) fn any_year<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
    String::deserialize(deserializer)?.parse().map(Timestamp::from_chrono).map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::ExplainedComparison;

    #[test]
    fn explained_comparison_round_trips_and_rejects_overlong_operator() {
        let actual = json!({ "$serde_json::private::RawValue": "1" });
        let mut sent = json!({ "field": "a", "operator": "<", "actual": actual, "expected": 1 });
        assert_eq!(json!(serde_json::from_str::<ExplainedComparison>(&sent.to_string()).unwrap()), sent);
        sent["operator"] = json!("<".repeat(super::KEYWORD_BYTES_MAX + 1));
        assert!(serde_json::from_str::<ExplainedComparison>(&sent.to_string()).is_err());
    }

    #[test]
    fn the_time_of_a_sample_event_may_have_any_year() {
        for secs in [1_750_000_000, 1_750_000_000_000] {
            let at = bowline_types::Timestamp::from_micros(secs * 1_000_000);
            let sent =
                json!({ "event_type": "a", "registry": "line", "happened_at": at, "retraction": false });
            assert_eq!(serde_json::from_value::<crate::EventSummary>(sent).unwrap().happened_at, at);
        }
    }
}
