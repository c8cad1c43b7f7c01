//! A test listener on a free port, with request helpers. Its store is an SQLite file in a temporary
//! directory.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::StatusCode;
use bowline_http::{
    AccessConfig, AccessControl, ApiKeySecret, Error, HttpServer, ServerLimits, TlsConfig,
    with_common_middleware,
};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::{ApiKeyRecord, EventLogStore, Permission, SqliteConfig, SqliteStore};
use bowline_types::{Limits, Secret, TenantId, Timestamp};
use reqwest::header::HeaderMap;
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// The administrator API key.
pub(crate) const ADMIN_KEY: &str = "admin-key-of-tests";

/// A timeout longer than any response should take.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

/// Limits that are generous enough for every test that does not exercise them.
pub(crate) const LIMITS: ServerLimits =
    ServerLimits { header_secs_max: 10, slow_reader_secs_max: 10, connections_max: 64 };

/// The settings and the store of a listener that is not bound yet.
pub(crate) struct ListenerSetup {
    pub(crate) config: AccessConfig,
    pub(crate) limits: Limits,
    pub(crate) server_limits: ServerLimits,
    pub(crate) tls: TlsConfig,
    pub(crate) store: Arc<dyn EventLogStore>,
    folder: TempDir,
}

impl ListenerSetup {
    pub(crate) async fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("http.db"))).await.unwrap();
        let mut config = AccessConfig::default();
        config.auth.bootstrap_admin_api_key = Some(Secret::new(ADMIN_KEY));
        let limits = Limits::default();
        let tls = TlsConfig::default();
        Self { config, limits, server_limits: LIMITS, tls, store: Arc::new(store), folder }
    }

    /// Creates a read-only API key for a new tenant.
    pub(crate) async fn create_read_only_key(&self) -> ApiKeySecret {
        let tenant_id = TenantId::random();
        let key = ApiKeySecret::generate(tenant_id).unwrap();
        let record = ApiKeyRecord {
            key_hash: key.hash(),
            tenant_id,
            agent_id: None,
            permissions: vec![Permission::Read],
            store_ids: Vec::new(),
            active: true,
            expires_at: None,
            revoked_at: None,
            rate_limit: None,
            ancestors: Vec::new(),
            created_at: Timestamp::from_micros(0),
        };
        self.store.put_api_key(record).await.unwrap();
        key
    }

    /// Builds the `AccessControl` that the middleware adds to each request.
    pub(crate) fn access(&self) -> AccessControl {
        let store = Arc::clone(&self.store);
        AccessControl::new(&self.config, self.limits.clone(), store, Arc::new(SystemClock))
    }

    /// Serves `routes` behind the common middleware.
    pub(crate) async fn serve(self, routes: Router) -> TestListener {
        let access = self.access();
        self.serve_with(|_| with_common_middleware(routes, access)).await
    }

    /// Serves the router that `routes` builds from the server's shutdown signal.
    pub(crate) async fn serve_with(self, routes: impl FnOnce(ShutdownSignal) -> Router) -> TestListener {
        let server = HttpServer::bind("127.0.0.1:0".parse().unwrap(), self.server_limits).await.unwrap();
        let server = server.with_tls(&self.tls).unwrap();
        let address = server.address();
        let shutdown = ShutdownSignal::new();
        let routes = routes(server.stopping());
        let grace = Duration::from_millis(500);
        let running = tokio::spawn(server.with_router(routes).run(shutdown.clone(), grace));
        TestListener { address, shutdown, running, _folder: self.folder }
    }
}

/// A running listener.
pub(crate) struct TestListener {
    pub(crate) address: SocketAddr,
    pub(crate) shutdown: ShutdownSignal,
    pub(crate) running: JoinHandle<Result<(), Error>>,
    _folder: TempDir,
}

/// A fully read response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: StatusCode,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
}

impl TestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map(|value| value.to_str().unwrap()).unwrap_or_default()
    }

    /// Returns the status and error code of a standard error response.
    pub(crate) fn error(&self) -> (u16, String) {
        (self.status.as_u16(), self.json()["error"]["code"].as_str().unwrap_or_default().to_owned())
    }
}

impl TestListener {
    /// Sends a GET request with the administrator key.
    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        self.send(self.request(reqwest::Method::GET, path).header("x-api-key", ADMIN_KEY)).await
    }

    pub(crate) fn request(&self, method: reqwest::Method, path: &str) -> reqwest::RequestBuilder {
        // The client requires a crypto provider even without TLS.
        drop(rustls::crypto::ring::default_provider().install_default());
        let client = reqwest::Client::builder().timeout(RESPONSE_TIMEOUT).build().unwrap();
        client.request(method, format!("http://{}{path}", self.address))
    }

    pub(crate) async fn send(&self, request: reqwest::RequestBuilder) -> TestResponse {
        let response = request.send().await.unwrap();
        let status = response.status();
        let headers = response.headers().clone();
        TestResponse { status, headers, text: response.text().await.unwrap() }
    }

    /// Sends a request such as `GET /path` and reads only the response status.
    pub(crate) async fn request_without_reading_body(
        &self,
        request_line: &str,
        key: &str,
    ) -> (TcpStream, String) {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        let head = format!("{request_line} HTTP/1.1\r\nhost: here\r\nx-api-key: {key}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        let status = read_status(&mut stream).await;
        (stream, status)
    }

    /// Stops the listener and returns its result.
    pub(crate) async fn stop(self) -> Result<(), Error> {
        self.shutdown.begin();
        tokio::time::timeout(RESPONSE_TIMEOUT, self.running).await.unwrap().unwrap()
    }
}

/// Reads only the status of the next response.
pub(crate) async fn read_status(stream: &mut TcpStream) -> String {
    let mut status = [0; 12];
    tokio::time::timeout(RESPONSE_TIMEOUT, stream.read_exact(&mut status)).await.expect("an answer").unwrap();
    String::from_utf8_lossy(&status[9..]).into_owned()
}
