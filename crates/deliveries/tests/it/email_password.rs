//! Tests when the password in `smtp_url` is sent, against `aiosmtpd` with and without STARTTLS.
//!
//! The server listens on 127.0.0.1. On Linux, connections to 0.0.0.0 also reach it, so the tests use that
//! address to simulate a remote relay.

mod external {
    use std::process::Stdio;

    use bowline_deliveries::{Config, TestSendAction, TestSendResult};
    use bowline_types::Secret;
    use serde_json::json;
    use tokio::io::{AsyncBufReadExt as _, BufReader};
    use tokio::process::Command;

    use crate::owners::TEST_KIND;
    use crate::rig::{DeliveryFixture, config, with_deadline};
    use crate::test_store::TestEngine;

    /// Prints its port, and then each password and whether it was encrypted.
    const SERVER: &str = r#"
import asyncio, ssl, sys
from aiosmtpd.smtp import SMTP, AuthResult

def authenticate(server, session, envelope, mechanism, login):
    print(login.password.decode(), "encrypted" if session.ssl else "in clear", flush=True)
    return AuthResult(success=True)

async def main():
    tls = None
    if sys.argv[1:]:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(sys.argv[1])
    made = lambda: SMTP(object(), hostname="localhost", tls_context=tls, authenticator=authenticate, auth_require_tls=False)
    server = await asyncio.get_running_loop().create_server(made, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()

asyncio.run(main())
"#;

    /// Sends one email, and returns the passwords that the server saw.
    async fn send(host: &str, query: &str, offers_starttls: bool) -> (TestSendResult, Vec<String>) {
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [identity.cert.pem(), identity.signing_key.serialize_pem()].concat()).unwrap();
        let mut command = Command::new(bowline_conformance::from_xtask("BOWLINE_TEST_PYTHON"));
        command.args(["-c", SERVER]).args(offers_starttls.then_some(file.path()));
        let mut server = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
        let mut lines = BufReader::new(server.stdout.take().unwrap()).lines();
        let port = with_deadline(lines.next_line()).await.unwrap().expect("the mail server did not start");

        let settings = Config {
            smtp_url: Some(Secret::new(format!("smtp://ann:hunter2@{host}:{port}{query}"))),
            smtp_from: Some("events@mail.example".to_owned()),
            ..config()
        };
        let rig = DeliveryFixture::new(TestEngine::Sqlite).await;
        let config = json!({"to": ["bob@x.example"], "subject_template": "a", "body_template": "b"});
        let action = TestSendAction::Given { kind: TEST_KIND, action_type: "email".to_owned(), config };
        let sent = rig.deliveries(settings, "worker").test_send(rig.tenant_id, action, None).await.unwrap();

        server.kill().await.unwrap();
        let mut passwords = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap() {
            passwords.push(line);
        }
        (sent, passwords)
    }

    #[tokio::test]
    async fn a_remote_relay_without_starttls_gets_no_password() {
        for query in ["", "?tls=opportunistic"] {
            let (sent, passwords) = send("0.0.0.0", query, false).await;
            assert_eq!(passwords, [""; 0], "{query}");
            assert_eq!(sent.code, Some("CONNECT"));
            assert!(sent.error.as_ref().unwrap().contains("?tls=none"), "{sent:?}");
        }
    }

    #[tokio::test]
    async fn a_relay_with_a_wrong_certificate_gets_no_password() {
        let (sent, passwords) = send("0.0.0.0", "", true).await;
        assert_eq!(passwords, [""; 0]);
        assert!(sent.error.as_ref().unwrap().contains("certificate"), "{sent:?}");
    }

    #[tokio::test]
    async fn a_password_needs_tls_or_loopback_or_an_opt_in() {
        for (host, query, offers_starttls, expected) in [
            ("0.0.0.0", "?tls=unverified", true, "hunter2 encrypted"),
            ("0.0.0.0", "?tls=none", false, "hunter2 in clear"),
            ("127.0.0.1", "", false, "hunter2 in clear"),
            ("localhost", "", false, "hunter2 in clear"),
        ] {
            let (sent, passwords) = send(host, query, offers_starttls).await;
            assert_eq!(sent.status, "success", "{sent:?}");
            assert_eq!(passwords, [expected], "{host}{query}");
        }
    }
}
