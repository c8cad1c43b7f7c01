//! When a failed delivery is tried again: pure arithmetic, and what a receiver asks for by `Retry-After`.
//!
//! A wish that can't be read is none, and none is longer than [`RETRY_AFTER_MAX`].

use std::time::Duration;

use bowline_types::Timestamp;
use chrono::NaiveDateTime;

/// The part of a pause that a random time is added up to: jobs that failed together don't come back together.
const SPREAD: u64 = 5;

/// The longest wait that a receiver may ask for.
pub(crate) const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// The pause after the attempt of that number, from 1: the schedule's, whose last one is repeated, and up to a fifth more; and at
/// least the time that the receiver asked for. `random` is any number.
pub(crate) fn pause(schedule: &[u64], attempt: u32, asked: Option<Duration>, random: u64) -> Duration {
    let index = usize::try_from(attempt.saturating_sub(1)).unwrap_or(usize::MAX);
    let secs = schedule.get(index).or(schedule.last()).copied().unwrap_or_default();
    let drawn = Duration::from_millis(random % (secs.saturating_mul(1_000) / SPREAD + 1));
    let planned = Duration::from_secs(secs) + drawn;
    match asked {
        // Spread as well: a receiver that asked many jobs to wait gets them one by one.
        Some(asked) => planned.max(asked.min(RETRY_AFTER_MAX) + drawn.min(Duration::from_secs(1))),
        None => planned,
    }
}

/// The value of `Retry-After`: seconds, or a date (RFC 9110, section 10.2.3). Of several values, which proxies join by commas,
/// the longest wait counts, and a part of a second is one.
pub(crate) fn retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    // The comma of a date only parts it from its weekday, which is no wait.
    let waits = value.split(',').filter_map(|part| seconds(part).or_else(|| wait_until(part.trim(), now)));
    waits.max().map(|wait| wait.min(RETRY_AFTER_MAX))
}

fn seconds(value: &str) -> Option<Duration> {
    let value = value.trim();
    let is_number = value.starts_with(|first: char| first.is_ascii_digit());
    let seconds = value.parse::<f64>().ok().filter(|_| is_number)?;
    Duration::try_from_secs_f64(seconds.min(RETRY_AFTER_MAX.as_secs_f64())).ok()
}

fn wait_until(date: &str, now: Timestamp) -> Option<Duration> {
    let micros = http_date(date)?.micros().saturating_sub(now.micros());
    Some(Duration::from_micros(u64::try_from(micros).unwrap_or(0)))
}

/// The three forms of dates in HTTP (RFC 9110, section 5.6.7). Two of them come without their weekday and its
/// comma; the third has a blank behind its weekday.
fn http_date(value: &str) -> Option<Timestamp> {
    const FORMS: [&str; 3] = ["%d %b %Y %H:%M:%S GMT", "%d-%b-%y %H:%M:%S GMT", "%b %e %H:%M:%S %Y"];
    let date = value.trim_start_matches(char::is_alphabetic);
    let read = FORMS.iter().find_map(|form| NaiveDateTime::parse_from_str(date.trim_start(), form).ok())?;
    Some(Timestamp::from_chrono(read.and_utc()))
}

/// That much later.
pub(crate) fn later(now: Timestamp, by: Duration) -> Timestamp {
    Timestamp::from_micros(now.micros().saturating_add(i64::try_from(by.as_micros()).unwrap_or(i64::MAX)))
}

/// A random number of the system.
pub(crate) fn random() -> u64 {
    getrandom::u64().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_receiver_is_believed_up_to_an_hour() {
        let now: Timestamp = "1994-11-06T08:49:00Z".parse().unwrap();
        let after = |value: &str| retry_after(value, now).map(|after| after.as_secs());
        assert_eq!(after("120"), Some(120));
        assert_eq!(after("999999"), Some(3_600));
        assert_eq!(after("Sun, 06 Nov 1994 08:49:37 GMT"), Some(37));
        assert_eq!(after("Sun, 06 Nov 1993 08:49:37 GMT"), Some(0));
        assert_eq!(after("Sunday, 06-Nov-94 08:49:37 GMT"), Some(37));
        assert_eq!(after("Sun Nov  6 08:49:37 1994"), Some(37));
        assert_eq!(after("Sun, 06 Nov 1994 08:49:37 GMT, Sunday, 06-Nov-94 08:49:50 GMT"), Some(50));
        assert_eq!(after("5, Sun Nov  6 08:49:37 1994"), Some(37));
        assert_eq!(retry_after("1.5", now), Some(Duration::from_millis(1_500)));
        assert_eq!((after("30, 120,60"), after("1e300")), (Some(120), Some(3_600)));
        for bad in ["", ",", "soon", "-1", "nan", "inf", "Sun, 06 Nov 1994", "Sun, 06 Non 1994 08:49:37 GMT"]
        {
            assert_eq!(after(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn a_pause_is_the_schedules_or_what_the_receiver_asked_for(
            attempt in 1_u32..1_000, random: u64, asked in proptest::option::of(0_u64..100_000),
        ) {
            let schedule = [5, 300, 1_800];
            let planned = Duration::from_secs(schedule[(attempt as usize - 1).min(2)]);
            let pause = pause(&schedule, attempt, asked.map(Duration::from_secs), random);
            let asked = Duration::from_secs(asked.unwrap_or(0)).min(RETRY_AFTER_MAX);
            prop_assert!(pause >= planned.max(asked));
            prop_assert!(pause <= (planned + planned / 5).max(asked + Duration::from_secs(1)));
        }
    }
}
