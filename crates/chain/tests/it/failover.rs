//! Failover between nodes that have separate stores, and the settings that nodes of one chain must agree on.
//!
//! Tests that need to kill a process are in the CLI's `chain_failover`.

use std::sync::Arc;

use bowline_chain::{Block, BlockProducer, ChainHandle, Header, SignedHeader, StallCause};
use bowline_conformance::{TestDatabase, wait_until_true};
use serde_json::{Value, json};

use crate::follower::{has_problem, pay, wait_for_same_tip, wait_until_funded};
use crate::nodes::{
    ChainNodeFixture, RECEIVER, account_of, balance, config, height, listen, node_key, transfer, url,
};

fn is_final(node: &ChainHandle) -> bool {
    node.ledger().final_height() == height(node)
}

pub(crate) async fn a_demoted_node_forwards_its_pool_and_its_abandoned_blocks(database: Arc<TestDatabase>) {
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let first = listen(None).await;
    let second = listen(None).await;
    // The pool limit prevents the new sequencer from holding all transactions at once.
    let follows = config(json!({"mode": "follower", "peers": [url(&first)], "pool": {"account_limit": 8}}));
    let makes = config(json!({"peers": [url(&second)], "transactions_max": 4}));
    let old = one.start(&makes, Some(first)).await;
    wait_until_funded(&old).await;
    let new = two.start(&follows, Some(second)).await;
    pay(&old, 0).await;
    wait_for_same_tip(&old.handle, &new.handle).await;
    old.stop().await;
    {
        let (_node, handle) = one.open(&makes).await;
        for nonce in 1..=30 {
            handle.submit(transfer(nonce, 1)).await.unwrap();
        }
        let mut producer = BlockProducer::new(&handle);
        while balance(&handle, &RECEIVER) < 10 {
            producer.run_round().await.unwrap();
        }
    }
    new.handle.promote(true).await.unwrap();
    // This takes the nonce of the first abandoned transaction.
    new.handle.submit(transfer(1, 100)).await.unwrap();
    wait_until_true(async || balance(&new.handle, &RECEIVER) == 101).await;

    let old = one.start(&makes, None).await;
    wait_until_true(async || balance(&old.handle, &RECEIVER) == 130 && old.handle.pool().stats().size == 0)
        .await;
    wait_for_same_tip(&old.handle, &new.handle).await;
    old.stop().await;
    new.stop().await;
}

pub(crate) async fn a_block_is_final_once_enough_listed_followers_have_it(database: Arc<TestDatabase>) {
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let three = ChainNodeFixture::embedded(3).await;
    let unlisted = ChainNodeFixture::embedded(9).await;
    let server = listen(None).await;
    let route = format!("{}/chain/acknowledgements", url(&server));
    let follows = config(json!({"mode": "follower", "peers": [url(&server)], "min_followers": 2}));
    let makes = config(json!({"min_followers": 2}));
    let sequencer = one.start(&makes, Some(server)).await;
    wait_until_funded(&sequencer).await;
    pay(&sequencer, 0).await;
    let unlisted_node = unlisted.start(&follows, None).await;
    let first = two.start(&follows, None).await;
    wait_for_same_tip(&sequencer.handle, &unlisted_node.handle).await;

    let last = sequencer.handle.state().view().header().unwrap().header;
    let forged = json!({
        "follower": account_of(&node_key(3)), "height": last.height, "block": last.hash(), "signature": node_key(9).sign(&[0; 32]),
    });
    let counted = async || -> Vec<Value> {
        reqwest::Client::new().post(&route).json(&forged).send().await.unwrap().json().await.unwrap()
    };
    wait_until_true(async || !counted().await.is_empty()).await;
    let followers: Vec<Value> = counted().await.iter().map(|one| one["follower"].clone()).collect();
    assert_eq!(followers, [json!(first.handle.account())]);
    assert_eq!((sequencer.handle.ledger().final_height(), first.handle.ledger().final_height()), (0, 0));

    let second = three.start(&follows, None).await;
    let nodes = [&sequencer, &first, &second, &unlisted_node];
    wait_until_true(async || nodes.iter().all(|node| node.handle.ledger().final_height() == last.height))
        .await;

    second.stop().await;
    pay(&sequencer, 1).await;
    for node in [sequencer, first, unlisted_node] {
        node.stop().await;
    }
    let (_node, restarted) = one.open(&makes).await;
    assert!(restarted.ledger().final_height() == last.height && !is_final(&restarted));
}

pub(crate) async fn a_forced_promotion_first_fetches_the_blocks_of_other_followers(
    database: Arc<TestDatabase>,
) {
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let three = ChainNodeFixture::embedded(3).await;
    let first = listen(None).await;
    let second = listen(None).await;
    let follows = |peers: Value| config(json!({"mode": "follower", "peers": peers, "min_followers": 1}));
    let knows_one = follows(json!([url(&first)]));
    let knows_both = follows(json!([url(&first), url(&second)]));
    let sequencer = one.start(&config(json!({"followers": [account_of(&node_key(2))]})), Some(first)).await;
    wait_until_funded(&sequencer).await;
    let current = two.start(&knows_one, Some(second)).await;
    let lagging = three.start(&knows_both, None).await;
    wait_for_same_tip(&sequencer.handle, &lagging.handle).await;
    lagging.stop().await;
    for nonce in 0..10 {
        pay(&sequencer, nonce).await;
    }
    wait_until_true(async || is_final(&sequencer.handle)).await;
    let final_height = height(&sequencer.handle);
    sequencer.stop().await;

    let lagging = three.start(&knows_both, None).await;
    wait_until_true(async || lagging.handle.status().is_leading).await;
    assert_eq!(lagging.handle.promote(true).await.unwrap().height, final_height);
    wait_until_true(async || lagging.handle.ledger().final_height() == final_height).await;
    lagging.stop().await;
    current.stop().await;
}

pub(crate) async fn rules_version_activates_at_height_and_never_decreases(database: Arc<TestDatabase>) {
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let first = json!([{"version": 1, "height": 0}]);
    for (activations, until_height) in
        [(&first, 1), (&json!([]), 2), (&json!([{"version": 2, "height": 4}]), 4), (&first, 5)]
    {
        let (_node, handle) =
            one.open(&config(json!({"activations": activations, "heartbeat_secs": 0}))).await;
        let mut producer = BlockProducer::new(&handle);
        while height(&handle) < until_height {
            producer.run_round().await.unwrap();
        }
    }
    let server = listen(None).await;
    let follows = config(json!({"mode": "follower", "peers": [url(&server)]}));
    let sequencer = one.start(&config(json!({})), Some(server)).await;
    let follower = two.start(&follows, None).await;
    wait_until_true(async || height(&follower.handle) >= 5).await;
    let versions: Vec<u32> =
        (0..=5).map(|at| follower.handle.state().header_at(at).unwrap().header.schedule).collect();
    assert_eq!(versions, [1, 1, 1, 1, 2, 2]);
    follower.stop().await;
    sequencer.stop().await;
}

pub(crate) async fn an_unknown_rules_version_stops_the_node_and_asks_for_an_upgrade(
    database: Arc<TestDatabase>,
) {
    let problems = config(json!({"activations": [{"version": 99, "height": 5}]})).problems();
    assert!(problems.iter().any(|problem| problem.contains("upgrade")), "{problems:?}");
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let same_store = ChainNodeFixture::new(Arc::clone(&one.store), 1);
    {
        let (_node, handle) = one.open(&config(json!({"heartbeat_secs": 0}))).await;
        let mut producer = BlockProducer::new(&handle);
        producer.run_round().await.unwrap();
        let mut proposal = producer.propose().await.unwrap().unwrap();
        let header =
            SignedHeader::sign(Header { schedule: 99, ..proposal.block.header.header.clone() }, &node_key(1));
        proposal.block = Arc::new(Block { header, transactions: Vec::new() });
        let place = producer.record(&proposal).await.unwrap();
        producer.apply(proposal, place, std::time::Instant::now()).await.unwrap();
        handle.state().flush().unwrap();
    }
    let server = listen(None).await;
    let follows = config(json!({"mode": "follower", "peers": [url(&server)]}));
    let nodes = [
        (one.start(&config(json!({})), Some(server)).await, 2),
        (two.start(&follows, None).await, 1),
        (same_store.start(&config(json!({})), None).await, 1),
    ];
    for (node, last) in &nodes {
        wait_until_true(async || has_problem(node, "upgrade bowline")).await;
        assert_eq!(
            (node.handle.stalled().unwrap().cause, height(&node.handle)),
            (StallCause::Stopped, *last)
        );
    }
    for (node, _) in nodes {
        node.stop().await;
    }
}

pub(crate) async fn an_existing_chain_keeps_its_memory_limit(database: Arc<TestDatabase>) {
    let one = ChainNodeFixture::new(database.open().await, 1);
    let two = ChainNodeFixture::embedded(2).await;
    let sequencer = one.start(&config(json!({})), None).await;
    wait_until_funded(&sequencer).await;
    sequencer.stop().await;
    let server = listen(None).await;
    let follows = config(json!({"mode": "follower", "peers": [url(&server)], "wasm": {"pages_max": 16}}));
    let sequencer = one.start(&config(json!({"wasm": {"pages_max": 32}})), Some(server)).await;
    let follower = two.start(&follows, None).await;
    wait_for_same_tip(&sequencer.handle, &follower.handle).await;
    for node in [follower, sequencer] {
        assert_eq!(node.handle.rules().pages_max, 64);
        node.stop().await;
    }
}
