//! Tests that the cost of a round does not depend on the number of commitments already anchored.
//!
//! Large numbers of streams or pending commitments are not covered, because the backlog counts read one index
//! entry for each.

use std::sync::Arc;

use bowline_anchor::tables::{AnchorFilter, AnchorSendChange};
use bowline_conformance::events::at;
use bowline_conformance::{FILLED_ROWS, TestDatabase, TestEngine};
use bowline_store::{EventLogStore, Lease};
use bowline_types::StreamId;

use super::given::{
    TARGET, counts, create_commitments, mined, open_with_lease, pending_of, record_anchored_send, send,
    tables,
};

/// Creates a stream with many anchored commitments, each in its own transaction, followed by one pending commitment.
async fn stream_with_many_anchors(database: &TestDatabase) -> (StreamId, Lease) {
    let (store, lease) = open_with_lease(database).await;
    let (stream, ids) = create_commitments(&store, &[1]).await;
    record_anchored_send(&store, &lease, send(ids, 1), 1).await;
    store.close().await;
    drop(store);
    // Copy `n` has the same ID in all three tables.
    let id = match database.engine() {
        TestEngine::Sqlite => "CAST(printf('%016d', n) AS BLOB)",
        TestEngine::Postgres => "md5(n::text)::uuid",
    };
    let void = format!("n = {FILLED_ROWS}");
    let anchored_at = format!("CASE WHEN n < {FILLED_ROWS} THEN anchored_at END");
    let chain_id = format!("CASE WHEN n < {FILLED_ROWS} THEN chain_id END");
    let commitments = [
        ("batch_id", id),
        ("chain_position", "chain_position + n"),
        ("sequence_start", "sequence_start + n"),
        ("sequence_end", "sequence_end + n"),
        ("anchored_at", anchored_at.as_str()),
        ("chain_id", chain_id.as_str()),
    ];
    database.fill("ves_commitments", &commitments).await;
    database.fill("anchor_sends", &[("send_id", id), ("nonce", "nonce + n"), ("tx_hash", "{hash}")]).await;
    database.fill("anchors", &[("send_id", id), ("batch_id", id), ("void", void.as_str())]).await;
    (stream, lease)
}

pub(crate) async fn anchoring_reads_a_bounded_number_of_rows_despite_many_earlier_anchors(
    database: Arc<TestDatabase>,
) {
    let (stream, lease) = stream_with_many_anchors(&database).await;
    let round = move |store: Arc<dyn EventLogStore>| async move {
        let anchors = tables(&store);
        assert_eq!(anchors.anchor_target().await.unwrap(), Some(TARGET));
        assert_eq!(anchors.pending_streams(9).await.unwrap().len(), 1);
        let sent = send(pending_of(&store, stream).await, 2);
        let send_id = sent.send_id;
        let batch_id = sent.batch_ids[0];
        anchors.record_send(&lease, sent).await.unwrap();
        assert_eq!(anchors.live_sends().await.unwrap().len(), 1);
        assert_eq!(counts(&store).await, (0, 1, u64::from(FILLED_ROWS)));
        anchors.change_send(&lease, send_id, AnchorSendChange::Mined(mined(2)), at(40)).await.unwrap();
        anchors.change_send(&lease, send_id, AnchorSendChange::Anchored, at(50)).await.unwrap();
        assert_eq!(anchors.sends_of(batch_id).await.unwrap().len(), 2);
    };
    database.assert_bounded_reads("a round", round).await;
    let compare = move |store: Arc<dyn EventLogStore>| async move {
        let anchors = tables(&store);
        let ends = anchors.latest_anchored_commitments(None, 9).await.unwrap();
        assert_eq!(ends[0].position, u64::from(FILLED_ROWS) + 1);
        let page = AnchorFilter { stream, after: u64::from(FILLED_ROWS) / 2, limit: 10 };
        let rows = anchors.anchor_rows(page).await.unwrap();
        assert_eq!(rows.iter().filter(|row| row.shared_by == 1).count(), 10);
    };
    database.assert_bounded_reads("a comparison with the contract", compare).await;
}
