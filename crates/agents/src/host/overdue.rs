//! Detects agent work that is due but not progressing: mailboxes, timers, writes and events waiting for the event log.
//!
//! Each agent is checked individually, so busy agents do not hide a stuck one. Suspended, stopped and quarantined
//! agents have no due work.

use std::time::{Duration, Instant};

use super::AgentHostHandle;

/// How long due work may stall before it is reported: twice the maximum call duration.
const STALL_TIME_MAX: Duration = Duration::from_secs(60);
const REPORTED_MAX: usize = 20;

impl AgentHostHandle {
    /// Describes overdue work. Reads the disk.
    pub(crate) fn overdue_work(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut check = |what: std::fmt::Arguments<'_>, waited: Option<Duration>| {
            if let Some(waited) =
                waited.filter(|waited| *waited > STALL_TIME_MAX && found.len() < REPORTED_MAX)
            {
                found.push(format!("{what} for {} s", waited.as_secs()));
            }
        };
        let age = |since: Option<Instant>| since.as_ref().map(Instant::elapsed);
        check(
            format_args!("a write to the agents' store has been in flight"),
            age(self.store().writing_since()),
        );
        // A store that cannot be read fails its own check.
        if let Ok(notices) = self.store().notices(1)
            && let Some((_, oldest)) = notices.first()
        {
            let micros =
                u64::try_from(self.clock().now().micros().saturating_sub(oldest.created_at.micros()));
            check(
                format_args!("an event about agents has been waiting for the event log"),
                micros.ok().map(Duration::from_micros),
            );
        }
        for agent in self.agents().list(None) {
            let schedule = agent.schedule();
            check(
                format_args!("{} has handled none of its messages", agent.name()),
                age(schedule.mailbox_due_since()),
            );
            check(format_args!("a timer of {} has been due", agent.name()), age(schedule.timer_due_since()));
        }
        found
    }
}
