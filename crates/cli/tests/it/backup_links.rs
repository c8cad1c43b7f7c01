//! Backups to and from a real S3 server over a link that is slow, breaks or stalls.
//!
//! The link is a loopback proxy that the test runs. Its faults depend on the bytes transferred, not on time.

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

use crate::backup_history::run_store_command;
use crate::client::TestApiClient;
use crate::node::BINARY;
use crate::site::{TestEnvironment, from_xtask, until};

const MIB: usize = 1 << 20;
/// The amount of incompressible data in the store, enough for two parts of a multipart upload.
const STORE_BYTES: usize = 10 * MIB;

/// What the link does with a chunk.
enum LinkAction {
    Pass,
    /// Forwards the chunk at 1 MB/s, so that one upload part takes longer than the idle timeout.
    Throttle,
    Cut,
    Stall,
}

/// Chooses the action from the connection's index among those that have transferred more than 1 MiB.
type LinkFaultRule = fn(usize) -> LinkAction;

struct FaultyLinkProxy {
    rule: LinkFaultRule,
    large_connections: AtomicUsize,
}

impl FaultyLinkProxy {
    async fn forward(&self, mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) {
        let mut buffer = vec![0; 64 << 10];
        let mut bytes = 0;
        let mut number = None;
        while let Ok(count @ 1..) = from.read(&mut buffer).await {
            bytes += count;
            if bytes > MIB {
                let number =
                    number.get_or_insert_with(|| self.large_connections.fetch_add(1, Ordering::Relaxed));
                match (self.rule)(*number) {
                    LinkAction::Pass => {}
                    LinkAction::Throttle => tokio::time::sleep(Duration::from_micros(count as u64)).await,
                    LinkAction::Cut => return,
                    LinkAction::Stall => std::future::pending().await,
                }
            }
            if to.write_all(&buffer[..count]).await.is_err() {
                return;
            }
        }
    }
}

/// A store, and an empty bucket for its backups.
struct BackupLinkFixture {
    site: Arc<TestEnvironment>,
    server: String,
    bucket: String,
}

impl BackupLinkFixture {
    async fn new(site: Arc<TestEnvironment>) -> Self {
        let server = from_xtask("BOWLINE_TEST_S3_URL");
        let bucket = format!("b{}", uuid::Uuid::new_v4().simple());
        assert_eq!(
            TestApiClient::new(&server)
                .try_request("PUT", &format!("/{bucket}"), String::new())
                .await
                .unwrap()
                .status,
            200
        );
        run_store_command(&site, "migrate --data data").await.assert_exit_code(0);
        site.execute_on_store("data", &format!("CREATE TABLE filler AS SELECT randomblob({STORE_BYTES})"))
            .await;
        site.write("settings.yaml", "backup: { idle_timeout_secs: 4 }");
        Self { site, server, bucket }
    }

    /// Builds the command `bowline backup LINE`, routed through a new link.
    async fn command(&self, line: &str, rule: LinkFaultRule) -> (Command, Arc<FaultyLinkProxy>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut command = Command::new(BINARY);
        let line = format!(
            "backup {line} --config settings.yaml --destination s3://{}/b --endpoint http://{}",
            self.bucket,
            listener.local_addr().unwrap()
        );
        command.args(line.split(' ')).current_dir(self.site.path("")).stdin(Stdio::null()).kill_on_drop(true);
        command.env_clear().envs([("AWS_ACCESS_KEY_ID", "tests"), ("AWS_SECRET_ACCESS_KEY", "tests")]);
        let link = Arc::new(FaultyLinkProxy { rule, large_connections: AtomicUsize::new(0) });
        let shared = Arc::clone(&link);
        let address = self.server.replace("http://", "");
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let link = Arc::clone(&shared);
                let mut server = TcpStream::connect(&address).await.unwrap();
                tokio::spawn(async move {
                    let (from_client, to_client) = client.split();
                    let (from_server, to_server) = server.split();
                    tokio::select! {
                        () = link.forward(from_client, to_server) => {}
                        () = link.forward(from_server, to_client) => {}
                    }
                });
            }
        });
        (command, link)
    }

    /// Runs a command that must exit with `code`, and returns how many connections transferred more than 1
    /// MiB.
    async fn run(&self, line: &str, code: i32, rule: LinkFaultRule) -> usize {
        let (mut command, link) = self.command(line, rule).await;
        let output = command.output().await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        link.large_connections.load(Ordering::Relaxed)
    }

    async fn open_uploads(&self) -> usize {
        let listed = TestApiClient::new(&self.server).get(&format!("/{}?uploads", self.bucket)).await;
        assert_eq!(listed.status, 200, "{}", listed.text);
        listed.text.matches("<UploadId>").count()
    }
}

pub(crate) async fn transfers_survive_a_slow_and_unreliable_link(site: Arc<TestEnvironment>) {
    let setup = BackupLinkFixture::new(site).await;
    let unreliable: LinkFaultRule = |number| match number {
        0 => LinkAction::Stall,
        1 => LinkAction::Cut,
        _ => LinkAction::Throttle,
    };
    assert!(setup.run("create --data data", 0, unreliable).await >= 3);
    assert!(setup.run("verify", 0, unreliable).await >= 3);
    // No connection carries the whole file, so only a download that resumes can finish.
    assert!(
        setup.run("restore --data fresh --identity data/recovery.key", 0, |_| LinkAction::Cut).await
            >= STORE_BYTES / MIB
    );
    assert!(setup.site.path("fresh/bowline.db").metadata().unwrap().len() > STORE_BYTES as u64);
    assert_eq!(setup.open_uploads().await, 0);
}

pub(crate) async fn unfinished_uploads_are_aborted(site: Arc<TestEnvironment>) {
    let setup = BackupLinkFixture::new(site).await;
    setup.run("create --data data", 3, |_| LinkAction::Cut).await;
    assert_eq!(setup.open_uploads().await, 0, "after a failure");
    for (signal, left) in [("-TERM", 0), ("-KILL", 1)] {
        let (mut command, link) = setup.command("create --data data", |_| LinkAction::Stall).await;
        // `prune` removes an unfinished backup after a day.
        command.env("LD_PRELOAD", from_xtask("BOWLINE_TEST_FAKETIME")).env("TMPDIR", setup.site.path(""));
        command.envs([("FAKETIME", "-2d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")]);
        let mut child = command.spawn().unwrap();
        until(async || link.large_connections.load(Ordering::Relaxed) > 0).await;
        assert_eq!(setup.open_uploads().await, 1);
        assert!(
            Command::new("kill")
                .args([signal, &child.id().unwrap().to_string()])
                .status()
                .await
                .unwrap()
                .success()
        );
        assert!(!child.wait().await.unwrap().success());
        assert_eq!(setup.open_uploads().await, left, "after kill {signal}");
    }
    setup.run("prune --keep 1", 0, |_| LinkAction::Pass).await;
    assert_eq!(setup.open_uploads().await, 0, "after prune");
}
