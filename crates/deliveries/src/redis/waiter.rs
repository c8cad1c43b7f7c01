//! Hears on a connection of its own that there are new jobs.
//!
//! A message that is published while the connection is lost is not heard: a waiter waits for a limited time, and is woken
//! when the connection is back.

use std::time::Duration;

use bowline_runtime::{Backoff, liveness};
use futures_util::StreamExt;
use redis::Client;
use redis::aio::PubSubSink;
use tokio::sync::watch;

/// The channel that tells of new jobs.
pub(super) const CHANNEL: &str = "action_jobs_wake";

/// Between two tries to listen, at least and at most.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// Waits for new jobs; one a worker.
#[derive(Debug)]
pub struct QueueWaiter(pub(super) watch::Receiver<u64>);

impl QueueWaiter {
    /// Returns when there are new jobs, at once if there have been some since it last returned, or after `at_most`.
    pub async fn wait(&mut self, at_most: Duration) {
        if let Ok(Err(_)) = tokio::time::timeout(at_most, self.0.changed()).await {
            // The listener has ended.
            tokio::time::sleep(at_most).await;
        }
    }

    /// A number that changes each time that there are new jobs.
    pub(crate) fn heard(&self) -> u64 {
        *self.0.borrow()
    }
}

pub(super) async fn listen(client: Client, heard: watch::Sender<u64>, timeout: Duration) {
    let mut backoff = BACKOFF;
    let wake = || heard.send_modify(|count| *count = count.wrapping_add(1));
    loop {
        let subscribed = tokio::time::timeout(timeout, async {
            let mut pubsub = client.get_async_pubsub().await?;
            pubsub.subscribe(CHANNEL).await?;
            Ok::<_, redis::RedisError>(pubsub)
        });
        if let Ok(Ok(pubsub)) = subscribed.await {
            backoff.reset();
            wake();
            let (commands, mut messages) = pubsub.split();
            let receive = async {
                while messages.next().await.is_some() {
                    wake();
                }
            };
            tokio::select! {
                () = receive => {}
                () = until_unresponsive(commands, timeout) => {}
            }
            tracing::debug!(component = "queue", "Redis tells of no new jobs until the connection is back");
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// A subscriber only reads, so without pings it cannot tell a vanished server from an idle one.
async fn until_unresponsive(mut commands: PubSubSink, timeout: Duration) {
    loop {
        tokio::time::sleep(liveness::IDLE_TIME).await;
        match tokio::time::timeout(timeout, commands.ping::<redis::Value>()).await {
            Ok(Ok(_)) => {}
            // An ACL may forbid the command, but then the server has responded.
            Ok(Err(error)) if error.code().is_some() => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
