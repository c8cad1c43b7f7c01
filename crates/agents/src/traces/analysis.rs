//! Counts the messages that match a pattern, by agent, performative, reason and minute.
//!
//! The pattern is matched against the receiver's name, the performative, the reason and text of a failure,
//! and the beginning of the content. Every failure also matches `error` and `failed`. The breakdowns have a
//! limited number of rows, but the total includes all matches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::hop::MessageHop;
use super::pattern::{MessageSearchPattern, PatternError};
use crate::model::MessageParty;

/// The maximum number of agents listed. Those with the most messages are kept.
const AGENTS_MAX: usize = 100;

/// The maximum number of minutes listed. The most recent ones are kept.
const MINUTES_MAX: usize = 1_440;

const MINUTE_MICROS: i64 = 60_000_000;

/// The number of messages that match a pattern.
#[derive(Debug, Default, PartialEq, Eq, Serialize, ToSchema, Deserialize)]
#[schema(as = AgentMessageAnalysis)]
pub struct MessageMatchCounts {
    /// Total number of matches.
    pub total: u64,
    /// Matches by recipient name, for the top 100 recipients.
    pub by_agent: BTreeMap<String, u64>,
    /// Matches by performative.
    pub by_performative: BTreeMap<String, u64>,
    /// Failed messages by reason.
    pub by_reason: BTreeMap<String, u64>,
    /// Matches per minute, keyed by the start of the minute; the last 1,440 entries.
    pub by_minute: BTreeMap<String, u64>,
    /// The time of the oldest trace, if it is later than the start of the requested period.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub covered_since: Option<Timestamp>,
}

impl MessageMatchCounts {
    /// Adds the counts of another node.
    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.total += other.total;
        self.covered_since = self.covered_since.max(other.covered_since);
        let tables = [
            (&mut self.by_agent, other.by_agent),
            (&mut self.by_performative, other.by_performative),
            (&mut self.by_reason, other.by_reason),
            (&mut self.by_minute, other.by_minute),
        ];
        for (sums, counts) in tables {
            counts.into_iter().for_each(|(name, count)| *sums.entry(name).or_default() += count);
        }
        Self {
            by_agent: top_counts(self.by_agent),
            by_minute: self.by_minute.into_iter().rev().take(MINUTES_MAX).collect(),
            ..self
        }
    }

    /// Counts the hops that match the pattern.
    ///
    /// # Errors
    /// Fails if matching takes too long.
    pub(super) fn count_matches(
        hops: impl IntoIterator<Item = MessageHop>,
        pattern: &MessageSearchPattern,
    ) -> Result<Self, PatternError> {
        let mut search = pattern.search();
        let mut found = Self::default();
        let mut text = String::new();
        let mut minutes: BTreeMap<i64, u64> = BTreeMap::new();
        let mut failed = HashSet::new();
        for hop in hops {
            write_text(&hop, &mut text);
            // The router's notice of a failed call is not another failure.
            let mut is_notice = hop.message.sender == MessageParty::Router
                && hop.message.cause.is_some_and(|cause| failed.contains(&cause));
            if hop.outcome.failure().is_some() {
                failed.insert(hop.message.id);
                is_notice = false;
            }
            let failure = if is_notice { None } else { hop.failure() };
            if failure.is_some() {
                text.insert_str(0, "error failed\n");
            }
            if !search.is_match(&text)? {
                continue;
            }
            found.total += 1;
            if let Some(name) = &hop.receiver_name {
                count(&mut found.by_agent, name.as_str());
            }
            count(&mut found.by_performative, hop.message.performative.as_str());
            if let Some((reason, _)) = failure {
                count(&mut found.by_reason, reason.as_str());
            }
            *minutes.entry(hop.at.micros().div_euclid(MINUTE_MICROS)).or_default() += 1;
        }
        found.by_agent = top_counts(found.by_agent);
        let last = minutes.into_iter().rev().take(MINUTES_MAX);
        let named =
            |(minute, count): (i64, u64)| (Timestamp::from_micros(minute * MINUTE_MICROS).to_string(), count);
        found.by_minute = last.map(named).collect();
        Ok(found)
    }
}

/// Writes the text that the pattern is matched against, with one field per line.
fn write_text(hop: &MessageHop, text: &mut String) {
    text.clear();
    let (reason, problem) =
        hop.outcome.failure().map_or(("", ""), |(reason, problem)| (reason.as_str(), problem));
    for part in
        [hop.agent_name(), hop.message.performative.as_str(), reason, problem, hop.message.content.as_str()]
    {
        text.push_str(part);
        text.push('\n');
    }
}

fn count(counts: &mut BTreeMap<String, u64>, name: &str) {
    match counts.get_mut(name) {
        Some(count) => *count += 1,
        None => {
            counts.insert(name.to_owned(), 1);
        }
    }
}

fn top_counts(counts: BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts.truncate(AGENTS_MAX);
    counts.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::traces::tests::{HopFields, hop};

    #[test]
    fn pattern_matches_failure_text_and_content() {
        let hops = [
            HopFields { failed: Some("Timeout of the disk"), at_secs: 59, ..HopFields::default() },
            HopFields { content: r#"{"error":1}"#, at_secs: 61, ..HopFields::default() },
            HopFields { content: r#"{"fine":1}"#, at_secs: 62, ..HopFields::default() },
        ];
        let hops = hops.map(|given| hop(7, given));
        let found = MessageMatchCounts::count_matches(
            hops.clone(),
            &MessageSearchPattern::parse("timeout|error").unwrap(),
        )
        .unwrap();
        let one = |name: &str| BTreeMap::from([(name.to_owned(), 1)]);
        let two = |name: &str| BTreeMap::from([(name.to_owned(), 2)]);
        let mut by_minute = one("1970-01-01T00:00:00+00:00");
        by_minute.extend(one("1970-01-01T00:01:00+00:00"));
        let expected = MessageMatchCounts {
            total: 2,
            by_agent: two("agent-7"),
            by_performative: two("request"),
            by_reason: one("handler_failed"),
            by_minute,
            covered_since: None,
        };
        assert_eq!(found, expected);
        assert_eq!(
            MessageMatchCounts::count_matches(hops, &MessageSearchPattern::parse("handler_failed").unwrap())
                .unwrap()
                .total,
            1
        );
    }
}
