//! Timers: the agent is called again after a while.
//!
//! They outlive a restart of the node; one that was due meanwhile comes late, and once.

use crate::buffer::Text;
use crate::failure::{Error, Outcome};
use crate::host;

const DAY_MS: i64 = 86_400_000;

/// Calls [`Agent::timer`](crate::Agent::timer) with the returned id after this time.
pub fn set(delay_ms: i64) -> Result<i64, Error> {
    host::set_timer(delay_ms)
}

/// Removes a timer that has not come yet.
pub fn cancel(id: i64) -> Outcome {
    host::cancel_timer(id)
}

/// A time in microseconds since 1970 as messages have it: `2026-03-01T12:00:00.000Z`.
pub(crate) fn rfc3339(time_us: i64) -> Text {
    let time_ms = time_us.div_euclid(1_000);
    let (year, month, day) = date(time_ms.div_euclid(DAY_MS));
    let ms = time_ms.rem_euclid(DAY_MS);
    let (hour, minute, second) = (ms / 3_600_000, ms / 60_000 % 60, ms / 1_000 % 60);
    Text::from(format_args!(
        "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:03}Z",
        year,
        month,
        day,
        hour,
        minute,
        second,
        ms % 1_000
    ))
}

/// Year, month and day of a day since 1970. Years begin in March here, so that a leap day is the last of its year.
fn date(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let era = days.div_euclid(146_097);
    let of_era = days.rem_euclid(146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let is_next_year = month >= 10;
    let month = if is_next_year { month - 9 } else { month + 3 };
    (year + era * 400 + i64::from(is_next_year), month, day)
}
