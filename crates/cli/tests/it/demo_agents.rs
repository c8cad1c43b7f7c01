//! Tests `bowline demo --agents`: a round of bidding (the contract net protocol), a crash, a restart, and the
//! proof that the demo writes.

use std::sync::Arc;

use serde_json::json;

use crate::node::bowline;
use crate::site::TestEnvironment;

pub(crate) async fn agents_demo_covers_bidding_crash_and_proof(site: Arc<TestEnvironment>) {
    let words = ["demo", "--agents", "--quiet", "--data", "data", "--output", "json"];
    let report = bowline(&site.path(""), &words).await.json(0);
    let offers = report["proposals"].as_array().unwrap();
    let cost = |offer: &serde_json::Value| offer["cost"].as_str().unwrap().parse::<u64>().unwrap();
    let lowest = offers.iter().map(cost).min().unwrap();
    let has_won = offers.iter().any(|offer| offer["agent"] == report["winner"] && cost(offer) == lowest);
    assert!(offers.len() == 3 && has_won, "{report}");

    assert_eq!((&report["crashes"], &report["restarts"]), (&json!(1), &json!(1)), "{report}");
    let trace = report["trace"].as_array().unwrap().iter();
    let outcomes: Vec<&str> = trace.map(|step| step["outcome"].as_str().unwrap()).collect();
    assert_eq!(outcomes, ["dead", "answered", "handled", "answered"]);

    assert!(
        report["proven_messages"].as_u64().unwrap() > 12 && report["tampering_caught"].is_string(),
        "{report}"
    );
    bowline(&site.path(""), &["verify", "export", report["export"].as_str().unwrap(), "--unpinned"])
        .await
        .assert_exit_code(0);
}
