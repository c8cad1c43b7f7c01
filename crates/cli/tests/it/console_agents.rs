//! Tests the console's agent pages in a real browser: a module is uploaded, and its agent responds, fails and
//! is suspended.
//!
//! The agent's text is hostile markup and must be rendered as plain text. The test also views the agent's
//! conversation and resends a dead letter.

use std::path::Path;
use std::sync::Arc;

use serde_json::{Value, json};

use crate::browser::{Browser, FIND_PAGE_PROBLEMS_SCRIPT, PHONE_WIDTH_PX};
use crate::console::HOSTILE_MARKUP;
use crate::node::ADMIN_KEY;
use crate::site::{TestEnvironment, until};

/// The settings of a node that hosts agents.
pub(crate) const AGENT_SETTINGS: &str = "agents:\n  enabled: true\n";

/// An agent that echoes the message it receives, and panics on request.
const CRASHER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../agents/modules/crasher.wasm");

const AGENT_PAGE: &str = "#/agent?id=crasher";

/// Follows the link from a response to its conversation.
const FOLLOW_CONVERSATION_SCRIPT: &str = "[...document.querySelectorAll('main a')]
    .find((one) => one.textContent === 'View conversation').click()";

/// Sends a message to the agent from its page, and waits until the page contains the expected text.
async fn invoke_from_page(browser: &mut Browser, content: &Value, expected_text: &str) {
    browser.open(AGENT_PAGE, "crasher").await;
    browser.evaluate("document.querySelector('main details').open = true").await;
    browser.fill("content", &content.to_string()).await;
    browser.click_button("Send").await;
    browser.until_text(expected_text).await;
    assert_eq!(browser.evaluate(FIND_PAGE_PROBLEMS_SCRIPT).await, json!([]));
}

pub(crate) async fn console_deploys_invokes_and_suspends_agent(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(AGENT_SETTINGS).start().await;
    let api = node.api();
    let mut browser = Browser::start(&site);
    browser.set_screen_width(PHONE_WIDTH_PX).await;
    browser.sign_in(&node, ADMIN_KEY).await;
    browser.open("#/agents", "Agents").await;
    browser.choose_file(Path::new(CRASHER)).await;
    browser.until("document.querySelector('[name=name]')?.value === 'crasher'").await;
    browser.click_button("Deploy").await;
    browser.until_text("crasher version 1").await;

    invoke_from_page(&mut browser, &json!({ "text": HOSTILE_MARKUP }), HOSTILE_MARKUP).await;
    browser.evaluate(FOLLOW_CONVERSATION_SCRIPT).await;
    browser.until_heading("Conversation").await;
    // The request and its response are each drawn as an arrow.
    browser.until("document.querySelectorAll('main svg .line').length === 2").await;
    assert_eq!(browser.evaluate(FIND_PAGE_PROBLEMS_SCRIPT).await, json!([]));

    invoke_from_page(&mut browser, &json!({ "how": "panic" }), "handler_failed").await;
    browser.until("document.querySelector('.log .error') !== null").await;
    until(async || api.get("/api/v1/agent-dead-letters").await.json()["data"][0]["agent"] == "crasher").await;
    browser.open("#/cascades", "Failure cascades").await;
    browser.until_text("No downstream failures.").await;
    browser.open("#/undelivered", "Undelivered messages").await;
    browser.click_button("Resend").await;
    browser.until_text("1 message requeued.").await;

    browser.open(AGENT_PAGE, "crasher").await;
    browser.click_button("Suspend").await;
    browser.until("document.querySelector('h1').innerText === 'crasher suspended'").await;
    assert_eq!(api.get("/api/v1/agents/crasher").await.json()["state"], "suspended");
    browser
        .until("[...document.querySelectorAll('button')].some((one) => one.textContent === 'Resume')")
        .await;
    browser.click_button("Resume").await;
    browser
        .until("document.querySelector('h1').innerText.match(/^crasher (loaded|running)$/) !== null")
        .await;
    assert_eq!(browser.call("faults", json!({})).await, json!([]));
}
