//! The sidecar's event stream, which serves events from the event log in the same format as a node's own
//! stream.
//!
//! An event's ID is its sequence number, so any stored event can be requested again. Each subscriber has its
//! own position in the event log. A slow subscriber holds one of the `pages`, and the kernel disconnects one
//! that reads nothing. Pre-2.0 clients can use the three legacy streams, and a client that requests a
//! WebSocket gets the same events over it.

use std::collections::HashSet;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::rejection::QueryRejection;
use axum::extract::ws::WebSocketUpgrade;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::{ConnectInfo, Query, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bowline_event_log::SharedTailReader;
use bowline_http::UpgradedConnectionGuard;
use bowline_runtime::ShutdownSignal;
use bowline_store::StoreError;
use metrics::{counter, gauge};
use serde::Deserialize;

use super::pages::{SharedNodeEvent, SharedNodeEventPages, shared_pages};
use super::reader_slots::{SubscriberSlot, SubscriberSlots};
use super::{allow_any_origin, websocket};
use crate::account::account_hash;
use crate::event::{BACKFILLED, TYPES, UNKNOWN};
use crate::legacy::LegacyEventStream;
use crate::metrics::{EMITTED, SUBSCRIBERS};
use crate::network::{CasperEventReader, StoredNodeEvent};

/// The interval between keepalive comments on an idle stream, which matches that of nodes.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// The size of the chunks in which a frame is written to a connection. The listener would charge larger
/// chunks to the client's address as if they were not shared.
const CHUNK_BYTES: usize = 16 << 10;

const INVALID_PATH_MESSAGE: &str = "invalid path: expected '/events', '/events/main', '/events/deploys', '/events/sigs' or \
    '/events/sidecar'\n";
const INVALID_QUERY_MESSAGE: &str = "invalid query: expected single field 'start_from=<EVENT ID>'\n\
    filters are event_types, account, contract, topic and hash, each once\n";
const TOO_MANY_SUBSCRIBERS_MESSAGE: &str = "server has reached limit of subscribers";

#[derive(Debug, Clone)]
struct EventStreamState {
    network: CasperEventReader,
    pages: SharedNodeEventPages,
    slots: SubscriberSlots,
    stopping: ShutdownSignal,
}

pub(super) fn router(network: CasperEventReader, subscribers_max: usize, stopping: ShutdownSignal) -> Router {
    let pages = shared_pages(&network);
    let slots = SubscriberSlots::new(subscribers_max);
    let state = EventStreamState { network, pages, slots, stopping };
    let mut routes = Router::new();
    for (path, legacy) in [
        ("/events", None),
        ("/events/main", Some(LegacyEventStream::Main)),
        ("/events/deploys", Some(LegacyEventStream::Deploys)),
        ("/events/sigs", Some(LegacyEventStream::Signatures)),
    ] {
        let follow =
            move |State(state): State<EventStreamState>,
                  query: SubscriptionQueryResult,
                  socket: ConnectionExtractors,
                  headers: HeaderMap| { subscribe(state, legacy, query, socket, headers) };
        routes = routes.route(path, get(follow));
    }
    let routes = routes
        .route("/events/sidecar", get(sidecar_stream))
        .fallback(async || (StatusCode::NOT_FOUND, INVALID_PATH_MESSAGE))
        .method_not_allowed_fallback(async || (StatusCode::NOT_FOUND, INVALID_PATH_MESSAGE));
    allow_any_origin(routes.with_state(state))
}

/// A subscriber's query: the first event and the filters. An event must pass all filters.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SubscriptionQuery {
    start_from: Option<u32>,
    /// The requested event types, separated by commas.
    event_types: Option<String>,
    /// The account that sent a transaction: its public key, or its hash.
    account: Option<String>,
    /// The `entity_addr` of a contract that sent a message.
    contract: Option<String>,
    /// The topic of a contract message.
    topic: Option<String>,
    /// The hash of the block or transaction that an event is about.
    hash: Option<String>,
}

impl SubscriptionQuery {
    /// Normalizes the filters to the forms that nodes use.
    fn normalized(self) -> Self {
        let lower = |text: String| text.to_ascii_lowercase();
        Self {
            event_types: self.event_types.map(|types| known_types(&types)),
            account: self.account.map(|account| account_hash(&account)),
            contract: self.contract.map(lower),
            hash: self.hash.map(lower),
            ..self
        }
    }

    fn matches(&self, event_type: &str, event: &StoredNodeEvent) -> bool {
        let Self { start_from: _, event_types, account, contract, topic, hash } = self;
        event_types.as_ref().is_none_or(|types| types.split(',').any(|wanted| wanted == event_type))
            && account.as_ref().is_none_or(|account| event.is_from(account))
            && contract.as_ref().is_none_or(|contract| event.contracts.contains(contract))
            && topic.as_ref().is_none_or(|topic| event.topics.contains(topic))
            && hash.as_ref().is_none_or(|hash| {
                [&event.block_hash, &event.transaction_hash].into_iter().flatten().any(|known| known == hash)
            })
    }
}

type SubscriptionQueryResult = Result<Query<SubscriptionQuery>, QueryRejection>;

/// The peer's address, the WebSocket upgrade if one was requested, and the connection's resource share.
type ConnectionExtractors = (
    ConnectInfo<SocketAddr>,
    Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
    Extension<UpgradedConnectionGuard>,
);

async fn subscribe(
    state: EventStreamState,
    legacy: Option<LegacyEventStream>,
    query: SubscriptionQueryResult,
    (ConnectInfo(peer), upgrade, Extension(connection)): ConnectionExtractors,
    headers: HeaderMap,
) -> Response {
    let Ok(Query(query)) = query else {
        return (StatusCode::UNPROCESSABLE_ENTITY, INVALID_QUERY_MESSAGE).into_response();
    };
    let Some(slot) = state.slots.try_acquire(peer.ip()) else {
        return (StatusCode::SERVICE_UNAVAILABLE, TOO_MANY_SUBSCRIBERS_MESSAGE).into_response();
    };
    let last = headers.get("last-event-id").and_then(|id| id.to_str().ok()?.trim().parse::<u64>().ok());
    let from = last.map(|last| last.saturating_add(1)).or(query.start_from.map(u64::from));
    match EventStreamSubscriber::new(state, from, query.normalized(), legacy, slot).await {
        Ok(subscriber) => match upgrade {
            Ok(upgrade) => websocket::open(upgrade, subscriber, connection),
            Err(_) => stream(subscriber),
        },
        Err(error) => {
            tracing::warn!(component = "casper", %error, "Failed to start an event stream");
            (StatusCode::SERVICE_UNAVAILABLE, "the database is unavailable; try again\n").into_response()
        }
    }
}

fn stream(subscriber: EventStreamSubscriber) -> Response {
    let begin = (subscriber, Bytes::new());
    let pieces = futures_util::stream::unfold(begin, |(mut subscriber, mut frame)| async move {
        if frame.is_empty() {
            frame = subscriber.next().await?.into_frame();
        }
        let piece = frame.split_to(frame.len().min(CHUNK_BYTES));
        Some((Ok::<_, Infallible>(piece), (subscriber, frame)))
    });
    event_stream(Body::from_stream(pieces))
}

fn event_stream(body: Body) -> Response {
    let mut response = Response::new(body);
    for (name, value) in [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache"),
        (header::HeaderName::from_static("x-accel-buffering"), "no"),
    ] {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// An item to send to a subscriber.
#[derive(Debug)]
pub(super) enum SubscriberMessage {
    /// The API version of the events that follow.
    Version(String),
    /// An event, and the legacy stream whose format to use, if any.
    Event(Arc<SharedNodeEvent>, Option<LegacyEventStream>),
    /// A keepalive, sent after an idle period.
    KeepAlive,
}

impl SubscriberMessage {
    /// Encodes the item as an SSE frame. Only events have an ID.
    fn into_frame(self) -> Bytes {
        match self {
            Self::Version(version) => {
                format!("data:{}\n\n", serde_json::json!({ "ApiVersion": version })).into()
            }
            Self::Event(event, stream) => event.frame(stream).unwrap_or_default(),
            Self::KeepAlive => Bytes::from_static(b":\n\n"),
        }
    }
}

/// A subscriber and its position in the event log.
pub(super) struct EventStreamSubscriber {
    events: SharedTailReader<SharedNodeEvent>,
    query: SubscriptionQuery,
    /// The legacy stream that it reads, if any.
    legacy: Option<LegacyEventStream>,
    /// The highest API version sent to the subscriber.
    sent_api_version: Option<String>,
    /// The item to send next: the initial version, or the event that follows a new version.
    pending_message: Option<SubscriberMessage>,
    pub(super) stopping: ShutdownSignal,
    slot: SubscriberSlot,
}

impl EventStreamSubscriber {
    /// Starts at `from`, or at the oldest event that still has its payload if that is later. If `from` is
    /// absent or beyond the end, it starts with the next new event, as a node's stream does.
    async fn new(
        state: EventStreamState,
        from: Option<u64>,
        query: SubscriptionQuery,
        legacy: Option<LegacyEventStream>,
        slot: SubscriberSlot,
    ) -> Result<Self, StoreError> {
        let EventStreamState { network, pages, stopping, .. } = state;
        let head = network.line.reader.head(network.stream).await?.map_or(0, |head| head.head);
        let removed = network.line.store.payloads_removed_through(network.stream).await?;
        let from = from.unwrap_or(head + 1).min(head + 1).max(removed + 1);
        let first = pages.read(from.min(head).max(1)).await?;
        let sent_api_version = first.front().map(|(_, event)| event.stored.api_version.clone());
        gauge!(SUBSCRIBERS).increment(1.0);
        let waiting = sent_api_version.clone().map(SubscriberMessage::Version);
        Ok(Self {
            events: pages.reader(from),
            query,
            legacy,
            sent_api_version,
            pending_message: waiting,
            stopping,
            slot,
        })
    }

    /// Returns the next item, or `None` if the listener stops or the store fails. The client then resumes
    /// from its last ID. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Option<SubscriberMessage> {
        if let Some(waiting) = self.pending_message.take() {
            return Some(waiting);
        }
        let deadline = tokio::time::Instant::now() + HEARTBEAT;
        loop {
            let event = tokio::select! {
                // Poll the events first, so that a ready event does not touch the signals that all
                // subscribers share. The signals are still checked, because the subscriber waits at the end
                // of each page.
                biased;
                event = tokio::time::timeout_at(deadline, self.events.next()) => event,
                () = self.stopping.begun() => return None,
                () = self.slot.revoked() => return None,
            };
            let event = match event {
                Err(_) => return Some(SubscriberMessage::KeepAlive),
                Ok(Ok(event)) => event,
                Ok(Err(error)) => {
                    tracing::warn!(component = "casper", %error, "Event stream ended");
                    return None;
                }
            };
            let found = &event.stored;
            if event.event_type == BACKFILLED
                || found.is_removed
                || !self.query.matches(&event.event_type, found)
                || event.frame(self.legacy).is_none()
            {
                continue;
            }
            counter!(EMITTED).increment(1);
            let version = found.api_version.clone();
            let event = SubscriberMessage::Event(event, self.legacy);
            if self
                .sent_api_version
                .as_deref()
                .is_none_or(|sent_api_version| is_newer(&version, sent_api_version))
            {
                self.sent_api_version = Some(version.clone());
                self.pending_message = Some(event);
                return Some(SubscriberMessage::Version(version));
            }
            return Some(event);
        }
    }
}

impl Drop for EventStreamSubscriber {
    fn drop(&mut self) {
        gauge!(SUBSCRIBERS).decrement(1.0);
    }
}

/// Keeps only the requested types that exist. A query can contain thousands of unknown ones, and each event
/// is compared with every remaining type.
fn known_types(wanted: &str) -> String {
    let wanted: HashSet<&str> = wanted.split(',').collect();
    let known = TYPES.into_iter().chain([UNKNOWN]).filter(|known| wanted.contains(known));
    known.collect::<Vec<_>>().join(",")
}

/// Compares two dotted version numbers.
fn is_newer(version: &str, than: &str) -> bool {
    let numbers = |text: &str| text.split('.').map(|part| part.parse().unwrap_or(0)).collect::<Vec<u64>>();
    numbers(version) > numbers(than)
}

/// Serves the sidecar's own event stream: its version, followed by keepalive comments for as long as it runs.
async fn sidecar_stream(
    State(state): State<EventStreamState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
) -> Response {
    let Some(slot) = state.slots.try_acquire(peer.ip()) else {
        return (StatusCode::SERVICE_UNAVAILABLE, TOO_MANY_SUBSCRIBERS_MESSAGE).into_response();
    };
    let version = format!("data:{}\n\n", serde_json::json!({ "SidecarVersion": env!("CARGO_PKG_VERSION") }));
    let frames = futures_util::stream::unfold(
        (Some(version), state.stopping, slot),
        |(first, stopping, slot)| async {
            if let Some(first) = first {
                return Some((Ok::<_, Infallible>(Bytes::from(first)), (None, stopping, slot)));
            }
            if stopping.has_begun() {
                return None;
            }
            let frame = tokio::select! {
                () = stopping.begun() => "data:\"Shutdown\"\nid:0\n\n",
                () = slot.revoked() => return None,
                () = tokio::time::sleep(HEARTBEAT) => ":\n\n",
            };
            Some((Ok(Bytes::from_static(frame.as_bytes())), (None, stopping, slot)))
        },
    );
    event_stream(Body::from_stream(frames))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_query(query: &str) -> Option<SubscriptionQuery> {
        let uri = format!("/events?{query}").parse().unwrap();
        Query::try_from_uri(&uri).ok().map(|Query(parsed): Query<SubscriptionQuery>| parsed.normalized())
    }

    #[test]
    fn query_accepts_start_and_each_filter_once() {
        assert_eq!(
            (parse_query("").unwrap().start_from, parse_query("start_from=7").unwrap().start_from),
            (None, Some(7))
        );
        for odd in [
            "start_from",
            "start_from=-1",
            "start_from=4294967296",
            "from=1",
            "start_from=1&start_from=2",
            "topic=a&topic=b",
        ] {
            assert!(parse_query(odd).is_none(), "{odd}");
        }
        let many = format!("event_types={}Step,Unknown", "x,".repeat(10_000));
        assert_eq!(parse_query(&many).unwrap().event_types.as_deref(), Some("Step,Unknown"));
    }

    #[test]
    fn event_must_match_every_filter() {
        let event = StoredNodeEvent {
            transaction_hash: Some("ab".to_owned()),
            topics: vec!["My events".to_owned()],
            contracts: vec!["entity-contract-cd".to_owned()],
            ..StoredNodeEvent::default()
        };
        for (query, is_wanted) in [
            ("", true),
            ("event_types=BlockAdded,TransactionProcessed", true),
            ("event_types=Block", false),
            ("topic=My%20events&hash=AB&contract=entity-contract-CD", true),
            ("topic=events", false),
            ("hash=ab&account=01", false),
        ] {
            assert_eq!(
                parse_query(query).unwrap().matches("TransactionProcessed", &event),
                is_wanted,
                "{query}"
            );
        }
    }

    #[test]
    fn versions_are_compared_by_their_numbers() {
        assert!(is_newer("2.10.0", "2.9.0") && !is_newer("2.0.0", "2.0.0") && !is_newer("1.5.8", "2.0.0"));
    }
}
