//! The live stream as a WebSocket, for clients that have no reader for event streams.
//!
//! Each message is a text frame with the same JSON, and pings replace the comments. The reader's messages are
//! ignored. A reader resumes with `from`, one above its last block.

use std::mem;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use bowline_http::Upgraded;

use super::stream::{Heard, Reader};

/// Bytes of a message that a reader may send, and of its buffer.
const READ_BYTES_MAX: usize = 4 << 10;

/// Time that a reader has to confirm the end.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(500);

/// Answers with a WebSocket that sends the reader's messages.
pub(super) fn open(upgrade: WebSocketUpgrade, reader: Reader, connection: Upgraded) -> Response {
    let upgrade = upgrade
        .read_buffer_size(READ_BYTES_MAX)
        .max_message_size(READ_BYTES_MAX)
        .max_frame_size(READ_BYTES_MAX);
    upgrade.on_upgrade(move |socket| tell(socket, reader, connection))
}

async fn tell(mut socket: WebSocket, mut reader: Reader, connection: Upgraded) {
    let stopping = reader.chain.stopping.clone();
    // A socket copies each message into a buffer that never shrinks: the address is charged for the largest one until the end.
    let (mut largest, mut buffer) = (0, connection.charge(0));
    loop {
        let heard = tokio::select! {
            heard = reader.next() => heard,
            // Pings are answered and a close is confirmed while this is asked.
            said = socket.recv() => match said {
                Some(Ok(_)) => continue,
                Some(Err(_)) | None => return,
            },
        };
        let message = match heard {
            Some(Heard::Message(message)) => match Utf8Bytes::try_from(message.json()) {
                Ok(text) => Message::Text(text),
                Err(_) => return,
            },
            Some(Heard::Silence) => Message::Ping(Bytes::new()),
            None => break,
        };
        if let Message::Text(text) = &message
            && text.len() > largest
        {
            largest = text.len();
            drop(mem::replace(&mut buffer, connection.charge(largest)));
        }
        let is_sent = tokio::select! {
            sent = socket.send(message) => sent.is_ok(),
            // The reader takes nothing, and a part of the message may be sent: nothing can follow it.
            () = stopping.begun() => false,
        };
        if !is_sent {
            return;
        }
    }
    let reason = Utf8Bytes::from_static("reconnect with `from` set to your last block plus one");
    let end = async {
        let close = CloseFrame { code: close_code::AWAY, reason };
        if socket.send(Message::Close(Some(close))).await.is_ok() {
            while let Some(Ok(_)) = socket.recv().await {}
        }
    };
    // One that does not confirm it is cut.
    tokio::time::timeout(CLOSE_TIME_MAX, end).await.ok();
}
