//! Listens for notifications from other processes on the same database that a stream has grown or a cached
//! record has changed.
//!
//! A notification carries a stream and its head, or a kind and its epoch. It is only a hint and may be lost.
//! All waiters are therefore woken after every disconnection, and the epochs are also polled once per second.

use std::time::Duration;

use bowline_types::{StoreId, StreamId, TenantId};
use sqlx::PgPool;
use sqlx::postgres::{PgListener, PgNotification};

use super::guard::DatabaseAvailabilityGuard;
use crate::changes::postgres as changes;
use crate::{ChangeEpochs, StreamHeadNotifier};

/// The notification channel that announces stream growth.
pub(crate) const CHANNEL: &str = "bowline_tail";

/// The delay in milliseconds before trying to listen again.
const RETRY_MS: u64 = 500;

/// The interval at which the epochs are polled, in case a notification was lost.
const EPOCH_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A read of the epochs that takes longer than this triggers a probe of the database.
const EPOCHS_READ_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) async fn listen(
    pool: PgPool,
    tail: StreamHeadNotifier,
    changes: ChangeEpochs,
    guard: DatabaseAvailabilityGuard,
) {
    tokio::join!(listen_with_reconnect(&pool, &tail, &changes, &guard), poll_epochs(&pool, &changes, &guard));
}

/// Polls the epochs. This is also the liveness check of an idle node, whose listener cannot distinguish an
/// unresponsive server from one without writes.
async fn poll_epochs(pool: &PgPool, change_epochs: &ChangeEpochs, guard: &DatabaseAvailabilityGuard) {
    let time_max = pool.options().get_acquire_timeout() + EPOCHS_READ_TIME_MAX;
    while !pool.is_closed() {
        tokio::time::sleep(EPOCH_POLL_INTERVAL).await;
        match tokio::time::timeout(time_max, changes::load(pool, change_epochs)).await {
            Ok(Ok(())) => {}
            Ok(Err(sqlx::Error::PoolTimedOut)) | Err(_) => guard.report_suspected_outage(),
            Ok(Err(error)) => tracing::debug!(component = "store", %error, "Failed to read change epochs"),
        }
    }
}

async fn listen_with_reconnect(
    pool: &PgPool,
    tail: &StreamHeadNotifier,
    changes: &ChangeEpochs,
    guard: &DatabaseAvailabilityGuard,
) {
    while !pool.is_closed() {
        let retirement = guard.wait_for_retirement();
        match PgListener::connect_with(pool).await {
            Ok(listener) => {
                let ended = tokio::select! {
                    ended = receive_notifications(listener, tail, changes) => ended,
                    // A standby sends no notifications of the primary's writes.
                    () = retirement => sqlx::Error::Io(std::io::ErrorKind::ConnectionReset.into()),
                };
                tail.set_listening(false);
                // A standby rejects every `LISTEN`. The guard has already logged that and is probing it.
                if !guard.is_read_only() {
                    // The listener is the first to notice a lost database, before any caller does.
                    guard.report_suspected_outage();
                    tracing::warn!(component = "store", error = %ended, "Notifications were interrupted; polling until they resume");
                }
            }
            Err(error) => tracing::debug!(component = "store", %error, "No notifications yet"),
        }
        tail.wake_all();
        tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
    }
}

async fn receive_notifications(
    mut listener: PgListener,
    tail: &StreamHeadNotifier,
    changes: &ChangeEpochs,
) -> sqlx::Error {
    // Report a lost connection immediately, not after reconnecting.
    listener.eager_reconnect(false);
    if let Err(error) = listener.listen_all([CHANNEL, changes::CHANNEL]).await {
        return error;
    }
    tail.set_listening(true);
    tail.wake_all();
    loop {
        match listener.try_recv().await {
            Ok(Some(notification)) => handle_notification(&notification, tail, changes),
            // The next connection wakes all waiters as soon as it listens.
            Ok(None) => return sqlx::Error::Io(std::io::ErrorKind::ConnectionAborted.into()),
            Err(error) => return error,
        }
    }
}

fn handle_notification(
    notification: &PgNotification,
    tail: &StreamHeadNotifier,
    change_epochs: &ChangeEpochs,
) {
    let payload = notification.payload();
    if notification.channel() == changes::CHANNEL {
        // If the payload can't be parsed, the next poll reads the epoch.
        changes::observe_notification(payload, change_epochs);
        return;
    }
    match parse(payload) {
        Some((stream, head)) => tail.advance(stream, head),
        None => tail.wake_all(),
    }
}

/// Parses the payload `tenant store head`, as written by [`super::growth`].
fn parse(payload: &str) -> Option<(StreamId, u64)> {
    let mut words = payload.split(' ');
    let tenant: TenantId = words.next()?.parse().ok()?;
    let store: StoreId = words.next()?.parse().ok()?;
    Some((StreamId::new(tenant, store), words.next()?.parse().ok()?))
}
