//! The rest of bulky tenants' writes. A write can't be interrupted, so another tenant that arrives during one waits for its end.
//!
//! After a bulky write, the next one waits for a multiple of its time, but only while a small write of others is expected. Each
//! small write is expected again for four times its own time, so tenants that seldom write take little from a bulky one. This is
//! anticipatory scheduling (Iyer and Druschel, SOSP 2001).

use std::time::Duration;

use tokio::time::Instant;

/// The longest rest: a write that took longer waited for the disk, like all others.
const REST_MAX: Duration = Duration::from_millis(200);

/// The time in which further small writes are expected, in times of a small write. Those that keep the writer a quarter busy
/// are always expected.
const ANTICIPATION_FACTOR: u32 = 4;

/// The longest time in which they are expected; it outlasts a checkpoint that holds all writes up.
const ANTICIPATION_MAX: Duration = Duration::from_millis(50);

/// The times that decide when bulky tenants may write.
#[derive(Debug)]
pub(super) struct Rest {
    /// Percent of the writer's time that bulky tenants have while small writes are expected; 1 to 100.
    share_percent: u32,
    /// The end of the rest after the last bulky writes.
    due: Option<Instant>,
    /// The end of the time in which small writes are expected.
    expected_until: Option<Instant>,
}

impl Rest {
    pub(super) fn new(share_percent: u32) -> Self {
        Self { share_percent: share_percent.clamp(1, 100), due: None, expected_until: None }
    }

    /// Notes a bulky write that ends now.
    pub(super) fn note_bulky(&mut self, taken: Duration) {
        let (now, rest) = (Instant::now(), taken * (100 - self.share_percent) / self.share_percent);
        self.due = Some((self.end().unwrap_or(now) + rest).min(now + REST_MAX));
    }

    /// Notes a small write of other tenants that ends now.
    pub(super) fn note_small(&mut self, taken: Duration) {
        let now = Instant::now();
        let from = self.expected_until.map_or(now, |until| until.max(now));
        self.expected_until = Some((from + taken * ANTICIPATION_FACTOR).min(now + ANTICIPATION_MAX));
    }

    /// The end of the rest, unless other tenants write again; none if it is over.
    pub(super) fn end(&self) -> Option<Instant> {
        Some(self.due?.min(self.expected_until?)).filter(|end| *end > Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn left(rest: &Rest) -> Option<Duration> {
        rest.end().map(|end| end - Instant::now())
    }

    /// The milliseconds of one second in which a bulky tenant writes, beside a small write of a millisecond every so many.
    async fn bulky_millis(share_percent: u32, period: u32) -> u32 {
        let (mut rest, mut bulky) = (Rest::new(share_percent), 0);
        for at in 0..1_000 {
            let may_write = rest.end().is_none();
            advance(MILLISECOND).await;
            if at % period == 0 {
                rest.note_small(MILLISECOND);
            } else if may_write {
                rest.note_bulky(MILLISECOND);
                bulky += 1;
            }
        }
        bulky
    }

    #[tokio::test(start_paused = true)]
    async fn bulky_writes_rest_while_others_go_on_writing() {
        let mut rest = Rest::new(25);
        rest.note_bulky(2 * MILLISECOND);
        assert_eq!(left(&rest), None, "nobody else has written");
        rest.note_small(3 * MILLISECOND);
        assert_eq!(left(&rest), Some(6 * MILLISECOND));
        rest.note_bulky(3 * MILLISECOND);
        assert_eq!(left(&rest), Some(12 * MILLISECOND), "the next write of the others may not come");
        advance(8 * MILLISECOND).await;
        rest.note_small(3 * MILLISECOND);
        assert_eq!(left(&rest), Some(7 * MILLISECOND), "the rests of both writes add up");
        advance(7 * MILLISECOND).await;
        assert_eq!(left(&rest), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_neighbour_holds_a_bulky_tenant_to_its_share() {
        assert!((45..=55).contains(&bulky_millis(5, 2).await));
        assert!(bulky_millis(5, 50).await >= 890, "twenty writes a second");
        assert_eq!(bulky_millis(100, 2).await, 500, "all that is left");
    }

    #[tokio::test(start_paused = true)]
    async fn no_rest_is_longer_than_the_limit() {
        let (mut rest, began) = (Rest::new(5), Instant::now());
        rest.note_bulky(Duration::from_secs(60));
        rest.note_small(Duration::from_secs(60));
        assert_eq!(left(&rest), Some(ANTICIPATION_MAX));
        while rest.end().is_some() {
            advance(MILLISECOND).await;
            rest.note_small(MILLISECOND);
        }
        assert_eq!(began.elapsed(), REST_MAX);
    }
}
