//! `bowline demo --story`: only the approved order reaches the contract, and its proof verifies without the node.

use std::sync::Arc;

use serde_json::Value;

use crate::node::bowline;
use crate::site::TestEnvironment;

pub(crate) async fn run_story_demo(site: &TestEnvironment) -> Value {
    bowline(&site.path(""), &["demo", "--story", "--data", "data", "--output", "json"]).await.json(0)
}

pub(crate) async fn the_demo_proves_an_approved_order_and_stops_a_rejected_one(site: Arc<TestEnvironment>) {
    let report = run_story_demo(&site).await;
    let calls = |story: &str| {
        report[story]["steps"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|step| step["event_type"] == "contract.called")
            .count()
    };
    assert_eq!((calls("approved"), calls("rejected")), (1, 0), "{report}");
    assert!(report["counter"] == 700 && report["webhooks"] == 1, "{report}");
    assert!(report["tampering_caught"].as_str().unwrap().contains("order.created"), "{report}");
    bowline(&site.path(""), &["verify", "bundle", report["bundle"].as_str().unwrap(), "--unpinned"])
        .await
        .assert_exit_code(0);
}
