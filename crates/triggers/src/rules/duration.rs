//! The durations of time windows in conditions.
//!
//! A duration is a whole number with one unit.

/// Seconds that a rate looks back at most.
const WINDOW_SECS_MAX: i64 = 30 * 24 * 60 * 60;

/// What a span of time may be.
pub(super) const SPAN_PROBLEM: &str = "must be a duration such as `10s`, `5m`, `1h` or `7d`, up to 30 days";

/// Seconds of `10s`, `5m`, `1h` or `7d`.
pub(super) fn span(text: &str) -> Option<i64> {
    let unit = match text.bytes().last()? {
        b's' => 1,
        b'm' => 60,
        b'h' => 60 * 60,
        b'd' => 24 * 60 * 60,
        _ => return None,
    };
    let count: i64 = text.get(..text.len() - 1)?.parse().ok()?;
    count.checked_mul(unit).filter(|seconds| (1..=WINDOW_SECS_MAX).contains(seconds))
}
