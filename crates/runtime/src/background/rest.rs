//! The rest of bulky tenants' writes. A write can't be interrupted, so another tenant that arrives during one waits for its end.
//!
//! After a bulky write, the next one waits for twice its time. The rest ends early when no other tenant has written for ten
//! milliseconds. This is anticipatory scheduling (Iyer and Druschel, SOSP 2001).

use std::time::Duration;

use tokio::time::Instant;

/// The rest after a bulky write, in times of that write: beside busy neighbours, bulky tenants have a third of the writer.
const REST_FACTOR: u32 = 2;

/// The longest rest: a write that took longer waited for the disk, like all others.
const REST_MAX: Duration = Duration::from_millis(100);

/// Time after another tenant's write in which its next one is expected.
const ANTICIPATION: Duration = Duration::from_millis(10);

/// The times that decide when bulky tenants may write.
#[derive(Debug)]
pub(super) struct Rest {
    /// The end of the rest after the last bulky writes.
    due: Option<Instant>,
    /// The end of the last write of other tenants.
    quiet: Option<Instant>,
}

impl Rest {
    pub(super) const fn new() -> Self {
        Self { due: None, quiet: None }
    }

    /// Notes a bulky write that ends now.
    pub(super) fn note_bulky(&mut self, taken: Duration) {
        let now = Instant::now();
        self.due = Some((self.end().unwrap_or(now) + taken * REST_FACTOR).min(now + REST_MAX));
    }

    /// Notes a write of other tenants that ends now.
    pub(super) fn note_quiet(&mut self) {
        self.quiet = Some(Instant::now());
    }

    /// The end of the rest, unless other tenants write again; none if it is over.
    pub(super) fn end(&self) -> Option<Instant> {
        Some(self.due?.min(self.quiet? + ANTICIPATION)).filter(|end| *end > Instant::now())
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

    #[tokio::test(start_paused = true)]
    async fn bulky_writes_rest_while_others_go_on_writing() {
        let mut rest = Rest::new();
        rest.note_bulky(3 * MILLISECOND);
        assert_eq!(left(&rest), None, "nobody else has written");
        rest.note_quiet();
        assert_eq!(left(&rest), Some(6 * MILLISECOND));
        rest.note_bulky(4 * MILLISECOND);
        assert_eq!(left(&rest), Some(ANTICIPATION), "the next write of the others may not come");
        advance(8 * MILLISECOND).await;
        rest.note_quiet();
        assert_eq!(left(&rest), Some(6 * MILLISECOND), "the rests of both writes add up");
        advance(6 * MILLISECOND).await;
        assert_eq!(left(&rest), None);
    }

    #[tokio::test(start_paused = true)]
    async fn no_rest_is_longer_than_the_limit() {
        let (mut rest, began) = (Rest::new(), Instant::now());
        rest.note_bulky(Duration::from_secs(60));
        rest.note_quiet();
        while rest.end().is_some() {
            advance(MILLISECOND).await;
            rest.note_quiet();
        }
        assert_eq!(began.elapsed(), REST_MAX);
    }
}
