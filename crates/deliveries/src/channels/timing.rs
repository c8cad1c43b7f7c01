//! The timing of a webhook by its own settings: the pauses between attempts, and the number of deliveries in a minute.
//! Without them the node's own settings hold.

use std::time::Duration;

use serde_json::Value;

use crate::actions::SettingsReader;
use crate::config::{PAUSE_SECS_MAX, PAUSES_MAX};

/// Deliveries to one address in a minute at most: more need no limit.
const PER_MINUTE_MAX: u64 = 6_000;

/// A minute in microseconds.
const MINUTE: u64 = 60_000_000;

/// When a webhook is sent again, and how often one may be sent.
#[derive(Debug, Default)]
pub(crate) struct DeliveryTiming {
    /// Seconds between attempts at one job.
    pub(crate) schedule: Option<Vec<u64>>,
    /// Time between two deliveries to the address.
    pub(crate) spacing: Option<Duration>,
}

impl DeliveryTiming {
    /// Reads `retry_secs` and `rate_limit_per_minute`.
    pub(crate) fn read(reader: &mut SettingsReader<'_>) -> Self {
        Self { schedule: schedule(reader), spacing: spacing(reader) }
    }

    /// Attempts at one job: one more than there are pauses.
    pub(crate) fn attempts(&self) -> Option<u32> {
        let pauses = self.schedule.as_ref()?.len();
        Some(u32::try_from(pauses).unwrap_or(u32::MAX).saturating_add(1))
    }
}

fn schedule(reader: &mut SettingsReader<'_>) -> Option<Vec<u64>> {
    let value = reader.get("retry_secs")?;
    let items = value.as_array().filter(|items| (1..=PAUSES_MAX).contains(&items.len()));
    let pause = |item: &Value| item.as_u64().filter(|secs| *secs <= PAUSE_SECS_MAX);
    let pauses = items.and_then(|items| items.iter().map(pause).collect::<Option<Vec<_>>>());
    if pauses.is_none() {
        let problem =
            format!("must be a list of 1 to {PAUSES_MAX} delays of at most {PAUSE_SECS_MAX} seconds each");
        reader.refuse("retry_secs", problem);
    }
    pauses
}

fn spacing(reader: &mut SettingsReader<'_>) -> Option<Duration> {
    const KEY: &str = "rate_limit_per_minute";
    reader.get(KEY)?;
    let per_minute = reader.number(KEY, (1, PER_MINUTE_MAX), PER_MINUTE_MAX);
    Some(Duration::from_micros(MINUTE / per_minute.max(1)))
}
