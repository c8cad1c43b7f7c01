//! Decides when a client's durable message is queued instead of sent, and replays the queue after a partition.
//!
//! An entry leaves the queue only after the cluster has committed it, and its message id makes a repeated replay harmless. While
//! the queue has entries, new messages go behind them, which keeps each sender's order.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bowline_cluster::{NodeClusterStatus, ReplayReport};
use bowline_runtime::compute;
use bowline_ves::Hash;

use super::queue::NoQuorumMessageQueue;
use super::{ClusterMember, QueuedWrite};
use crate::model::{FailureReason, SendError};
use crate::router::SendOutcome;

/// How long a message waits for a replay in progress. Without the wait, steady traffic would keep the queue from emptying.
const REPLAY_WAIT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl ClusterMember {
    /// Sends a durable message, or queues it if this node has no majority or the queue is not empty. Returns `None` if
    /// the message was queued.
    pub(crate) async fn send_or_queue(&self, write: QueuedWrite) -> Result<Option<SendOutcome>, SendError> {
        let router = self.host().router();
        let began = Instant::now();
        while self.0.queue.len() > 0 && self.0.replaying.try_lock().is_err() && began.elapsed() < REPLAY_WAIT
        {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if self.0.queue.len() > 0 || self.cluster().standing() == NodeClusterStatus::Minority {
            self.host().agents().check_accepting_messages()?;
            router.validate(&write.origin(), &write.draft)?;
            return self.enqueue(write).await.map(|()| None);
        }
        match router.send(write.origin(), write.draft.clone()).await {
            // The partition began while the message was in flight.
            Err(unknown)
                if unknown.reason == FailureReason::Timeout
                    && self.cluster().standing() == NodeClusterStatus::Minority =>
            {
                self.enqueue(write).await.map(|()| None).map_err(|_| unknown)
            }
            sent => sent.map(Some),
        }
    }

    /// Replays the queue. Runs to completion even if the caller stops waiting, so that two replays never overlap.
    pub(super) async fn replay(&self) -> Result<ReplayReport, String> {
        let member = self.clone();
        bowline_runtime::spawn(async move { member.replay_pages().await })
            .await
            .map_err(|error| error.to_string())?
    }

    async fn replay_pages(&self) -> Result<ReplayReport, String> {
        let _replaying = self.0.replaying.lock().await;
        let mut report = ReplayReport::default();
        loop {
            let page = self.with_queue(NoQuorumMessageQueue::page).await?;
            if page.is_empty() {
                return Ok(report);
            }
            let mut keys = HashMap::new();
            let mut messages = Vec::new();
            for entry in &page {
                let is_authorized = match keys.get(&entry.write.key_hash) {
                    Some(is_usable) => *is_usable,
                    None => self.is_credential_valid(entry.write.key_hash).await?,
                };
                keys.insert(entry.write.key_hash, is_authorized);
                messages.push((entry.write.origin(), entry.write.draft.clone(), is_authorized));
            }
            let sent = self
                .host()
                .store()
                .await_with_quorum(self.host().router().send_queued(messages, &mut report))
                .await;
            sent.flatten().map_err(|fault| fault.to_string())?;
            self.with_queue(move |queue| queue.remove(&page)).await?;
        }
    }

    async fn enqueue(&self, write: QueuedWrite) -> Result<(), SendError> {
        let unavailable = |problem: String| SendError::new(FailureReason::Unavailable, problem);
        self.host().store().check_capacity().map_err(|fault| unavailable(fault.to_string()))?;
        self.with_queue(move |queue| Ok(queue.push(&write))).await.map_err(unavailable)?
    }

    async fn is_credential_valid(&self, key_hash: Option<Hash>) -> Result<bool, String> {
        let Some(key_hash) = key_hash else { return Ok(true) };
        let key = self.host().line().store.api_key(key_hash).await.map_err(|error| error.to_string())?;
        Ok(key.is_some_and(|key| key.usable_at(self.host().clock().now())))
    }

    async fn with_queue<T: Send + 'static>(
        &self,
        work: impl FnOnce(&NoQuorumMessageQueue) -> Result<T, redb::Error> + Send + 'static,
    ) -> Result<T, String> {
        let member = self.clone();
        let result = compute(move || work(&member.0.queue)).await.map_err(|error| error.to_string())?;
        result.map_err(|error| format!("write queue: {error}"))
    }
}
