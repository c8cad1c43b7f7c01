//! Tests the daily credit budget. Writes wait for the next day, even across restarts, while anchors continue.
//!
//! The tests control the bridge's clock.

use bowline_runtime::ManualClock;
use bowline_types::Timestamp;

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn exhausted_daily_budget_defers_payments_but_not_anchors() {
    let day = |number: i64| Timestamp::from_micros(number * 86_400_000_000);
    let clock = Arc::new(ManualClock::at(day(20_000)));
    let fixture = BridgeFixture { clock: clock.clone(), ..BridgeFixture::start(100, 10_000).await };
    let mut config = Config { write_metadata: false, outbox_max: 2, ..fixture.config() };
    config.credits.daily_budget = 20;
    config.credits.check_secs = 1;
    // Operations stop at 16 credits, and a payment costs 3. The remaining ones fill the outbox.
    fixture.blocks.add(&[&[1, 2, 3, 4, 5, 6, 7, 8].map(pay)]);
    let running = fixture.run(&config, fixture.dir.path()).await;
    running.wait_for_stats("the budget is exhausted", |stats| stats.budget_exhausted).await;
    running.kill().await;

    let running = fixture.run(&config, fixture.dir.path()).await;
    fixture.blocks.add(&[&[pay(9)]]);
    let stats = running
        .wait_for_stats("block 2 is anchored", |stats| stats.budget_exhausted && stats.last_anchor.is_some())
        .await;
    assert_eq!((stats.height, stats.spent_today, fixture.payments()), (1, 16, vec![1, 2, 3, 4, 5]));

    clock.set(day(20_001));
    let stats = running.wait_until_idle(&fixture).await;
    assert_eq!((stats.budget_exhausted, stats.spent_today, stats.failed), (false, 12, 0));
    assert_eq!(fixture.payments(), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn payment_to_a_missing_account_is_not_sent() {
    let fixture = BridgeFixture::start(100, 10_000).await;
    let mut lost = pay(7);
    if let BridgeOperation::SendTokens { to, .. } = &mut lost {
        *to = address("bob.acme/missing");
    }
    fixture.blocks.add(&[&[lost], &[pay(5)]]);
    let running = fixture.run_default().await;
    assert_eq!((running.wait_until_idle(&fixture).await.failed, fixture.payments()), (1, vec![5]));
    let letters = running.bridge.dead_letters(None, 10).await.unwrap();
    assert!(letters[0].problem.contains("acc://bob.acme/missing does not exist"), "{letters:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_writes_cannot_spend_the_budget_reserved_for_payments() {
    let clock = Arc::new(ManualClock::at(Timestamp::from_micros(1 << 50)));
    let fixture = BridgeFixture { clock, ..BridgeFixture::start(100, 10_000).await };
    let mut config = Config { anchor_every_blocks: 0, ..fixture.config() };
    config.credits.daily_budget = 20;
    (0..20).for_each(|_| fixture.blocks.add(&[&[], &[], &[], &[]]));
    let running = fixture.run(&config, fixture.dir.path()).await;
    let stats = running.wait_for_stats("the budget is exhausted", |stats| stats.budget_exhausted).await;
    assert!(stats.spent_today <= 10, "{stats:?}");
    fixture.blocks.add(&[&[pay(7)]]);
    until("the payment is sent", async || (fixture.payments() == [7]).then_some(())).await;
}
