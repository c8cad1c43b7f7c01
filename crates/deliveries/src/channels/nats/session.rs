//! One connection to a NATS server, for one message: the few operations of its client protocol that publishing takes.
//!
//! A server confirms nothing by itself, so a `PING` follows the message: the answer comes after everything before it was judged.
//! What the server sends is bounded, and no more of it is believed than its answers.

use std::fmt::Write as _;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use serde::Deserialize;
use serde_json::json;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Login;
use crate::outcome::{Failure, FailureCode, Fault, snippet};

/// Bytes of a line at most: the greeting names the servers of a cluster.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Bytes of an answer at most.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// The status of a request that nobody takes.
const NO_RESPONDERS: &str = "503";

/// A connection, with or without TLS.
trait Connection: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Connection for T {}

/// What a server says of itself.
#[derive(Debug, Deserialize)]
struct Greeting {
    #[serde(default)]
    tls_required: bool,
    #[serde(default)]
    tls_available: bool,
    /// Whether a message may have headers.
    #[serde(default)]
    headers: bool,
    /// Bytes of a message at most, with its headers.
    max_payload: usize,
}

/// A message that is sent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Message<'m> {
    pub(super) subject: &'m str,
    /// By which a stream recognizes a repetition.
    pub(super) message_id: &'m str,
    pub(super) event_id: &'m str,
    pub(super) body: &'m [u8],
}

/// What a server says after its greeting.
enum Said {
    Pong,
    /// An error, as the server words it.
    Refusal(String),
    /// A message: the first line of its headers, and its body.
    Message {
        status: String,
        body: Vec<u8>,
    },
}

/// A stream's answer to a message.
#[derive(Deserialize)]
struct Stored {
    seq: Option<u64>,
    error: Option<NotStored>,
}

#[derive(Deserialize)]
struct NotStored {
    #[serde(default)]
    code: u16,
    #[serde(default)]
    description: String,
}

/// A connection to a server that has introduced itself.
pub(super) struct Session {
    stream: BufReader<Box<dyn Connection>>,
    greeting: Greeting,
    is_secure: bool,
}

impl Session {
    /// Reads the server's greeting.
    ///
    /// # Errors
    /// None came, or it is not that of a NATS server from 2.2 on.
    pub(super) async fn greeted(stream: TcpStream) -> Result<Self, Failure> {
        let mut stream = BufReader::new(Box::new(stream) as Box<dyn Connection>);
        let line = read_line(&mut stream).await?;
        let greeting = line.strip_prefix("INFO ").and_then(|text| serde_json::from_str(text).ok());
        let greeting: Greeting =
            greeting.ok_or_else(|| refused("no NATS server responds at this address"))?;
        if !greeting.headers {
            return Err(refused("the server does not support headers: NATS 2.2 or newer is required"));
        }
        Ok(Self { stream, greeting, is_secure: false })
    }

    /// Whether TLS comes next: the action or the server wants it.
    ///
    /// # Errors
    /// The action wants it, and the server has none.
    pub(super) fn needs_tls(&self, is_wanted: bool) -> Result<bool, Failure> {
        let Greeting { tls_required, tls_available, .. } = self.greeting;
        if is_wanted && !(tls_required || tls_available) {
            return Err(refused(
                "the server does not support TLS, which a tls:// URL or a certificate requires",
            ));
        }
        Ok(is_wanted || tls_required)
    }

    /// The same connection with TLS.
    ///
    /// # Errors
    /// The server's certificate is not trusted, or not for that host.
    pub(super) async fn secured(self, trust: Arc<ClientConfig>, host: &str) -> Result<Self, Failure> {
        // It would count as said under TLS, and anyone on the way may have said it.
        if !self.stream.buffer().is_empty() {
            return Err(refused("the server sent unexpected data before the TLS handshake"));
        }
        let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(host).map_err(|error| refused(&error.to_string()))?;
        let stream = TlsConnector::from(trust).connect(name, self.stream.into_inner()).await;
        let stream =
            stream.map_err(|error| Failure::passing(FailureCode::Connect, format!("TLS failed: {error}")))?;
        Ok(Self { stream: BufReader::new(Box::new(stream)), greeting: self.greeting, is_secure: true })
    }

    /// Says who publishes.
    ///
    /// # Errors
    /// The server does not let him.
    pub(super) async fn log_in(&mut self, login: &Login) -> Result<(), Failure> {
        let Login { user, password, token } = login;
        let mut options = json!({
            "verbose": false, "pedantic": false, "protocol": 1, "headers": true, "no_responders": true, "lang": "rust",
            "name": "bowline", "version": env!("CARGO_PKG_VERSION"), "tls_required": self.is_secure,
        });
        let secret =
            |secret: &Option<bowline_types::Secret>| secret.as_ref().map(|one| one.reveal().to_owned());
        let given = [("user", user.clone()), ("pass", secret(password)), ("auth_token", secret(token))];
        for (name, text) in given {
            if let Some(text) = text {
                options[name] = text.into();
            }
        }
        self.write(format!("CONNECT {options}\r\nPING\r\n").as_bytes()).await?;
        self.confirmed().await
    }

    /// Publishes a message; the server has it then.
    ///
    /// # Errors
    /// It does not take the message.
    pub(super) async fn publish(&mut self, message: &Message<'_>) -> Result<(), Failure> {
        let mut operations = self.operations(message, None)?;
        operations.extend_from_slice(b"PING\r\n");
        self.write(&operations).await?;
        self.confirmed().await
    }

    /// Publishes a message for a stream, which has stored it then. Returns its answer.
    ///
    /// # Errors
    /// No stream takes the message.
    pub(super) async fn store(&mut self, message: &Message<'_>) -> Result<String, Failure> {
        let operations = self.operations(message, Some(&format!("_INBOX.{}", message.message_id)))?;
        self.write(&operations).await?;
        let (status, body) = loop {
            match self.next().await? {
                Said::Pong => {}
                Said::Refusal(text) => return Err(refusal(&text)),
                Said::Message { status, body } => break (status, body),
            }
        };
        if status.split(' ').nth(1) == Some(NO_RESPONDERS) {
            let problem = format!("no stream accepts messages on the subject {}", message.subject);
            return Err(Failure::passing(FailureCode::Nats, problem));
        }
        // An overloaded stream can respond with a status and no body.
        if matches!(status.split(' ').nth(1), Some("408" | "429")) {
            return Err(Failure::passing(FailureCode::Nats, format!("the stream returned {status}")));
        }
        let answer = snippet(&body).unwrap_or_default();
        match serde_json::from_slice(&body) {
            Ok(Stored { error: Some(NotStored { code, description }), .. }) => {
                let fault = match code {
                    408 | 429 | 500.. => Fault::Passing { retry_after: None },
                    _ => Fault::Refused,
                };
                Err(Failure::new(
                    FailureCode::Nats,
                    format!("the stream returned {code}: {description}"),
                    fault,
                ))
            }
            Ok(Stored { seq: Some(_), error: None }) => Ok(answer),
            _ => Err(refused("the response did not come from a stream")),
        }
    }

    /// The operations that publish a message, and subscribe to its answer if one is wanted.
    fn operations(&self, message: &Message<'_>, inbox: Option<&str>) -> Result<Vec<u8>, Failure> {
        let Message { subject, message_id, event_id, body } = *message;
        let headers =
            format!("NATS/1.0\r\nNats-Msg-Id: {message_id}\r\nBowline-Event-Id: {event_id}\r\n\r\n");
        let bytes = headers.len() + body.len();
        if bytes > self.greeting.max_payload {
            let problem =
                format!("the message has {bytes} bytes; the server's limit is {}", self.greeting.max_payload);
            return Err(Failure::of_event(FailureCode::Nats, problem));
        }
        let mut begin = String::new();
        let mut reply = String::new();
        if let Some(inbox) = inbox {
            // Writing to a text does not fail.
            let _ = write!(begin, "SUB {inbox} 1\r\n");
            reply = format!(" {inbox}");
        }
        let _ = write!(begin, "HPUB {subject}{reply} {} {bytes}\r\n{headers}", headers.len());
        Ok([begin.as_bytes(), body, b"\r\n"].concat())
    }

    /// Waits until the server has judged everything that was sent.
    async fn confirmed(&mut self) -> Result<(), Failure> {
        loop {
            match self.next().await? {
                Said::Pong => return Ok(()),
                Said::Refusal(text) => return Err(refusal(&text)),
                Said::Message { .. } => {}
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.stream.write_all(bytes).await.map_err(|error| lost(&error.to_string()))?;
        self.stream.flush().await.map_err(|error| lost(&error.to_string()))
    }

    /// The next thing that the server says to this client.
    async fn next(&mut self) -> Result<Said, Failure> {
        loop {
            let line = read_line(&mut self.stream).await?;
            let mut words = line.split_ascii_whitespace();
            let operation = words.next().unwrap_or_default();
            match operation {
                "PING" => self.write(b"PONG\r\n").await?,
                "PONG" => return Ok(Said::Pong),
                "-ERR" => return Ok(Said::Refusal(line.trim_start_matches("-ERR").trim().to_owned())),
                "MSG" | "HMSG" => {
                    // Sizes end the line: that of the headers, if there are any, and that of all.
                    let mut sizes = words.rev().map_while(|word| word.parse::<usize>().ok());
                    let bytes = sizes.next().filter(|bytes| *bytes <= ANSWER_BYTES_MAX);
                    let bytes = bytes.ok_or_else(|| lost("the server's response is too long"))?;
                    let headers = if operation == "HMSG" { sizes.next().unwrap_or_default() } else { 0 };
                    return self.message(headers.min(bytes), bytes).await;
                }
                // News of the server, and what a chatty one confirms.
                _ => {}
            }
        }
    }

    async fn message(&mut self, headers: usize, bytes: usize) -> Result<Said, Failure> {
        // With the line's end behind it.
        let mut whole = vec![0; bytes + 2];
        self.stream.read_exact(&mut whole).await.map_err(|error| lost(&error.to_string()))?;
        whole.truncate(bytes);
        let body = whole.split_off(headers);
        let status = String::from_utf8_lossy(&whole).lines().next().unwrap_or_default().to_owned();
        Ok(Said::Message { status, body })
    }
}

/// A line without its end.
async fn read_line(stream: &mut BufReader<Box<dyn Connection>>) -> Result<String, Failure> {
    let mut line = Vec::new();
    let read = stream.take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await;
    read.map_err(|error| lost(&error.to_string()))?;
    if !line.ends_with(b"\n") {
        return Err(lost("the server closed the connection or sent an unterminated line"));
    }
    Ok(String::from_utf8_lossy(&line).trim_end().to_owned())
}

fn lost(problem: &str) -> Failure {
    Failure::passing(FailureCode::ConnectionLost, problem)
}

fn refused(problem: &str) -> Failure {
    Failure::new(FailureCode::Nats, problem, Fault::Refused)
}

/// What a server's error means: of the message, of the action, or of the moment.
fn refusal(text: &str) -> Failure {
    let lower = text.to_ascii_lowercase();
    let says = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    let fault = if says(&["maximum payload"]) {
        Fault::Event
    } else if !says(&["timeout"])
        && says(&["authorization", "authentication", "permissions", "invalid", "protocol", "tls"])
    {
        Fault::Refused
    } else {
        Fault::Passing { retry_after: None }
    };
    Failure::new(FailureCode::Nats, format!("the server returned {text}"), fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_overloaded_stream_is_retried() {
        let error = r#"{"error":{"code":429,"err_code":10167,"description":"too many requests"}}"#;
        for (headers, body) in [("NATS/1.0 429 Too Many Requests\r\n\r\n", ""), ("NATS/1.0\r\n\r\n", error)] {
            let (client, mut server) = tokio::io::duplex(4_096);
            let reply = format!(
                "HMSG _INBOX.1 1 {} {}\r\n{headers}{body}\r\n",
                headers.len(),
                headers.len() + body.len()
            );
            server.write_all(reply.as_bytes()).await.unwrap();
            let greeting = serde_json::from_str(r#"{"max_payload":1024}"#).unwrap();
            let mut session =
                Session { stream: BufReader::new(Box::new(client)), greeting, is_secure: false };
            let message = Message { subject: "a", message_id: "1", event_id: "2", body: b"" };
            let failure = session.store(&message).await.unwrap_err();
            assert_eq!(
                (failure.code, failure.fault),
                (FailureCode::Nats, Fault::Passing { retry_after: None })
            );
        }
    }

    #[test]
    fn an_error_of_the_moment_passes_and_the_others_do_not() {
        for (text, fault) in [
            ("'Maximum Payload Violation'", Fault::Event),
            ("'Authorization Violation'", Fault::Refused),
            ("'Permissions Violation for Publish to \"a.b\"'", Fault::Refused),
            ("'maximum connections exceeded'", Fault::Passing { retry_after: None }),
            ("'Authentication Timeout'", Fault::Passing { retry_after: None }),
            ("'Authorization Timeout'", Fault::Passing { retry_after: None }),
            ("'Slow Consumer'", Fault::Passing { retry_after: None }),
        ] {
            assert_eq!(refusal(text).fault, fault, "{text}");
        }
    }
}
