//! An example webhook receiver, which verifies each signature before using the payload. It shares only the
//! signing secret with the node, and responds with 401 to anything not signed with it.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bowline_deliveries::{ReceivedWebhook, new_signing_secret};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::exit::CommandError;
use bowline_types::parse_foreign;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpListener;

/// The maximum size of a webhook body, in bytes.
const BODY_BYTES_MAX: usize = 1 << 20;

/// The maximum number of webhooks kept. The demo triggers only one.
const KEPT_MAX: usize = 100;

/// The polling interval while waiting for a webhook.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A webhook that arrived.
#[derive(Debug, Clone)]
pub(super) struct ReceivedDemoWebhook {
    pub(super) at: Instant,
    /// The delivery's id.
    pub(super) id: String,
    /// The result of signature verification.
    pub(super) signature: Result<(), String>,
    pub(super) body: Value,
}

/// The receiver. It listens on the loopback address until the process exits.
#[derive(Debug, Clone)]
pub(super) struct DemoWebhookReceiver {
    address: SocketAddr,
    secret: Arc<str>,
    received: Arc<Mutex<Vec<ReceivedDemoWebhook>>>,
    /// The number of upcoming webhooks that it will fail.
    failures_remaining: Arc<AtomicUsize>,
}

impl DemoWebhookReceiver {
    pub(super) async fn start() -> Result<Self, CommandError> {
        let failed =
            |error: std::io::Error| CommandError::usage(format!("the receiver can't listen: {error}"));
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let secret = new_signing_secret().map_err(CommandError::usage)?.into();
        let receiver = Self { address, secret, received: Arc::default(), failures_remaining: Arc::default() };
        let shared = receiver.clone();
        bowline_runtime::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let receiver = shared.clone();
                let serve = service_fn(move |request| receiver.clone().handle_request(request));
                let connection = hyper::server::conn::http1::Builder::new();
                bowline_runtime::spawn(connection.serve_connection(TokioIo::new(stream), serve));
            }
        });
        Ok(receiver)
    }

    /// Returns its host and port, in the format of the delivery allowlist setting.
    pub(super) fn host_and_port(&self) -> String {
        self.address.to_string()
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// Makes the receiver respond to the next `count` webhooks with 503, without keeping them.
    pub(super) fn fail_next(&self, count: usize) {
        self.failures_remaining.store(count, Ordering::SeqCst);
    }

    /// The signing secret of its webhooks.
    pub(super) fn secret(&self) -> &str {
        &self.secret
    }

    pub(super) fn received(&self) -> Vec<ReceivedDemoWebhook> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Waits for the first webhook.
    pub(super) async fn wait_for_first(&self) -> ReceivedDemoWebhook {
        loop {
            if let Some(first) = self.received().into_iter().next() {
                return first;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn handle_request(self, request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let header = |name: &str| {
            head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned()
        };
        let mut response = Response::new(Full::new(Bytes::new()));
        let refused = self
            .failures_remaining
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1));
        if refused.is_ok() {
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Ok(response);
        }
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
            return Ok(response);
        };
        let body = body.to_bytes();
        let id = header("webhook-id");
        let timestamp = header("webhook-timestamp");
        let signature = header("webhook-signature");
        let arrived =
            ReceivedWebhook { id: &id, timestamp: &timestamp, signature: &signature, body: body.as_ref() };
        let signature = arrived.verify(&self.secret, SystemClock.now());
        if signature.is_err() {
            *response.status_mut() = StatusCode::UNAUTHORIZED;
        }
        let body = parse_foreign(&body).unwrap_or_default();
        let mut received = self.received.lock().unwrap_or_else(PoisonError::into_inner);
        if received.len() < KEPT_MAX {
            received.push(ReceivedDemoWebhook { at: Instant::now(), id, signature, body });
        }
        drop(received);
        Ok(response)
    }
}
