//! Exit codes and printed lines of commands that find no server, no key, or nothing to do.

use std::fs;

use bowline_conformance::NoConnectionListener;

use super::evidence::bowline;
use crate::site::closed_url;

const ID: &str = "64527dd3-a654-4410-9327-e58a1492ce77";

#[test]
fn usage_error_exits_2_and_unreachable_server_exits_3() {
    let folder = tempfile::tempdir().unwrap();
    let url = closed_url();
    let run =
        |arguments: &[&str]| bowline(folder.path(), &[&["--url", url.as_str()][..], arguments].concat());
    assert_eq!(run(&["head", "--tenant", "x"]).code, Some(2));
    let ran = run(&["tail"]);
    assert_eq!(ran.code, Some(2));
    assert!(ran.stderr.contains("no stream is specified"), "{}", ran.stderr);

    for command in [&["head"][..], &["tail", "--tenant", ID, "--store", ID], &["keys", "sequencer"]] {
        let ran = run(command);
        assert_eq!((ran.code, ran.stdout.as_str()), (Some(3), ""), "{command:?}");
        let lines: Vec<_> = ran.stderr.lines().collect();
        assert!(lines[0].starts_with(&format!("error: cannot reach {url}: ")), "{}", ran.stderr);
        assert!(lines[1].starts_with("next: ") && lines[1].contains("bowline serve"), "{}", ran.stderr);
    }
}

#[test]
fn append_reuses_its_generated_agent_and_stream_after_a_failed_connection() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("lines"), "{\"a\":1}\n").unwrap();
    let run = || bowline(folder.path(), &["--url", &closed_url(), "append", "lines"]);
    let first = run();
    let second = run();
    assert_eq!((first.code, second.code), (Some(3), Some(3)));
    assert!(first.stderr.contains("created agent") && !second.stderr.contains("created agent"));
    let stream = |text: &str| text.lines().find(|line| line.starts_with("appending to")).map(str::to_owned);
    assert!(stream(&first.stderr).is_some());
    assert_eq!(stream(&first.stderr), stream(&second.stderr));
}

#[test]
fn curl_prints_the_call_without_the_secret() {
    let folder = tempfile::tempdir().unwrap();
    fs::create_dir(folder.path().join("data")).unwrap();
    fs::write(folder.path().join("data/admin.key"), "top-secret\n").unwrap();
    let run = |arguments: &[&str]| bowline(folder.path(), arguments);
    let forbidden = NoConnectionListener::start();
    let url = format!("http://127.0.0.1:{}", forbidden.port());
    let ran = run(&["--url", &url, "head", "--tenant", ID, "--store", ID, "--curl"]);
    assert_eq!((ran.code, ran.stdout.as_str()), (Some(0), ""));
    assert_eq!(
        ran.stderr.trim_end(),
        format!(
            "curl -sS -H \"Authorization: ApiKey $(cat 'data/admin.key')\" \
             '{url}/api/v1/ves/head?tenant_id={ID}&store_id={ID}'"
        )
    );
    // The key file is used only for loopback URLs.
    let away = run(&["--url", &forbidden.mapped_url(), "head", "--curl"]);
    assert!(!away.stderr.contains("Authorization"), "{}", away.stderr);
    assert_eq!(run(&["--url", &url, "append", "--curl"]).code, Some(2));
    forbidden.assert_no_connection();
}

#[test]
fn a_key_is_generated_once_and_its_secret_stays_in_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let generate = || bowline(folder.path(), &["keys", "generate", "--name", "till", "--output", "json"]);
    let first = generate().json();
    let second = generate().json();
    assert_eq!((&first["made"], &second["made"]), (&true.into(), &false.into()));
    assert_eq!(first["public_key"], second["public_key"]);
    let file = fs::read_to_string(folder.path().join("data/agents/till.json")).unwrap();
    let seed: serde_json::Value = serde_json::from_str(&file).unwrap();
    assert!(!first.to_string().contains(seed["seed"].as_str().unwrap()));
}

#[test]
fn help_lists_exit_codes_and_completions_print_script() {
    let folder = tempfile::tempdir().unwrap();
    let help = bowline(folder.path(), &["--help"]);
    assert_eq!(help.code, Some(0));
    assert!(help.stdout.contains("Exit codes:"), "{}", help.stdout);
    assert!(help.stdout.contains("[default: http://127.0.0.1:8080]"), "{}", help.stdout);
    assert!(help.stdout.contains("\n  apply ") && !help.stdout.contains("\n  census "), "{}", help.stdout);
    let full = bowline(folder.path(), &["--help-all"]);
    assert!(full.code == Some(0) && full.stdout.contains("\n  census "), "{}", full.stdout);
    let script = bowline(folder.path(), &["completions", "bash"]);
    assert!(script.code == Some(0) && script.stdout.contains("complete -F _bowline"));
}
