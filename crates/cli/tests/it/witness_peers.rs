//! The checkpoint log against independent implementations, and the witness's process against a log that forks.
//!
//! Go's `sumdb` verifies, `aics-witness` cosigns, and the Python client reads the export.

use std::sync::Arc;
use std::time::Duration;

use bowline_tlog::{
    AddCheckpoint, Entry, Frontier, KeyKind, NoteSigner, Query, SignedCheckpoint, StoredHashes,
};
use bowline_ves::SecretKey;
use futures_util::future::join_all;
use tokio::process::Command;

use crate::author::TestEventAuthor;
use crate::node::{ADMIN_KEY, RunningCommand};
use crate::site::{TestEnvironment, closed_port, from_xtask};
use crate::witnesses::{LOG_ORIGIN, admin, commit, export_witnessed_checkpoint, log_keys, settings};

mod external {
    tests! { Sqlite: witness_peers { other_implementations_cosign_and_verify, } }
}

mod sqlite {
    tests! { Sqlite: witness_peers { witness_never_cosigns_conflicting_checkpoints_across_kills, } }
}

async fn stdout(command: &mut Command) -> String {
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn other_implementations_cosign_and_verify(site: Arc<TestEnvironment>) {
    let witness = |arguments: &[&str]| {
        let mut command = Command::new(from_xtask("BOWLINE_TEST_WITNESS"));
        command
            .args(arguments)
            .env("AICS_WITNESS_CONFIG", site.path("witness/witness.json"))
            .kill_on_drop(true);
        command
    };
    let created = stdout(&mut witness(&["init", "--name", "other.example/w1"])).await;
    let key = created.split_whitespace().find(|word| word.starts_with("other.example/w1+")).unwrap();
    let address = format!("127.0.0.1:{}", closed_port());
    let node = site.node_spec("data").config(&settings(key, &address)).start().await;
    let log_key = log_keys(&admin(&site, &node)).await.remove(0);
    stdout(&mut witness(&["add-log", "--origin", LOG_ORIGIN, "--vkey", &log_key])).await;
    let _running = witness(&["serve", "--listen", &address]).spawn().unwrap();

    // The second checkpoint needs a consistency proof, and has a tile of the second level.
    let author = TestEventAuthor::registered(&node.api()).await;
    commit(&node, &author).await;
    export_witnessed_checkpoint(&site, &node, &author).await;
    author.append_events(&node.api(), 260).await;
    for number in 3..263 {
        author.commit(&node.api(), Some(number), Some(number)).await.json();
    }
    assert_eq!(
        export_witnessed_checkpoint(&site, &node, &author).await["witnesses"][0]["name"],
        "other.example/w1"
    );

    let mut go = Command::new(from_xtask("BOWLINE_TEST_GO"));
    go.envs([
        ("GO111MODULE", "off"),
        ("GOPATH", "/usr/share/gocode"),
        ("CGO_ENABLED", "0"),
        ("API_KEY", ADMIN_KEY),
    ]);
    go.args([
        "run",
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/witness_peers.go"),
        &log_key,
        node.address(),
    ]);
    assert_eq!(stdout(go.arg(site.path("export"))).await, "261 inclusions verified\n");

    let mut python = Command::new(from_xtask("BOWLINE_TEST_PYTHON"));
    python
        .env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src"))
        .current_dir(site.path(""));
    let program = "import bowline_ves as v
print(v.verify_export(open('export', 'rb'), unpinned=True).unproven['checkpoint'])
print(v.verify_files({'export': open('export', 'rb').read()}, witness_policy=open('policy').read()).details['checkpoint']['origin'])";
    assert_eq!(stdout(python.args(["-B", "-c", program])).await, format!("1\n{LOG_ORIGIN}\n"));
}

/// Sends the witness several conflicting extensions of its last cosigned history concurrently, and kills it
/// while they are in flight.
async fn witness_never_cosigns_conflicting_checkpoints_across_kills(site: Arc<TestEnvironment>) {
    let signers = [NoteSigner::new(LOG_ORIGIN, KeyKind::Log, SecretKey::from_seed([1; 32])).unwrap()];
    let request = |history: &[u8], last: u8| {
        let mut frontier = Frontier::default();
        let old = history.len() as u64;
        let rows = history
            .iter()
            .chain([&last])
            .map(|byte| frontier.append(&Entry::from_slice(&[*byte; 64]).unwrap()).unwrap());
        let rows = StoredHashes((0..).zip(rows).collect());
        let proof = Query::Consistency { old, size: old + 1 }.evaluate(&rows).unwrap();
        AddCheckpoint {
            old_size: old,
            proof,
            checkpoint: SignedCheckpoint::sign(LOG_ORIGIN, frontier.head().unwrap(), &signers).unwrap(),
        }
    };
    let key = signers[0].key().to_string();
    let start = async || {
        let mut running = RunningCommand::start(
            &site.path(""),
            &[
                "witness",
                "--name",
                "w",
                "--log",
                &key,
                "--listen",
                "127.0.0.1:0",
                "--data",
                "w",
                "--output",
                "json",
            ],
        );
        let url = serde_json::from_str::<serde_json::Value>(&running.next_line().await).unwrap()["url"]
            .as_str()
            .unwrap()
            .to_owned();
        (running, url + "/add-checkpoint")
    };
    drop(rustls::crypto::ring::default_provider().install_default());
    let client = reqwest::Client::builder().no_proxy().build().unwrap();
    let is_cosigned = async |url: &str, request: AddCheckpoint| {
        client.post(url).body(request.to_string()).send().await.is_ok_and(|response| response.status() == 200)
    };

    let mut history = Vec::new();
    let (mut running, mut url) = start().await;
    for round in 0..15 {
        let kill = async {
            tokio::time::sleep(Duration::from_millis(round * round)).await;
            drop(running);
        };
        let (before, ()) =
            tokio::join!(join_all((0..8).map(|last| is_cosigned(&url, request(&history, last)))), kill);
        (running, url) = start().await;
        let mut cosigned = Vec::new();
        for last in (0..8).rev() {
            let again = AddCheckpoint { old_size: round + 1, proof: Vec::new(), ..request(&history, last) };
            if is_cosigned(&url, request(&history, last)).await
                | is_cosigned(&url, again).await
                | before[usize::from(last)]
            {
                cosigned.push(last);
            }
        }
        assert_eq!(cosigned.len(), 1, "round {round}: {cosigned:?}");
        history.extend(cosigned);
    }
}
