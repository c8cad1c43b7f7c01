//! The event stream over a WebSocket, for clients that do not support server-sent events.
//!
//! Each event is a text message `{"id":7,"event":…}` with the node's own JSON, and pings replace keepalive
//! comments. Messages from the client are ignored. A WebSocket uses the same slots, limits and filters as the
//! event stream, and holds one message in memory.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use bowline_http::UpgradedConnectionGuard;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::sse::{EventStreamSubscriber, SubscriberMessage};

/// The maximum size of a message from the client, and the size of the read buffer.
const READ_BYTES_MAX: usize = 4 << 10;
/// How long the client has to acknowledge the close.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);
/// The size at which an event counts as large. A socket copies each message into a buffer that never shrinks,
/// so it is closed after a large event as if the listener had stopped. Only a few large events are sent
/// concurrently.
const LARGE_EVENT_BYTES: usize = 1 << 20;
/// How long the client has to receive a large event.
const LARGE_EVENT_SEND_TIMEOUT: Duration = Duration::from_secs(120);
/// Limits the number of large events that this process sends concurrently.
static LARGE_EVENT_PERMITS: Semaphore = Semaphore::const_new(4);

/// Upgrades the connection to a WebSocket that sends the subscriber's events.
pub(super) fn open(
    upgrade: WebSocketUpgrade,
    subscriber: EventStreamSubscriber,
    connection: UpgradedConnectionGuard,
) -> Response {
    let upgrade = upgrade
        .read_buffer_size(READ_BYTES_MAX)
        .max_message_size(READ_BYTES_MAX)
        .max_frame_size(READ_BYTES_MAX);
    upgrade.on_upgrade(move |socket| send_events(socket, subscriber, connection))
}

async fn send_events(
    mut socket: WebSocket,
    mut subscriber: EventStreamSubscriber,
    connection: UpgradedConnectionGuard,
) {
    let stopping = subscriber.stopping.clone();
    loop {
        let item = tokio::select! {
            told = subscriber.next() => told,
            // Polling for input also responds to pings and acknowledges a close.
            said = socket.recv() => match said {
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return,
            },
        };
        let Some(item) = item else { break };
        let is_large = matches!(&item, SubscriberMessage::Event(event, _) if event.stored.raw.len() >= LARGE_EVENT_BYTES);
        let sent = async {
            // The semaphore is never closed.
            let _permit = if is_large { LARGE_EVENT_PERMITS.acquire().await.ok() } else { None };
            let message = to_websocket_message(item);
            let bytes = if let Message::Text(text) = &message { text.len() } else { 0 };
            let _unread = connection.charge(bytes);
            match is_large {
                true => tokio::time::timeout(LARGE_EVENT_SEND_TIMEOUT, socket.send(message))
                    .await
                    .is_ok_and(|sent| sent.is_ok()),
                false => socket.send(message).await.is_ok(),
            }
        };
        let is_sent = tokio::select! {
            is_sent = sent => is_sent,
            // The client is not reading, and the message may be partly sent, so no close frame can follow it.
            () = stopping.begun() => false,
        };
        if !is_sent {
            return;
        }
        if is_large {
            break;
        }
    }
    let reason = Utf8Bytes::from_static("reconnect with start_from set after your last id");
    let end = async {
        let close = CloseFrame { code: close_code::AWAY, reason };
        if socket.send(Message::Close(Some(close))).await.is_ok() {
            while let Some(Ok(_)) = socket.recv().await {}
        }
    };
    // A client that does not acknowledge the close is disconnected.
    tokio::time::timeout(CLOSE_TIME_MAX, end).await.ok();
}

fn to_websocket_message(item: SubscriberMessage) -> Message {
    let text = match item {
        SubscriberMessage::KeepAlive => return Message::Ping(Bytes::new()),
        SubscriberMessage::Version(version) => json!({ "event": { "ApiVersion": version } }).to_string(),
        SubscriberMessage::Event(event, stream) => {
            let text = event.text(stream).unwrap_or_default();
            // Data that is not valid JSON is sent as a string.
            let is_json = serde_json::from_str::<&RawValue>(&text).is_ok();
            let text = if is_json { text } else { Value::String(text.into_owned()).to_string().into() };
            format!(r#"{{"id":{},"event":{text}}}"#, event.number)
        }
    };
    Message::Text(text.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::listeners::pages::SharedNodeEvent;
    use crate::network::StoredNodeEvent;

    fn event(number: u64, raw: &str) -> SubscriberMessage {
        let stored = StoredNodeEvent { raw: raw.to_owned(), ..StoredNodeEvent::default() };
        SubscriberMessage::Event(Arc::new(SharedNodeEvent::new(number, String::new(), stored)), None)
    }

    #[test]
    fn valid_json_is_copied_and_invalid_json_is_quoted() {
        for (item, expected) in [
            (SubscriberMessage::Version("2.0.0".to_owned()), r#"{"event":{"ApiVersion":"2.0.0"}}"#),
            (
                event(7, r#"{"Step":{"era_id":1e0, "x":1}}"#),
                r#"{"id":7,"event":{"Step":{"era_id":1e0, "x":1}}}"#,
            ),
            (event(8, r#""Shutdown""#), r#"{"id":8,"event":"Shutdown"}"#),
            (event(9, r#"{"Step":"#), r#"{"id":9,"event":"{\"Step\":"}"#),
        ] {
            assert_eq!(to_websocket_message(item), Message::Text(expected.into()));
        }
    }
}
