//! A limit for events in a second, such as log lines of one kind or expensive searches.
//!
//! A refused event is not made up for later. This file refuses to know the kind of event.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The limit, and the count of the present second.
#[derive(Debug)]
pub(super) struct RateWindow {
    per_sec_max: u32,
    /// The beginning of the present second, and the events since then.
    second: Mutex<Option<(Instant, u32)>>,
}

impl RateWindow {
    /// A limit of this many events.
    pub(super) fn new(per_sec_max: u32) -> Self {
        Self { per_sec_max, second: Mutex::default() }
    }

    /// Whether another event may happen now; if so, it counts.
    pub(super) fn admits(&self) -> bool {
        self.admits_at(Instant::now())
    }

    fn admits_at(&self, now: Instant) -> bool {
        let mut second = self.second.lock().unwrap_or_else(PoisonError::into_inner);
        let is_over =
            |(began, _): &(Instant, u32)| now.saturating_duration_since(*began) >= Duration::from_secs(1);
        let (began, times) = second.filter(|second| !is_over(second)).unwrap_or((now, 0));
        let is_admitted = times < self.per_sec_max;
        *second = Some((began, times + u32::from(is_admitted)));
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_second_has_its_own_times() {
        let (window, begin) = (RateWindow::new(2), Instant::now());
        let admitted = [0, 10, 999, 1_000, 1_001, 1_999, 5_000]
            .map(|millis| window.admits_at(begin + Duration::from_millis(millis)));
        assert_eq!(admitted, [true, true, false, true, true, false, true]);
    }
}
