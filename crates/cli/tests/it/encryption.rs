//! Encrypted payloads and backups, through the binary and a real node.
//!
//! The clients use three independent HPKE libraries, and the `age` program is independent of the `age` crate, so these tests
//! also check the formats.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::process::Command;

use crate::author::TestEventAuthor;
use crate::backups::{run_backup_job, stop};
use crate::clients::{copy_typescript_package, run};
use crate::node::{BINARY, FinishedCommand, Node, bowline_with_env, run_program};
use crate::site::{TestEnvironment, from_xtask};

// Keys from `age-keygen` that only these tests use.
pub(crate) const RECIPIENT: &str = "age1gwxcz82rar33sgal9r9e8wfmpgzw9t059f40s386g34sdz66dcwst52cxn";
pub(crate) const IDENTITY: &str =
    "AGE-SECRET-KEY-1P8CNMVRKY5RX6PW80VGVU6JXDFF70H38VF5FDFD663LAPK64Z2MQHF57TK";
const OTHER_IDENTITY: &str = "AGE-SECRET-KEY-1F7UL0DL8D0L6U5DGYGK89T6AT3FLANEUHZGM4L5AA7QRW4KJZDHQJL7PQA";

/// Appends one encrypted event, and prints all payloads of the stream.
const PYTHON_SCRIPT: &str = r#"
import json, os
from bowline_ves import Agent, Client, Stream
from bowline_ves.encryption import DecryptionKey, encrypt_event
client, agent = Client(os.environ["URL"], api_key=os.environ["KEY"]), Agent.create()
stream, key = Stream(**json.load(open("data/cli.json"))), DecryptionKey.parse(open("reader.key").read())
client.register(agent, stream.tenant_id)
event = agent.sign(stream, "a", "b", "c", {"é": "python"}, signing_version=2)
client.append([encrypt_event(event, agent, [DecryptionKey.create().public_key, key.public_key])])
print(json.dumps([key.decrypt(event) for event in client.events(stream)]))
"#;

const JAVASCRIPT_SCRIPT: &str = r#"
import { readFileSync } from "node:fs";
import { Agent, Client } from "bowline-ves";
import { DecryptionKey, encryptEvent } from "bowline-ves/encryption";
const [client, agent] = [new Client(process.env.URL, { apiKey: process.env.KEY }), Agent.create()];
const [stream, key] = [JSON.parse(readFileSync("data/cli.json")), DecryptionKey.parse(readFileSync("reader.key", "utf8"))];
await client.register(agent, stream.tenant_id);
const event = await agent.sign(stream, { eventType: "a", entityType: "b", entityId: "c", payload: { é: "typescript" } });
await client.append([await encryptEvent(event, agent, [await DecryptionKey.create().publicKey(), await key.publicKey()])]);
const payloads = [];
for await (const event of client.events(stream)) payloads.push(await key.decrypt(event));
console.log(JSON.stringify(payloads));
"#;

/// Runs a command as the node's administrator or, if `node` is `None`, directly on the site's store.
async fn cli(site: &TestEnvironment, node: Option<&Node>, line: &str) -> FinishedCommand {
    let api = node.map(Node::api);
    let database = site.database_url();
    let mut words: Vec<&str> = line.split_whitespace().collect();
    if let Some(api) = &api {
        words.extend(["--url", api.address(), "--api-key", api.key()]);
    }
    let environment: Vec<_> = database.iter().map(|url| ("DATABASE_URL", url.as_str())).collect();
    bowline_with_env(&site.path(""), &environment, &words, "").await
}

async fn keygen(site: &TestEnvironment, name: &str) -> String {
    cli(site, None, &format!("encryption keygen {name}.key"))
        .await
        .assert_exit_code(0)
        .stdout
        .trim()
        .to_owned()
}

pub(crate) async fn the_cli_encrypts_and_decrypts_payloads(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let online = async |line: &str| cli(&site, Some(&node), line).await;
    let ann = keygen(&site, "ann").await;
    let bob = keygen(&site, "bob").await;
    keygen(&site, "eve").await;
    assert_eq!(fs::metadata(site.path("ann.key")).unwrap().permissions().mode() & 0o777, 0o600);
    cli(&site, None, "encryption keygen ann.key").await.assert_exit_code(2);
    let line = json!({
        "event_id": "64527dd3-a654-4410-9327-e58a1492ce77", "created_at": "2025-06-01T12:00:00Z",
        "event_type": "a", "entity_type": "b", "entity_id": "c", "payload": {"word": "swordfish"},
    });
    site.write("lines", line.to_string());
    let append = format!("append lines --encrypt-to {ann} --encrypt-to {bob}");
    online(&append).await.assert_exit_code(0);
    assert!(online(&append).await.assert_exit_code(1).stderr.contains("encryption is randomized"));
    online("export --out export").await.assert_exit_code(0);
    assert!(!fs::read_to_string(site.path("export")).unwrap().contains("swordfish"));
    for command in ["events show 1", "events list", "events query --where word~sword", "tail --no-follow"] {
        let read = online(&format!("{command} --decrypt-with eve.key --decrypt-with bob.key")).await;
        assert!(read.assert_exit_code(0).stdout.contains("swordfish"), "{read:?}");
    }
    assert!(
        online("events list --decrypt-with eve.key")
            .await
            .assert_exit_code(1)
            .stderr
            .contains("not encrypted to this key")
    );
    assert!(
        online("events list --decrypt-with eve.key --keep-going")
            .await
            .assert_exit_code(0)
            .stdout
            .contains("(encrypted)")
    );
    site.write("event", format!("{:#}", online("events show 1 --output json").await.json(0)));
    site.write("page", online("events list --output json").await.stdout);
    for file in ["export", "event", "page"] {
        let event =
            cli(&site, None, &format!("encryption decrypt {file} --decrypt-with ann.key")).await.json(0);
        assert_eq!(event["payload_decrypted"], line["payload"]);
    }
}

pub(crate) async fn every_client_decrypts_the_events_of_the_others(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    let reader = keygen(&site, "reader").await;
    let mut expected = vec![json!({"é": "rust"})];
    site.write("lines", expected[0].to_string());
    cli(&site, Some(&node), &format!("append lines --encrypt-to {reader}")).await.assert_exit_code(0);
    let folder = copy_typescript_package(&site);
    let mut compiler = Command::new("node");
    compiler.arg(folder.join("node_modules/typescript/bin/tsc")).arg("-p").arg(&folder);
    run(&site, compiler, "").await;
    for language in ["python", "typescript", "python"] {
        let (mut program, script) = match language {
            "python" => {
                (Command::new(from_xtask("BOWLINE_TEST_PYTHON")), site.write("client.py", PYTHON_SCRIPT))
            }
            _ => (Command::new("node"), site.write("typescript/client.mjs", JAVASCRIPT_SCRIPT)),
        };
        program.arg(script).env("URL", node.address()).env("KEY", node.api().key());
        program.env("PYTHONPATH", concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src"));
        program.env("PYTHONDONTWRITEBYTECODE", "1");
        expected.push(json!({"é": language}));
        assert_eq!(serde_json::from_str::<Vec<Value>>(&run(&site, program, "").await).unwrap(), expected);
    }
    let page = cli(&site, Some(&node), "events list --decrypt-with reader.key --output json").await.json(0);
    assert!(
        page["events"].as_array().unwrap().iter().map(|event| &event["payload_decrypted"]).eq(&expected),
        "{page}"
    );
}

pub(crate) async fn encrypted_backup_requires_its_age_identity(site: Arc<TestEnvironment>) {
    let settings = format!("backup:\n  destination: {}\n", site.path("backups").display());
    let node =
        site.node_spec("data").config(&settings).env("BOWLINE_BACKUP_RECIPIENTS", RECIPIENT).start().await;
    TestEventAuthor::registered(&node.api()).await.append_events(&node.api(), 3).await;
    assert_eq!(run_backup_job(&node.api(), "/api/v1/backups").await["work"]["state"], "done");
    stop(node).await;
    site.write("right", format!(" \n{IDENTITY} \n"));
    site.write("wrong", OTHER_IDENTITY);
    let backup = async |line: &str| {
        cli(&site, None, &format!("backup {line} --destination backups --output json")).await
    };
    assert!(
        !backup(&format!("create --recipient {IDENTITY}"))
            .await
            .assert_exit_code(2)
            .stderr
            .contains(IDENTITY)
    );
    assert_eq!(backup("list").await.json(0)["backups"][0]["encrypted"], true);
    let created = backup(&format!("create --include-keys --recipient {RECIPIENT}")).await.json(0);
    backup("prune --keep 1").await.assert_exit_code(0);
    for line in ["verify", "verify --identity wrong", "restore --replace --accept-findings --identity wrong"]
    {
        assert!(backup(line).await.assert_exit_code(2).stderr.contains("the backup is encrypted"), "{line}");
    }
    backup("verify --identity right").await.assert_exit_code(0);
    backup("restore --data fresh --replace --identity right").await.assert_exit_code(0);
    site.assert_store_verifies("fresh", 3).await;
    assert_eq!(
        fs::read(site.path("fresh/sequencer.key")).unwrap(),
        fs::read(site.path("data/sequencer.key")).unwrap()
    );
    site.write(&format!("backups/{}/sequencer.key.gz.age", created["id"].as_str().unwrap()), "damaged");
    backup("verify --identity right").await.assert_exit_code(1);
}

pub(crate) async fn age_opens_every_file_of_a_caxton_backup(site: Arc<TestEnvironment>) {
    stop(site.node_spec("data").config("agents:\n  enabled: true\n").start().await).await;
    let identity = site.write("identity", IDENTITY);
    site.write("caxton.yaml", format!("backup:\n  recipients: [{RECIPIENT}]\n"));
    symlink(BINARY, site.path("caxton")).unwrap();
    let environment = [("CAXTON_CONFIG", "caxton.yaml"), ("CAXTON_DATA_DIR", "data")];
    let words = ["backup", "create", "--include-keys", "--destination", "backups"];
    run_program(&site.path("caxton"), &site.path(""), &environment, &words, "").await.assert_exit_code(0);
    let folder = fs::read_dir(site.path("backups")).unwrap().next().unwrap().unwrap().path();
    let manifest: Value = serde_json::from_slice(&fs::read(folder.join("manifest.json")).unwrap()).unwrap();
    assert_eq!(manifest["format_version"], 4);
    let files = manifest["files"].as_array().unwrap();
    assert_eq!(fs::read_dir(&folder).unwrap().count(), files.len() + 1);
    for role in ["database", "part", "key"] {
        assert!(files.iter().any(|file| file["role"] == role), "{manifest}");
    }
    for file in files {
        let mut age = Command::new(from_xtask("BOWLINE_TEST_AGE"));
        age.args(["-d", "-i"]).arg(&identity).arg(folder.join(file["name"].as_str().unwrap()));
        let output = age.output().await.unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let size =
            flate2::read::GzDecoder::new(output.stdout.as_slice()).read_to_end(&mut Vec::new()).unwrap();
        assert_eq!(file["unpacked_size"], size);
    }
}
