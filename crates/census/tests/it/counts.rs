//! Tests of the census table's contents after a projector has run.

use std::sync::Arc;
use std::time::Duration;

use bowline_census::tables::{CensusTotals, EventTypeCount, page};
use bowline_census::{CensusProjection, FOLLOWER};
use bowline_conformance::events::{append, draft, new_stream, signed};
use bowline_conformance::{TestDatabase, wait_until_true, within_deadline};
use bowline_projection::{Projector, ProjectorSettings};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::EventLogStore;
use bowline_types::StreamId;

/// Appends an event of each of these types.
async fn append_types(store: &Arc<dyn EventLogStore>, stream: StreamId, types: &[&str]) {
    let event = |name: &&str| signed(bowline_ves::Draft { event_type: (*name).to_owned(), ..draft(stream) });
    append(store, types.iter().map(event).collect()).await;
}

/// Runs a projector until its cursor is at `number`.
async fn project_to(store: &Arc<dyn EventLogStore>, stream: StreamId, number: u64) {
    let settings =
        ProjectorSettings { poll: Duration::from_millis(10), lease_ttl: Duration::from_millis(300) };
    let shutdown = ShutdownSignal::new();
    let projector = Projector::new(CensusProjection, Arc::clone(store), Arc::new(SystemClock), settings);
    let run = tokio::spawn(projector.run(shutdown.clone()));
    wait_until_true(async || store.cursor(FOLLOWER, stream).await.unwrap() == number).await;
    shutdown.begin();
    within_deadline(run).await.unwrap();
}

fn row(event_type: &str, events: u64, first: u64, last: u64) -> EventTypeCount {
    EventTypeCount { event_type: event_type.to_owned(), events, first, last }
}

pub(crate) async fn every_event_is_counted_once_under_its_type(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let other = new_stream();
    append_types(&store, stream, &["b", "a", "b"]).await;
    append_types(&store, other, &["c"]).await;
    project_to(&store, stream, 3).await;
    append_types(&store, stream, &["Z", "a"]).await;
    project_to(&store, stream, 5).await;
    project_to(&store, other, 1).await;

    let engine = store.engine();
    let all = page(&engine, stream, String::new(), 9).await.unwrap();
    assert_eq!(all, [row("Z", 1, 4, 4), row("a", 2, 2, 5), row("b", 2, 1, 3)]);
    assert_eq!(page(&engine, stream, "Z".to_owned(), 1).await.unwrap(), all[1..2]);
    let totals = CensusTotals::read(store.as_ref()).await.unwrap();
    assert_eq!(totals, CensusTotals { counted: 6, projected: 6 });
}

pub(crate) async fn a_rebuild_gives_the_same_counts(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    append_types(&store, stream, &["a", "b", "a"]).await;
    project_to(&store, stream, 3).await;
    let engine = store.engine();
    let before = page(&engine, stream, String::new(), 9).await.unwrap();
    database.execute("UPDATE census SET events = 9 WHERE event_type = 'a'").await;
    Projector::rebuild(store.as_ref(), &CensusProjection).await.unwrap();
    assert_eq!(page(&engine, stream, String::new(), 9).await.unwrap(), []);
    project_to(&store, stream, 3).await;
    assert_eq!(page(&engine, stream, String::new(), 9).await.unwrap(), before);
}
