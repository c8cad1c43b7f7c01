//! An event's values cannot change the structure of a webhook's URL or body.
//!
//! Each test sends to a local receiver and inspects what arrives.

use bowline_deliveries::{
    ActionValidationContext, AllowedTemplateVariables, DeliveryService, TestSendAction, TestSendResult,
};
use bowline_types::TenantId;
use serde_json::{Value, json};

use crate::owners::TEST_KIND;
use crate::receiver::{MockReceiver, MockReply};
use crate::rig::{DeliveryFixture, config};
use crate::test_store::TestEngine;

async fn start() -> (DeliveryFixture, DeliveryService, MockReceiver) {
    let rig = DeliveryFixture::new(TestEngine::Sqlite).await;
    let deliveries = rig.deliveries(config(), "worker");
    (rig, deliveries, MockReceiver::start(|_, _| MockReply::status(200)).await)
}

async fn send(deliveries: &DeliveryService, config: Value, value: &str) -> TestSendResult {
    let action = TestSendAction::Given { kind: TEST_KIND, action_type: "rest".to_owned(), config };
    deliveries
        .test_send(TenantId::random(), action, Some(json!({"v": value, "nothing": null})))
        .await
        .unwrap()
}

#[tokio::test]
async fn empty_template_value_in_url_path_segment_fails_the_delivery() {
    let (_rig, deliveries, receiver) = start().await;
    let delete = |path: &str| json!({"method": "DELETE", "url": receiver.url(&format!("/items/{path}"))});
    for path in [
        "{{ gone }}",
        "{{ v }}?a=1",
        "{{ nothing }}/x",
        "{{ gone | upper }}.json",
        "{{ gone | default('') }}",
    ] {
        assert_eq!(send(&deliveries, delete(path), "").await.code, Some("TEMPLATE_FAILED"), "{path}");
    }
    assert_eq!(receiver.count(), 0);
    send(&deliveries, delete("7{{ '.json' if v else '' }}?expand={{ gone | default('') }}"), "").await;
    assert_eq!(receiver.received()[0].path, "/items/7?expand=");
}

#[tokio::test]
async fn a_body_is_escaped_for_its_content_type() {
    let (_rig, deliveries, receiver) = start().await;
    let multipart = "multipart/form-data; boundary=\"b\"";
    for (content_type, template, value, expected) in [
        (
            "application/x-www-form-urlencoded; charset=utf-8",
            "a={{ v }}",
            "x&to=boss",
            Some("a=x%26to%3Dboss"),
        ),
        (
            "application/x-www-form-urlencoded",
            r#"{"a":"{{ v }}","b":true}"#,
            "x&to=boss",
            Some("a=x%26to%3Dboss&b=true"),
        ),
        ("application/soap+xml", "<a b='{{ v }}'/>", "'<&\u{1}", Some("<a b='&#39;&lt;&amp;\u{fffd}'/>")),
        ("Text/XML", "<![CDATA[{{ v }}]]>", "a&b", Some("<![CDATA[a&b]]>")),
        ("text/xml", "<![CDATA[{{ v }}]]>", "]]><b>", Some("<![CDATA[]]>]]&gt;&lt;b&gt;<![CDATA[]]>")),
        (multipart, "--b\r\nA: {{ v }}\r\n\r\n{{ v }}", "\"\n", Some("--b\r\nA: %22%0A\r\n\r\n\"\n")),
        (multipart, "--b\r\n\r\n{{ v }}", "\r\n--b", None),
        ("text/plain", "{{ v }}", "<&", Some("<&")),
        ("text/plain", "{{ v }}", "", Some("")),
    ] {
        let config =
            json!({"url": receiver.url("/"), "headers": {"Content-Type": content_type}, "body": template});
        let sent = send(&deliveries, config, value).await;
        assert_eq!(sent.code, expected.is_none().then_some("TEMPLATE_FAILED"), "{sent:?}");
        let Some(expected) = expected else { continue };
        let received = receiver.received().pop().unwrap();
        assert_eq!(received.body, expected);
        assert_eq!(received.header("content-length"), expected.len().to_string());
    }
}

#[tokio::test]
async fn an_unknown_filter_is_rejected_unless_it_is_already_stored() {
    let (rig, deliveries, receiver) = start().await;
    for setting in ["body", "ordering_key_template"] {
        let config = json!({"url": receiver.url("/"), setting: "{{ v | nope }}"});
        let check = |names| {
            deliveries.action_rules().check(
                ActionValidationContext { tenant_id: rig.tenant_id, template_names: names },
                "rest",
                &config,
                None,
            )
        };
        assert_eq!(check(AllowedTemplateVariables::Any)[0].problem, "unknown filter `nope`");
        assert_eq!(check(AllowedTemplateVariables::Stored), []);
    }
}
