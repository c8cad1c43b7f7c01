//! Tests the anchoring process without faults, on both kinds of contract.
//!
//! Faults are tested in `faults`, and crashes at each stage in `stages`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bowline_anchor::tables::{AnchorSendOrigin, AnchorSendState};
use bowline_anchor::{AnchorContractKind, AnchorDependencies, AnchorProgress};
use bowline_event_log::CorrectionRequest;
use bowline_runtime::{Clock, SystemClock};
use bowline_types::Timestamp;

use crate::rig::{AnchorFixture, new_stream};
use crate::support::{AnchorContractFixture, poll_until_some};

#[tokio::test]
async fn commitments_anchor_in_order_and_are_marked_when_final() {
    let rig = AnchorFixture::new().await;
    let one = new_stream();
    let other = new_stream();
    rig.commit(one, 3).await;
    rig.commit(other, 2).await;
    let running = rig.start();
    rig.wait_for_send_state(one, AnchorSendState::Mined).await;
    // The transaction is mined but has no confirmations yet.
    assert!(rig.rows(one).await.iter().all(|row| row.commitment.anchor.is_none()));
    let rows = rig.mine_until_anchored(one).await;
    rig.mine_until_anchored(other).await;
    let send = rows[0].send.clone().unwrap();
    let mark = rows[2].commitment.anchor.unwrap();
    assert_eq!((mark.chain_id, mark.tx_hash), (31_337, send.mined.unwrap().tx_hash));
    assert_eq!((send.origin, send.nonce, rows[0].shared_by), (AnchorSendOrigin::Own, Some(0), 5));
    assert!(send.transactions.is_empty() && send.call.is_empty(), "what is final needs no raw bytes");
    assert_eq!((rig.on_chain_count(one).await, rig.on_chain_count(other).await), (3, 2));
    // A later commitment continues the stream.
    rig.commit(one, 1).await;
    rig.mine_until_anchored(one).await;
    let status = running.handle.status().await.unwrap();
    assert_eq!((status.anchored, status.pending, status.under_way, status.trouble), (6, 0, 0, None));
    let chain = status.chain.unwrap();
    assert_eq!((chain.kind, chain.may_commit), (Some(AnchorContractKind::Bowline), Some(true)));
}

#[tokio::test]
async fn correction_is_anchored_after_the_corrected_commitment() {
    let rig = AnchorFixture::new().await;
    let stream = new_stream();
    let records = rig.commit(stream, 2).await;
    let corrected = records[0].commitment.batch_id;
    let correction = CorrectionRequest { batch_id: corrected, reason: "tried out".to_owned(), force: true };
    rig.commitments().correct(correction).await.unwrap();
    let _running = rig.start();
    let rows = rig.mine_until_anchored(stream).await;
    assert_eq!(rows.len(), 3);
    assert_eq!(rig.on_chain_count(stream).await, 3);
}

#[tokio::test]
async fn original_contract_accepts_anchors() {
    let rig = AnchorFixture::with_chain(AnchorContractFixture::original().await).await;
    let mut rig = rig;
    // Only its owner may anchor.
    rig.config.private_key = Some(bowline_types::Secret::new(crate::support::KEYS[0]));
    let stream = new_stream();
    let records = rig.commit(stream, 3).await;
    let running = rig.start();
    rig.mine_until_anchored(stream).await;
    let verified = running.handle.verify(records[1].commitment.batch_id).await.unwrap();
    assert!(verified.on_chain && verified.kind == AnchorContractKind::Original);
    running.kill().await;
    // Another store with the same commitments finds them there instead of sending them again.
    let sends = rig.tables().sends_of(records[0].commitment.batch_id).await.unwrap();
    assert_eq!((sends.len(), sends[0].origin), (1, AnchorSendOrigin::Own));
}

#[tokio::test]
async fn anchor_request_sends_immediately_and_waits() {
    let mut rig = AnchorFixture::new().await;
    rig.config.interval_secs = 3_600;
    rig.config.batch_threshold = 1_000;
    let stream = new_stream();
    let records = rig.commit(stream, 2).await;
    let running = rig.start();
    let id = records[0].commitment.batch_id;
    let unasked = running.handle.status().await.unwrap();
    assert_eq!((unasked.pending, unasked.under_way), (2, 0));
    let outcome = running.handle.anchor(id, Duration::from_secs(60)).await.unwrap();
    assert_eq!(outcome.progress, AnchorProgress::Mined);
    rig.mine_until_anchored(stream).await;
    let again = running.handle.anchor(id, Duration::from_secs(60)).await.unwrap();
    assert_eq!(again.progress, AnchorProgress::AlreadyAnchored);
    let verified = running.handle.verify(id).await.unwrap();
    assert!(verified.on_chain && verified.confirmations >= Some(1), "{verified:?}");
}

#[tokio::test]
async fn long_backlog_is_split_into_bounded_transactions() {
    let mut rig = AnchorFixture::new().await;
    rig.config.transaction_commitments_max = 25;
    let streams = [new_stream(), new_stream(), new_stream()];
    for stream in streams {
        rig.commit(stream, 40).await;
    }
    let _running = rig.start();
    for stream in streams {
        let rows = rig.mine_until_anchored(stream).await;
        assert!(rows.iter().all(|row| row.shared_by <= 25), "{:?}", rows[0].shared_by);
        assert_eq!(rig.on_chain_count(stream).await, 40);
    }
}

#[tokio::test]
async fn a_small_gas_limit_makes_smaller_transactions() {
    let mut rig = AnchorFixture::new().await;
    rig.config.gas_max = 300_000;
    let stream = new_stream();
    rig.commit(stream, 20).await;
    let _running = rig.start();
    let rows = rig.mine_until_anchored(stream).await;
    assert!(rows.iter().all(|row| row.shared_by < 10), "{}", rows[0].shared_by);
}

/// A system clock that counts its calls. Each anchoring round reads the clock to compute the age of the
/// backlog.
#[derive(Debug, Default)]
struct CountingClock(AtomicU64);

impl Clock for CountingClock {
    fn now(&self) -> Timestamp {
        self.0.fetch_add(1, Ordering::SeqCst);
        SystemClock.now()
    }
}

#[tokio::test]
async fn nothing_is_sent_before_it_is_due() {
    let mut rig = AnchorFixture::new().await;
    rig.config.interval_secs = 3_600;
    rig.config.batch_threshold = 3;
    let stream = new_stream();
    rig.commit(stream, 2).await;
    let clock = Arc::new(CountingClock::default());
    let dependencies =
        AnchorDependencies { clock: Arc::clone(&clock) as Arc<dyn Clock>, ..rig.dependencies() };
    let running = rig.start_with_dependencies(&rig.config, dependencies);
    poll_until_some(|| async { running.handle.status().await.unwrap().holder.map(drop) }).await;
    let height = rig.chain.anvil.height().await;
    // The lease reads the clock every few seconds. All other reads are rounds that find only two of the three
    // required commitments.
    let before = clock.0.load(Ordering::SeqCst);
    poll_until_some(|| async { (clock.0.load(Ordering::SeqCst) >= before + 12).then_some(()) }).await;
    assert_eq!((rig.on_chain_count(stream).await, rig.chain.anvil.height().await), (0, height));
    rig.commit(stream, 1).await;
    rig.mine_until_anchored(stream).await;
}
