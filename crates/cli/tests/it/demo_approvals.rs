//! Tests `bowline demo --approvals`: a purchase with all the steps that the demo advertises, and its proof as
//! a file and as an HTML page.

use std::sync::Arc;

use serde_json::json;

use crate::node::bowline;
use crate::site::TestEnvironment;

pub(crate) async fn approvals_demo_approves_and_proves_a_purchase(site: Arc<TestEnvironment>) {
    let words = ["demo", "--approvals", "--quiet", "--data", "data", "--output", "json"];
    let report = bowline(&site.path(""), &words).await.json(0);
    let steps = report["steps"].as_array().unwrap();
    // The steps are creation, a document, submission, a vote, a missed deadline, and two more votes.
    assert_eq!((&report["status"], steps.len()), (&json!("APPROVED"), 7), "{report}");
    assert_eq!((&steps[5]["actor"], &steps[5]["on_behalf_of"]), (&json!("Eve"), &json!("Bob")));
    assert!(report["tampering_caught"].as_str().is_some_and(|caught| caught.contains("event 1")), "{report}");

    let proof = report["proof"].as_str().unwrap();
    let words = ["verify", "approval", proof, "--html", "page.html", "--unpinned"];
    bowline(&site.path(""), &words).await.assert_exit_code(0);
    let page = std::fs::read_to_string(site.path("page.html")).unwrap();
    for part in ["<h1>A printer</h1>", "Eve for Bob", "offer.txt", "bowline verify approval"] {
        assert!(page.contains(part), "{part}: {page}");
    }
    assert!(!page.contains("<script"), "{page}");
}
