//! The exporter of traces: it sends the spans of this process to a collector, by OTLP over HTTP as JSON.
//!
//! A collector that does not answer costs spans, and never a request or the end of the node.

mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use bowline_runtime::traces::{Span, SpanKind, export_sampled};
use bowline_runtime::{Shutdown, TaskError};
use reqwest::redirect::Policy;
use reqwest::{Client, Url};
use serde_json::{Value, json};
use tokio::sync::mpsc;

pub(crate) use self::settings::scalar;
use crate::LogConfig;

/// Between two looks at the queue.
const PERIOD: Duration = Duration::from_secs(1);

/// The maximum time for one batch at a collector: less than a stopping node gives its tasks.
const TIME_MAX: Duration = Duration::from_millis(1_500);

/// Spans of one request.
const BATCH_MAX: usize = 1_000;

/// The spans of this process, and their collector.
#[derive(Debug)]
pub(crate) struct TraceExporter {
    collector: Url,
    http: Client,
    spans: mpsc::Receiver<Span>,
    resource: BTreeMap<String, String>,
    is_away: bool,
}

impl TraceExporter {
    /// None without a collector, or if another node of this process has the spans.
    ///
    /// # Errors
    /// The address or a header is invalid.
    pub(crate) fn new(config: &LogConfig, roles: String) -> Result<Option<Self>, String> {
        let Some(address) = settings::collector(config) else { return Ok(None) };
        let refuse = |problem: String| format!("log.otlp_endpoint (OTEL_EXPORTER_OTLP_ENDPOINT): {problem}");
        let collector = Url::parse(&address).map_err(|error| refuse(error.to_string()))?;
        if !["http", "https"].contains(&collector.scheme()) {
            return Err(refuse("must be a URL that begins with http:// or https://".to_owned()));
        }
        // A second installation is refused, and the first one serves.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let headers = settings::headers(config)?;
        // A redirect would carry an API key to another host.
        let redirects = if headers.is_empty() { Policy::default() } else { Policy::none() };
        let http = Client::builder().timeout(TIME_MAX).default_headers(headers).redirect(redirects);
        let http = http.build().map_err(|error| refuse(error.to_string()))?;
        let resource = settings::resource(config, roles);
        Ok(export_sampled(settings::sampler(config)).map(|spans| Self {
            collector,
            http,
            spans,
            resource,
            is_away: false,
        }))
    }

    /// Sends spans until the shutdown begins, and then the last ones.
    pub(crate) async fn run(mut self, shutdown: Shutdown) -> Result<(), TaskError> {
        loop {
            tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = shutdown.begun() => {}
            }
            let ends = shutdown.has_begun();
            loop {
                let mut batch = Vec::new();
                while batch.len() < BATCH_MAX
                    && let Ok(span) = self.spans.try_recv()
                {
                    batch.push(span);
                }
                let is_last = batch.len() < BATCH_MAX;
                if !batch.is_empty() {
                    self.send(&batch).await;
                }
                if is_last || self.is_away {
                    break;
                }
            }
            if ends {
                return Ok(());
            }
        }
    }

    async fn send(&mut self, batch: &[Span]) {
        let sent = self.http.post(self.collector.clone()).json(&self.body(batch)).send().await;
        let problem = match sent.and_then(reqwest::Response::error_for_status) {
            Ok(response) if response.status().is_redirection() => {
                format!("HTTP status {}", response.status())
            }
            Ok(_) => {
                self.is_away = false;
                return;
            }
            // Its address may hold a credential.
            Err(error) => error.without_url().to_string(),
        };
        if !std::mem::replace(&mut self.is_away, true) {
            tracing::warn!(component = "node", problem, "Failed to export traces; their spans are lost");
        }
    }

    fn body(&self, batch: &[Span]) -> Value {
        let attributes: Vec<Value> =
            self.resource.iter().map(|(name, value)| attribute(name, value)).collect();
        let scope = json!({ "name": "bowline", "version": env!("CARGO_PKG_VERSION") });
        let spans: Vec<Value> = batch.iter().map(span).collect();
        json!({ "resourceSpans": [{
            "resource": { "attributes": attributes },
            "scopeSpans": [{ "scope": scope, "spans": spans }],
        }] })
    }
}

fn attribute(name: &str, value: &str) -> Value {
    json!({ "key": name, "value": { "stringValue": value } })
}

/// A span as OTLP has it: ids in hex, enums as numbers, and numbers of 64 bits as text.
fn span(span: &Span) -> Value {
    let kind = match span.kind {
        SpanKind::Internal => 1,
        SpanKind::Server => 2,
        SpanKind::Client => 3,
        SpanKind::Consumer => 5,
    };
    let attributes: Vec<Value> = span.attributes.iter().map(|(name, value)| attribute(name, value)).collect();
    json!({
        "traceId": format!("{:032x}", span.context.trace_id),
        "spanId": format!("{:016x}", span.context.span_id),
        "parentSpanId": span.parent_id.map(|id| format!("{id:016x}")).unwrap_or_default(),
        "name": span.name,
        "kind": kind,
        "startTimeUnixNano": format!("{}000", span.began.micros()),
        "endTimeUnixNano": format!("{}000", span.ended.micros()),
        "attributes": attributes,
        "status": { "code": if span.has_failed { 2 } else { 0 } },
    })
}
