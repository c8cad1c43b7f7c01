//! Tests email delivery against a third-party mail server, `aiosmtpd` from PyPI, which prints each message it
//! accepts.
//!
//! Each test starts and kills its own server. No traffic leaves this machine.

use std::process::Stdio;

use bowline_conformance::free_port;
use bowline_deliveries::{Config, TestSendAction, TestSendResult};
use bowline_types::{Secret, TenantId};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::owners::TEST_KIND;
use crate::rig::{config, deliveries, with_deadline};
use crate::test_store::{TestEngine, new_database};

/// Prints its port, and then a line for each email.
const SERVER: &str = r#"
import asyncio, email, email.policy, json, ssl, sys
from aiosmtpd.smtp import SMTP

greylisted = set()

class Mailboxes:
    stalls = False

    async def handle_QUIT(self, server, session, envelope):
        if self.stalls:
            await asyncio.Event().wait()
        return "221 Bye"

    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("nobody@"):
            return "550 5.1.1 there is no such mailbox"
        if address.startswith("busy@"):
            return "451 4.3.2 come again later"
        if address.startswith("grey@") and address not in greylisted:
            greylisted.add(address)
            return "450 4.2.0 greylisted"
        self.stalls = address.startswith("stall@")
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        told = {"from": envelope.mail_from, "to": envelope.rcpt_tos, "subject": str(message["subject"]),
                "id": str(message["message-id"]), "headers": len(message.keys()), "body": message.get_content()}
        told.update(tls=session.ssl is not None, ehlo=session.host_name)
        print(json.dumps(told), flush=True)
        return "250 taken"

async def main():
    loop = asyncio.get_running_loop()
    tls = None
    if sys.argv[1:]:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(sys.argv[1])
    made = lambda: SMTP(Mailboxes(), hostname="localhost", loop=loop, tls_context=tls)
    server = await loop.create_server(made, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()

asyncio.run(main())
"#;

/// The mail server process, which is killed on drop.
struct MailServer {
    _process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    port: String,
}

impl MailServer {
    async fn start() -> Self {
        Self::start_with(None).await
    }

    /// Offers STARTTLS if it is given a file with a certificate and its key.
    async fn start_with(identity: Option<&std::path::Path>) -> Self {
        let python = bowline_conformance::from_xtask("BOWLINE_TEST_PYTHON");
        let mut command = Command::new(python);
        command
            .args(["-c", SERVER])
            .args(identity)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let port = with_deadline(lines.next_line()).await.unwrap().expect("the mail server did not start");
        Self { _process: process, lines, port }
    }

    async fn next_email(&mut self) -> Value {
        serde_json::from_str(&with_deadline(self.lines.next_line()).await.unwrap().unwrap()).unwrap()
    }

    fn settings(&self) -> Config {
        let smtp_url = Some(Secret::new(format!("smtp://127.0.0.1:{}", self.port)));
        Config { smtp_url, smtp_from: Some("Bowline <events@mail.example>".to_owned()), ..config() }
    }
}

async fn send(config: Config, to: &str) -> TestSendResult {
    send_event(config, to, json!({"tag1": "7\r\nBcc: victim@x.example", "score": 12})).await
}

async fn send_event(config: Config, to: &str, event: Value) -> TestSendResult {
    let place = new_database(TestEngine::Sqlite).await;
    let deliveries = deliveries(place.open().await, config);
    let settings = json!({
        "to": [to], "subject_template": "score of {{ tag1 }}", "body_template": "It is {{ score }}.\nSincerely, é",
    });
    let which = TestSendAction::Given { kind: TEST_KIND, action_type: "email".to_owned(), config: settings };
    deliveries.test_send(TenantId::random(), which, Some(event)).await.unwrap()
}

#[tokio::test]
async fn email_is_delivered_without_header_injection() {
    let mut server = MailServer::start().await;
    let sent = send(server.settings(), "Ann <ann@x.example>").await;
    assert_eq!((sent.status, sent.response.as_deref()), ("success", Some("taken")), "{sent:?}");
    assert_eq!(sent.destination, format!("127.0.0.1:{}", server.port));
    let email = server.next_email().await;
    assert_eq!((&email["from"], &email["to"]), (&json!("events@mail.example"), &json!(["ann@x.example"])));
    assert_eq!(email["subject"], json!("score of 7  Bcc: victim@x.example"));
    assert_eq!(
        email["id"],
        json!(format!("<{}@mail.example>", sent.job_id)),
        "a repetition is recognized by it"
    );
    assert_eq!(email["body"].as_str().unwrap().replace("\r\n", "\n").trim_end(), "It is 12.\nSincerely, é");
}

#[tokio::test]
async fn smtp_failures_are_reported_with_error_codes() {
    let server = MailServer::start().await;
    for (to, status) in [("nobody@x.example", "550"), ("busy@x.example", "451")] {
        let refused = send(server.settings(), to).await;
        assert_eq!(refused.code, Some("SMTP"), "{refused:?}");
        assert!(refused.error.unwrap().contains(status));
    }
    let none = send(config(), "ann@x.example").await;
    assert_eq!(none.code, Some("SMTP_SERVER_MISSING"), "{none:?}");
    let unreachable_config = Config {
        smtp_url: Some(Secret::new(format!("smtp://127.0.0.1:{}", free_port()))),
        ..server.settings()
    };
    assert_eq!(send(unreachable_config, "ann@x.example").await.code, Some("CONNECT"));
}

mod external {
    use std::time::Duration;

    use bowline_deliveries::tables::{BreakerSettings, JobState};

    use super::*;
    use crate::rig::{DeliveryFixture, RunningWorkers, on_both, wait_until};

    on_both!(each_recipient_gets_the_email_once);

    async fn each_recipient_gets_the_email_once(engine: TestEngine) {
        let rig = DeliveryFixture::new(engine).await;
        let mut server = MailServer::start().await;
        let to = ["nobody@x.example", "grey@x.example", "ann@x.example"];
        let settings = json!({"to": to, "subject_template": "a", "body_template": "b"});
        // If the partial delivery counted as a failure, this breaker would block the retry.
        let breaker = BreakerSettings { failure_threshold: 1, ..BreakerSettings::default() };
        let job = rig
            .enqueue_jobs(&rig.create_owner_with(rig.tenant_id, "email", settings, breaker).await, 1)
            .await[0];
        let workers = RunningWorkers::start(&rig.deliveries(server.settings(), "worker"));
        assert_eq!(server.next_email().await["to"], json!(["ann@x.example"]));
        wait_until("the first attempt", || async { rig.attempts(job).await.len() == 1 }).await;
        rig.advance_clock(Duration::from_secs(5));
        assert_eq!(server.next_email().await["to"], json!(["grey@x.example"]));
        rig.wait_for_state(job, JobState::Succeeded).await;
        let attempts = rig.attempts(job).await;
        assert!(attempts[0].error_message.as_ref().unwrap().starts_with("SMTP_PARTIAL"), "{attempts:?}");
        assert!(attempts[1].response_data.as_ref().unwrap().contains("not sent to nobody@"), "{attempts:?}");
        workers.stop().await;
        rig.close().await;
    }

    #[tokio::test]
    async fn starttls_is_used_when_offered_and_verified_when_required() {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [identity.cert.pem(), identity.signing_key.serialize_pem()].concat()).unwrap();
        let mut server = MailServer::start_with(Some(file.path())).await;
        for (suffix, tls) in [("", Some(true)), ("?tls=none", Some(false)), ("?tls=required", None)] {
            let smtp_url = Some(Secret::new(format!("smtp://127.0.0.1:{}{suffix}", server.port)));
            let sent = send(Config { smtp_url, ..server.settings() }, "ann@x.example").await;
            assert_eq!(sent.code, tls.is_none().then_some("CONNECT"), "{sent:?}");
            let Some(tls) = tls else { continue };
            let email = server.next_email().await;
            let name = email["ehlo"].as_str().unwrap();
            assert!(email["tls"] == tls && name.contains('.') && !name.starts_with('['), "{email}");
        }
    }

    #[tokio::test]
    async fn delivery_succeeds_when_server_stalls_on_quit() {
        let server = MailServer::start().await;
        assert_eq!(
            with_deadline(Box::pin(send(server.settings(), "stall@x.example"))).await.status,
            "success"
        );
    }

    #[tokio::test]
    async fn values_cannot_inject_encoded_words_or_message_terminators() {
        let mut server = MailServer::start().await;
        let subject = "=?utf-8?q?urgent?= é".repeat(4);
        send_event(server.settings(), "ann@x.example", json!({"tag1": subject, "score": "1\r.\r2"})).await;
        let email = server.next_email().await;
        assert_eq!(email["subject"], format!("score of {subject}"));
        assert!(
            email["body"].as_str().unwrap().replace("\r\n", "\n").starts_with("It is 1\n.\n2."),
            "{email}"
        );
    }
}
