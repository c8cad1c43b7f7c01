//! Emails to a mail server that this project did not write: `aiosmtpd` from PyPI, which tells what it took.
//!
//! Each test has a server of its own, which is killed with it; nothing leaves this machine.

use std::process::Stdio;

use bowline_conformance::free_port;
use bowline_deliveries::{Config, TestAttempt, TestSend};
use bowline_types::{Secret, TenantId};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

use crate::owners::TEST_KIND;
use crate::rig::{config, deliveries, soon};
use crate::test_store::{Engine, TestStore};

/// Prints its port, and then a line for each email.
const SERVER: &str = r#"
import asyncio, email, email.policy, json
from aiosmtpd.smtp import SMTP

class Mailboxes:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("nobody@"):
            return "550 5.1.1 there is no such mailbox"
        if address.startswith("busy@"):
            return "451 4.3.2 come again later"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        message = email.message_from_bytes(envelope.content, policy=email.policy.default)
        told = {"from": envelope.mail_from, "to": envelope.rcpt_tos, "subject": str(message["subject"]),
                "id": str(message["message-id"]), "headers": len(message.keys()), "body": message.get_content()}
        print(json.dumps(told), flush=True)
        return "250 taken"

async def main():
    loop = asyncio.get_running_loop()
    made = lambda: SMTP(Mailboxes(), hostname="localhost", loop=loop)
    server = await loop.create_server(made, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()

asyncio.run(main())
"#;

/// The server; it is killed with its value.
struct MailServer {
    _process: Child,
    lines: Lines<BufReader<ChildStdout>>,
    port: String,
}

impl MailServer {
    async fn start() -> Self {
        let python = bowline_conformance::from_xtask("BOWLINE_TEST_PYTHON");
        let mut command = Command::new(python);
        command.args(["-c", SERVER]).stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let port = soon(lines.next_line()).await.unwrap().expect("the mail server did not start");
        Self { _process: process, lines, port }
    }

    async fn next(&mut self) -> Value {
        serde_json::from_str(&soon(self.lines.next_line()).await.unwrap().unwrap()).unwrap()
    }

    fn settings(&self) -> Config {
        let smtp_url = Some(Secret::new(format!("smtp://127.0.0.1:{}", self.port)));
        Config { smtp_url, smtp_from: Some("Bowline <events@mail.example>".to_owned()), ..config() }
    }
}

async fn send(config: Config, to: &str) -> TestAttempt {
    let place = TestStore::new(Engine::Sqlite).await;
    let deliveries = deliveries(place.open().await, config);
    let settings = json!({
        "to": [to], "subject_template": "score of {{ tag1 }}", "body_template": "It is {{ score }}.\nSincerely, é",
    });
    let which = TestSend::Given { kind: TEST_KIND, action_type: "email".to_owned(), config: settings };
    let event = json!({"tag1": "7\r\nBcc: victim@x.example", "score": 12});
    deliveries.test_send(TenantId::random(), which, Some(event)).await.unwrap()
}

#[tokio::test]
async fn an_email_arrives_and_no_value_makes_a_header() {
    let mut server = MailServer::start().await;
    let sent = send(server.settings(), "Ann <ann@x.example>").await;
    assert_eq!((sent.status, sent.response.as_deref()), ("success", Some("taken")), "{sent:?}");
    assert_eq!(sent.destination, format!("127.0.0.1:{}", server.port));
    let email = server.next().await;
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
async fn what_the_server_refuses_is_told() {
    let server = MailServer::start().await;
    for (to, status) in [("nobody@x.example", "550"), ("busy@x.example", "451")] {
        let refused = send(server.settings(), to).await;
        assert_eq!(refused.code, Some("SMTP"), "{refused:?}");
        assert!(refused.error.unwrap().contains(status));
    }
    let none = send(config(), "ann@x.example").await;
    assert_eq!(none.code, Some("SMTP_SERVER_MISSING"), "{none:?}");
    let away = Config {
        smtp_url: Some(Secret::new(format!("smtp://127.0.0.1:{}", free_port()))),
        ..server.settings()
    };
    assert_eq!(send(away, "ann@x.example").await.code, Some("CONNECT"));
}
