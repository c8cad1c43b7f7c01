//! Parses the `Retry-After` header. An unparsable one is ignored, and a valid one is capped at
//! [`RETRY_AFTER_MAX`].

use std::time::{Duration, SystemTime};

use bowline_types::Timestamp;

/// The longest delay that a receiver may request.
pub const RETRY_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Parses `Retry-After`, which is either seconds or a date (RFC 9110, section 10.2.3). If a proxy has joined
/// several values with commas, the longest delay is used. Fractional seconds are accepted.
pub fn parse_retry_after(value: &str, now: Timestamp) -> Option<Duration> {
    let parts: Vec<&str> = value.split(',').collect();
    // Most dates have a comma of their own, so each pair of neighbours is also tried.
    let pairs = parts.windows(2).filter_map(|pair| delay_until_date(&pair.join(","), now));
    let waits = parts.iter().filter_map(|part| parse_seconds(part).or_else(|| delay_until_date(part, now)));
    waits.chain(pairs).max().map(|wait| wait.min(RETRY_AFTER_MAX))
}

fn parse_seconds(value: &str) -> Option<Duration> {
    let value = value.trim();
    let is_number = value.starts_with(|first: char| first.is_ascii_digit());
    if !is_number {
        return None;
    }
    let seconds = value.parse::<f64>().ok()?;
    Duration::try_from_secs_f64(seconds.min(RETRY_AFTER_MAX.as_secs_f64())).ok()
}

fn delay_until_date(date: &str, now: Timestamp) -> Option<Duration> {
    let date = httpdate::parse_http_date(date.trim()).ok()?;
    Some(date.duration_since(SystemTime::from(now.to_chrono())).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_parsed_and_capped_at_one_hour() {
        let now: Timestamp = "1994-11-06T08:49:00Z".parse().unwrap();
        let after = |value: &str| parse_retry_after(value, now).map(|after| after.as_secs());
        assert_eq!(after("120"), Some(120));
        assert_eq!(after("999999"), Some(3_600));
        assert_eq!(after("Sun, 06 Nov 1994 08:49:37 GMT"), Some(37));
        assert_eq!(after("Sat, 06 Nov 1993 08:49:37 GMT"), Some(0));
        assert_eq!(after("Sunday, 06-Nov-94 08:49:37 GMT"), Some(37));
        assert_eq!(after("Sun Nov  6 08:49:37 1994"), Some(37));
        assert_eq!(after("Sun, 06 Nov 1994 08:49:37 GMT, Sunday, 06-Nov-94 08:49:50 GMT"), Some(50));
        assert_eq!(after("5, Sun Nov  6 08:49:37 1994"), Some(37));
        assert_eq!(parse_retry_after("1.5", now), Some(Duration::from_millis(1_500)));
        assert_eq!((after("30, 120,60"), after("1e300")), (Some(120), Some(3_600)));
        for bad in ["", ",", "soon", "-1", "nan", "inf", "Sun, 06 Nov 1994", "Sun, 06 Non 1994 08:49:37 GMT"]
        {
            assert_eq!(after(bad), None, "{bad}");
        }
    }
}
