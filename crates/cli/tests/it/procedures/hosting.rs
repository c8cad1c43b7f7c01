//! Runs `docs/runbooks/agents.md` against a live node that hosts agents.
//!
//! One agent is crashed beforehand, so that its message is a dead letter.

use std::os::unix::fs::symlink;
use std::path::Path;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_conformance::free_port;
use serde_json::json;

use super::{RunbookPage, RunbookSession};
use crate::client::TestApiClient;
use crate::node::{ADMIN_KEY, BINARY};
use crate::site::{TestEnvironment, until};

const PAGE: RunbookPage = RunbookPage {
    text: include_str!("../../../../../docs/runbooks/agents.md"),
    not_run_max: 1,
    run_min: 16,
    incidents: &[],
};

pub(crate) async fn every_block_of_the_agents_page_runs(site: Arc<TestEnvironment>) {
    let metrics = format!("127.0.0.1:{}", free_port());
    let settings = format!("agents:\n  enabled: true\n  metrics_address: {metrics}\n");
    let mut shift = RunbookSession::start_with(&site, site.node_spec("data").config(&settings)).await;
    symlink(BINARY, site.path("programs").join("caxton")).unwrap();
    let modules = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agents/modules");
    shift.set_placeholder("crates/agents/modules", modules.to_str().unwrap());
    shift.set_placeholder("localhost:9090", &metrics);
    let api = shift.node().await.api();
    let organization = shift.author.stream.tenant_id.to_string();
    crash_an_agent(&api.with_header("x-organization-id", &organization), &modules).await;
    shift.environment.extend([
        ("BOWLINE_ORGANIZATION", organization),
        // This address stays valid, because the page stops the node only after the last `caxton` command.
        ("CAXTON_API", api.address().to_owned()),
        ("CAXTON_TOKEN", ADMIN_KEY.to_owned()),
    ]);
    shift.run_page(&PAGE).await;
}

async fn crash_an_agent(api: &TestApiClient, modules: &Path) {
    let module = STANDARD.encode(std::fs::read(modules.join("crasher.wasm")).unwrap());
    let deployed =
        api.post("/api/v1/agents", json!({ "name": "crasher", "module": module }).to_string()).await;
    assert_eq!(deployed.status, 201, "{}", deployed.text);
    for (content, answer) in [(json!({ "how": "panic" }), "failure"), (json!("again"), "inform")] {
        let response =
            api.post("/api/v1/agents/crasher/invoke", json!({ "content": content }).to_string()).await;
        assert_eq!(response.json()["performative"], answer);
    }
    until(async || api.get("/api/v1/agent-dead-letters").await.json()["data"][0]["agent"] == "crasher").await;
}
