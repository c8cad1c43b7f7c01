//! A mock Casper node that serves a status and replays the recorded event stream. It has no binary port.

use std::net::SocketAddr;
use std::sync::Arc;

use bowline_terminal::exit::CommandError;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

use crate::sources::casper_recording;

/// The name of the recorded network.
pub(super) const NETWORK: &str = "casper-net-1";

/// The maximum size of a request's headers, in bytes.
const HEAD_BYTES_MAX: u64 = 16 << 10;

/// The mock node. It listens on the loopback address until the process exits.
#[derive(Debug)]
pub(super) struct DemoCasperNode {
    pub(super) address: SocketAddr,
    /// The messages of its event stream, starting with the API version.
    pub(super) recording: Arc<str>,
}

impl DemoCasperNode {
    pub(super) async fn start() -> Result<Self, CommandError> {
        let failed =
            |error: std::io::Error| CommandError::usage(format!("the Casper node can't listen: {error}"));
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let recording: Arc<str> = casper_recording()?.into();
        let sent = Arc::clone(&recording);
        bowline_runtime::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // One task per connection, so that a client's disconnect does not affect the others.
                bowline_runtime::spawn(serve_connection(stream, Arc::clone(&sent)));
            }
        });
        Ok(Self { address, recording })
    }
}

async fn serve_connection(mut stream: TcpStream, recording: Arc<str>) -> std::io::Result<()> {
    let (input, mut output) = stream.split();
    let mut input = BufReader::new(input).take(HEAD_BYTES_MAX);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if input.read_line(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let head = |status: &str, content_type: &str| {
        format!("HTTP/1.1 {status}\r\ncontent-type: {content_type}\r\nconnection: close\r\n\r\n")
    };
    if request.starts_with("GET /status ") {
        let status = json!({ "build_version": "2.0.3", "chainspec_name": NETWORK, "peers": [] });
        return output.write_all((head("200 OK", "application/json") + &status.to_string()).as_bytes()).await;
    }
    if !request.starts_with("GET /events") {
        return output.write_all(head("404 Not Found", "text/plain").as_bytes()).await;
    }
    output.write_all((head("200 OK", "text/event-stream") + &recording).as_bytes()).await?;
    // The recording is over; keep the connection open for the client.
    input.read_line(&mut request).await.map(drop)
}
