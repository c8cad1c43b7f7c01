//! `bowline demo --story`: only the approved order reaches the contract, and its proof verifies without the node.

use std::sync::Arc;

use serde_json::Value;

use crate::node::bowline;
use crate::site::TestSite;

pub(crate) async fn demo(site: &TestSite) -> Value {
    bowline(&site.path(""), &["demo", "--story", "--data", "data", "--output", "json"]).await.json(0)
}

pub(crate) async fn the_demo_proves_an_approved_order_and_stops_a_rejected_one(site: Arc<TestSite>) {
    let shown = demo(&site).await;
    let calls = |story: &str| {
        shown[story]["steps"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|step| step["event_type"] == "contract.called")
            .count()
    };
    assert_eq!((calls("approved"), calls("rejected")), (1, 0), "{shown}");
    assert!(shown["counter"] == 700 && shown["webhooks"] == 1, "{shown}");
    assert!(shown["tampering_caught"].as_str().unwrap().contains("order.created"), "{shown}");
    bowline(&site.path(""), &["verify", "bundle", shown["bundle"].as_str().unwrap()]).await.must(0);
}
