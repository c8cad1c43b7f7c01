//! Kills the anchoring process at each stage and starts another. Every commitment must end up on chain
//! exactly once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_anchor::tables::AnchorSendState;
use bowline_anchor::{AnchorStage, AnchorStageObserver};
use bowline_runtime::async_trait;
use serde_json::json;
use tokio::sync::Notify;

use crate::rig::{AnchorFixture, new_stream};

/// Blocks the process forever when it reaches a stage.
#[derive(Debug)]
struct StopAtStageObserver {
    stage: AnchorStage,
    has_reached: AtomicBool,
    stage_reached: Notify,
}

#[async_trait]
impl AnchorStageObserver for StopAtStageObserver {
    async fn reached(&self, step: AnchorStage) {
        if step == self.stage {
            self.has_reached.store(true, Ordering::SeqCst);
            self.stage_reached.notify_one();
            std::future::pending::<()>().await;
        }
    }
}

/// Starts a process and kills it at the given stage.
async fn run_and_kill_at(rig: &AnchorFixture, step: AnchorStage) {
    let stop = Arc::new(StopAtStageObserver {
        stage: step,
        has_reached: AtomicBool::new(false),
        stage_reached: Notify::new(),
    });
    let dying = rig.start_with(&rig.config, Some(Arc::clone(&stop) as Arc<dyn AnchorStageObserver>));
    let mining = async {
        loop {
            rig.chain.anvil.mine(1).await;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let there = tokio::time::timeout(Duration::from_secs(60), async {
        tokio::select! {
            () = stop.stage_reached.notified() => {}
            () = mining => {}
        }
    });
    there.await.unwrap_or_else(|_| panic!("{step:?} was never reached"));
    assert!(stop.has_reached.load(Ordering::SeqCst));
    dying.kill().await;
}

async fn assert_recovers_from_crash_at(step: AnchorStage) {
    let rig = AnchorFixture::new().await;
    let streams = [new_stream(), new_stream()];
    for stream in streams {
        rig.commit(stream, 2).await;
    }
    run_and_kill_at(&rig, step).await;
    let running = rig.start();
    for stream in streams {
        let rows = rig.mine_until_anchored(stream).await;
        assert_eq!(rows.len(), 2);
        // The contract rejects duplicates, so this count proves that each commitment was anchored once.
        assert_eq!(rig.on_chain_count(stream).await, 2, "{step:?}");
        for row in rows {
            let verified = running.handle.verify(row.commitment.commitment.batch_id).await.unwrap();
            assert!(verified.on_chain, "{step:?}");
            assert!(row.commitment.anchor.unwrap().tx_hash.is_some(), "{step:?}");
        }
    }
    let status = running.handle.status().await.unwrap();
    assert_eq!((status.pending, status.under_way, status.anchored), (0, 0, 4), "{step:?}");
    assert!(status.blocked.is_empty() && status.trouble.is_none(), "{step:?} {status:?}");
}

#[tokio::test]
async fn crash_at_any_stage_anchors_exactly_once() {
    for step in AnchorStage::ALL {
        assert_recovers_from_crash_at(step).await;
    }
}

#[tokio::test]
async fn rejected_transaction_is_replaced_by_smaller_ones() {
    let mut rig = AnchorFixture::new().await;
    rig.config.replace_after_secs = 1;
    let stream = new_stream();
    let records = rig.commit(stream, 20).await;
    run_and_kill_at(&rig, AnchorStage::Recorded).await;
    // Lower the block gas limit so that the estimated transaction no longer fits.
    rig.chain.anvil.call("evm_setBlockGasLimit", json!(["0x493e0"])).await;
    rig.chain.anvil.mine(1).await;
    let running = rig.start();
    rig.wait_for_problem(&running, "SEND_REFUSED").await;
    let rows = rig.mine_until_anchored(stream).await;
    assert!(rows.iter().all(|row| row.shared_by < 20) && rig.on_chain_count(stream).await == 20);
    let sends = rig.tables().sends_of(records[0].commitment.batch_id).await.unwrap();
    assert_eq!((sends[0].state, sends.len() > 1), (AnchorSendState::Void, true), "{sends:?}");
}
