//! Tests the CLI in an 80-column terminal: abbreviated IDs, narrow tables, and messages that suggest the next
//! command.
//!
//! The other tests set `BOWLINE_OUTPUT=wide` to get untruncated tables.

use std::sync::Arc;

use bowline_conformance::free_port;
use serde_json::json;

use crate::commands::CliUser;
use crate::node::{BINARY, bowline, bowline_with_env};
use crate::site::TestEnvironment;

pub(crate) async fn events_have_short_names_and_tables_fit_a_terminal(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    let appended = person
        .run_with_stdin(
            "{\"a\":1}\n{\"text\":\"so long that no line of a terminal has room for it\"}\n",
            "append",
        )
        .await;
    let listed = person.run_json("events list").await;
    let id = listed["events"][1]["event_id"].as_str().unwrap().to_owned();
    assert!(appended.assert_exit_code(0).stdout.contains(&id), "{appended:?}");
    person.run("commitments create").await.assert_exit_code(0);

    let tables = [
        "tail --no-follow",
        "events list",
        "head",
        "commitments list --all",
        "keys list",
        "keys sequencer",
        "explain 2",
    ];
    for line in tables {
        let narrow = person.run(&format!("{line} --output table")).await;
        let widest = narrow.assert_exit_code(0).stdout.lines().filter(|line| !line.starts_with("event "));
        assert!(widest.map(|line| line.chars().count()).max().unwrap() <= 80, "{line}: {}", narrow.stdout);
    }
    let tail = person.run("tail --no-follow --output table").await;
    assert!(tail.assert_exit_code(0).stdout.contains(&id[..13]), "{tail:?}");
    for name in ["2", &id, &id[..13]] {
        assert_eq!(person.run_json(&format!("explain {name}")).await["sequence_number"], 2, "{name}");
    }
    person.run("explain 64527dd3-a654").await.assert_exit_code(1);
    person.run("keys register --name till").await.assert_exit_code(0);
    let twins = [1, 2].map(|n| {
        let id = format!("aaaaaaaa-0000-4000-8000-00000000000{n}");
        format!(r#"{{"event_type":"t","entity_type":"e","entity_id":"i","payload":{n},"event_id":"{id}"}}"#)
    });
    person.run_with_stdin(&twins.join("\n"), "append").await.assert_exit_code(0);
    let several = person.run("explain aaaaaaaa").await;
    assert!(several.assert_exit_code(2).stderr.contains("provide more digits"), "{several:?}");
}

pub(crate) async fn first_readme_code_block_runs_verbatim(site: Arc<TestEnvironment>) {
    let (_, block) = include_str!("../../../../README.md").split_once("\n## Run it\n\n```sh\n").unwrap();
    let (build, block) = block.split_once("```").unwrap().0.split_once('\n').unwrap();
    assert!(build.starts_with("cargo build"), "{build}");
    let port = free_port().to_string();
    let binaries = std::path::Path::new(BINARY).parent().unwrap().display();
    let mut shell = tokio::process::Command::new("/bin/sh");
    // Kill the node when the shell exits, because it holds the shell's output pipes open.
    shell.args(["-ec", &format!("trap 'kill $!' EXIT\n{block}")]).current_dir(site.path(""));
    shell.env_clear().env("PATH", format!("{binaries}:/usr/bin:/bin")).env("PORT", &port);
    shell.env("BOWLINE_URL", format!("http://127.0.0.1:{port}")).kill_on_drop(true);
    let output = shell.output().await.unwrap();
    let stdout_text = String::from_utf8_lossy(&output.stdout);
    let stderr_text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout_text.contains("hello"), "{stdout_text}\n{stderr_text}");
    assert!(!stderr_text.contains("error:"), "{stderr_text}");
}

pub(crate) async fn an_export_is_imported_once(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    let appended = person.run_with_stdin("{\"n\":1}\n{\"n\":2}\n", "append --output json").await.json(0);
    person.run_with_stdin("{\"n\":3}\n", "append --agent second").await.assert_exit_code(0);
    person.run("export --out line.ndjson").await.assert_exit_code(0);
    let export = std::fs::read_to_string(site.path("line.ndjson")).unwrap();
    for refused in [person.run("append line.ndjson").await, person.run_with_stdin(&export, "append").await] {
        assert!(refused.assert_exit_code(2).stderr.contains("bowline import"), "{refused:?}");
    }

    let other = site.node_spec("other").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let other = CliUser::new(&site, &other);
    site.write("bad.ndjson", export.replacen("{\"n\":2}", "{\"n\":9}", 1));
    other.run("import bad.ndjson").await.assert_exit_code(1);
    assert_eq!(other.run_json("head").await["data"], json!([]), "a bad file leaves nothing");
    let imported = other.run_json("import line.ndjson").await;
    assert_eq!((&imported["accepted"], &imported["replayed"]), (&json!(3), &json!(0)), "{imported}");
    let again = other.run_json("import line.ndjson").await;
    assert_eq!((&again["accepted"], &again["replayed"]), (&json!(0), &json!(3)), "{again}");
    let tenant = &appended["tenant_id"];
    let store = &appended["store_id"];
    let stream = format!("--tenant {} --store {}", tenant.as_str().unwrap(), store.as_str().unwrap());
    let here = person.run_json("events list").await;
    let there = other.run_json(&format!("events list {stream}")).await;
    for (sent, taken) in here["events"].as_array().unwrap().iter().zip(there["events"].as_array().unwrap()) {
        for name in ["event_id", "sequence_number", "agent_signature", "payload"] {
            assert_eq!(sent[name], taken[name], "{name}");
        }
    }
}

pub(crate) async fn error_messages_explain_the_cause(site: Arc<TestEnvironment>) {
    let folder = site.path("");
    let run = async |line: &str| bowline(&folder, &line.split(' ').collect::<Vec<_>>()).await;
    for name in ["damaged", "foreign", "closed/admin.key"] {
        std::fs::create_dir_all(site.path(name)).unwrap();
    }
    site.write("damaged/bowline.db", "no database ".repeat(1_000));
    let damaged = run("serve --port 0 --data damaged").await;
    assert!(damaged.assert_exit_code(2).stderr.contains("backup restore"), "{damaged:?}");
    assert!(!damaged.stderr.contains("DATABASE_URL"), "{damaged:?}");

    let file = site.path("foreign/bowline.db");
    let notes = rusqlite::Connection::open(&file).unwrap();
    notes.execute_batch("CREATE TABLE notes (text TEXT); INSERT INTO notes VALUES ('mine')").unwrap();
    drop(notes);
    let before = std::fs::read(&file).unwrap();
    let foreign = run("migrate --data foreign").await;
    assert!(foreign.assert_exit_code(2).stderr.contains("another program"), "{foreign:?}");
    assert!(std::fs::read(&file).unwrap() == before, "it was changed");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let refused = run(&format!("serve --data fresh --port {port}")).await;
    assert!(refused.assert_exit_code(2).stderr.contains("--port"), "{refused:?}");
    assert!(!site.path("fresh").exists());

    let node = site.node_spec("data").start().await;
    let url = node.address().replace("http:", "https:");
    let plain = run(&format!("head --api-key x --url {url}")).await;
    assert!(plain.assert_exit_code(3).stderr.contains("http:// instead of https://"), "{plain:?}");
    // `admin.key` is a directory here. This simulates another user's unreadable file, even when the test runs
    // as root.
    let unread = run(&format!("head --data closed --url {}", node.address())).await;
    assert!(unread.assert_exit_code(4).stderr.contains("admin.key"), "{unread:?}");

    site.write("letter.txt", "Dear reader\n");
    run("verify export letter.txt").await.assert_exit_code(2);
    site.write("wrong.yaml", "api:\n  prot: 1\n  port: many\nlgo: 1\n");
    let words = ["config", "check", "--config", "wrong.yaml"];
    let checked = bowline_with_env(&folder, &[("BOWLINE_ROLE", "all")], &words, "").await;
    for part in ["`api.prot`", "`api.port`", "`lgo`", "did you mean BOWLINE_ROLES?"] {
        assert!(checked.assert_exit_code(2).stderr.contains(part), "{part}: {checked:?}");
    }
}

pub(crate) async fn startup_reports_ignored_environment_variables(site: Arc<TestEnvironment>) {
    let spec = site.node_spec("data").env("BOWLINE_ROLE", "gateway").env("HOST", "a-machine.invalid");
    let node = spec.start().await;
    assert!(node.address().starts_with("http://127.0.0.1:"), "{}", node.address());
    for part in ["BOWLINE_ROLE\"", "BOWLINE_ROLES", "SERVER_HOST"] {
        assert!(node.stderr_log().contains(part), "{part}: {}", node.stderr_log());
    }
}

pub(crate) async fn the_first_start_is_quiet(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").start().await;
    assert!(!node.stderr_log().contains("skipping"), "{}", node.stderr_log());
}

pub(crate) async fn scripts_get_json_and_deletions_need_confirmation(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    person.run_with_stdin("1\n", "append").await.assert_exit_code(0);
    for (line, exit, code) in
        [("commitments proof 99", 1, json!("EVENT_NOT_FOUND")), ("head --tenant x", 2, json!(null))]
    {
        let failed = person.run(&format!("{line} --output json")).await;
        let error_json: serde_json::Value =
            serde_json::from_str(failed.assert_exit_code(exit).stderr.trim()).unwrap();
        assert_eq!(
            (&error_json["error"]["code"], &error_json["error"]["exit_code"]),
            (&code, &json!(exit)),
            "{error_json}"
        );
        assert!(error_json["error"]["next"].is_string(), "{error_json}");
    }
    let id = uuid::Uuid::new_v4();
    for line in ["deliveries delete", &format!("endpoints delete {id}")] {
        let unsure = person.run(line).await;
        assert!(unsure.assert_exit_code(2).stderr.contains("--yes"), "{line}: {unsure:?}");
    }
    person.run("man pages").await.assert_exit_code(0);
    let page = std::fs::read_to_string(site.path("pages/bowline-append.1")).unwrap();
    assert!(page.contains("\n.TH BOWLINE-APPEND 1"), "{page}");
    assert!(
        person
            .run("completions bash")
            .await
            .assert_exit_code(0)
            .stdout
            .contains("bash-completion/completions/bowline")
    );
}

pub(crate) async fn top_shows_a_node_in_80_columns_and_24_lines(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").without_env("BOOTSTRAP_ADMIN_API_KEY").start().await;
    let person = CliUser::new(&site, &node);
    let appended = person.run_with_stdin("1\n2\n3\n", "append --output json").await.json(0);
    let shown = person.run("top --once --interval 1").await;
    let lines: Vec<&str> = shown.assert_exit_code(0).stdout.lines().collect();
    assert!(lines.len() < 24 && lines.iter().all(|line| line.chars().count() <= 80), "{}", shown.stdout);
    for part in ["healthy", "breakers    all healthy", "3 events", appended["store_id"].as_str().unwrap()] {
        assert!(shown.stdout.contains(part), "{part}: {}", shown.stdout);
    }
    let snapshot = person.run_json("top --once --interval 1").await;
    assert_eq!(snapshot["node"]["streams"]["events"], 3, "{snapshot}");
}
