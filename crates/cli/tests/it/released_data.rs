//! Opens the data of every release, compares it with the recorded responses, and resumes its pending work.
//!
//! A response may gain JSON members. A versioned file may not, unless its version marker changes too.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use bowline_types::Timestamp;
use serde_json::{Value, json};

use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::node::{Node, bowline};
use crate::released_node::{
    ReleasedStoreRecording, current_path, items, members, output_of, read_json, read_text, releases,
};
use crate::site::{TestEnvironment, until};

/// A worker would deliver the pending webhook, and change the responses.
const ROLES_WITHOUT_WORKER: &str = "gateway,sidecar,chain,agents,indexer,triggers";

pub(crate) async fn every_release_opens_with_its_recorded_contents(site: Arc<TestEnvironment>) {
    for release in releases() {
        let recording = ReleasedStoreRecording::unpack(&site, &release).await;
        // A delivery shows its request only if the address is allowed. Without a worker, nothing is sent there.
        let mut settings = read_json(&site.path("data.yaml"));
        settings["triggers"]["delivery"]["allow"] = json!(["127.0.0.1"]);
        site.write("data.yaml", settings.to_string());
        let node = recording.start(ROLES_WITHOUT_WORKER).await;
        let administrator = recording.administrator(&site, &node);
        let api = |port: &str| recording.api(&node, port);
        until_no_findings(async || changed_reads(&recording.folder, &administrator, api).await).await;
        assert_formats(&site, &recording, &node).await;
        for (name, verification) in members(&recording.context["verifications"]) {
            let command = verification["command"].as_str().unwrap();
            let command = command.replace("${EVM_PORT}", &recording.ports["EVM_PORT"].to_string());
            let unpinned = (!command.contains("--sequencer")).then_some("--unpinned");
            let words: Vec<_> = command.split(' ').chain(unpinned).chain(["--output", "json"]).collect();
            let report = bowline(&recording.folder, &words).await.json(0);
            // Releases before 0.4.0 attributed a signature made by the node to the actor.
            let [released, current]: [Value; 2] = [&verification["report"], &report].map(|report| {
                report.to_string().replace("was signed by the node for ", "was signed by ").parse().unwrap()
            });
            assert_eq!(missing_or_changed_values(&released, &current, "", &[]), [""; 0], "{name}");
        }
    }
}

pub(crate) async fn every_release_resumes_its_work(site: Arc<TestEnvironment>) {
    for release in releases() {
        let recording = ReleasedStoreRecording::unpack(&site, &release).await;
        let recorded = &recording.context["receiver_port"];
        let own = recording.ports["RECEIVER_PORT"];
        let redirect =
            format!("UPDATE trigger_actions SET config = replace(config, ':{recorded}/', ':{own}/')");
        site.execute_on_store("data", &redirect).await;
        if let Some(counted_at) = recording.context["totals"]["counted_at"].as_str() {
            keep_totals_in_their_window(&site, counted_at.parse().unwrap()).await;
        }
        let node = recording.start("all").await;
        let api = recording.api(&node, "API_PORT");
        let administrator = recording.administrator(&site, &node);
        for (key, status) in [("api_key", 200), ("revoked_api_key", 401)] {
            assert_eq!(
                api.with_key(recording.context_string(key)).get("/api/v1/ves/streams").await.status,
                status
            );
        }
        let stream = format!(
            "--tenant {} --store {}",
            recording.context_string("tenant_id"),
            recording.context_string("store_id")
        );
        let append = async |event_type: &str, payload: Value| {
            let event = json!({"event_type": event_type, "entity_type": "order", "entity_id": "new", "payload": payload});
            administrator.run_with_stdin(&event.to_string(), &format!("append {stream}")).await
        };
        let was_accepted = |name: &str| recording.context["accepted_edge_cases"][name] != false;
        for (event_type, expected) in [
            ("order.shipped", r#""id":"upgraded""#),
            ("action_with_300_expressions", r#""f299":"upgraded""#),
            ("unescaped_telegram_text", r#""text":"Done.""#),
        ] {
            if was_accepted(event_type) {
                append(event_type, json!({"id": "upgraded"})).await.assert_exit_code(0);
                until(async || recording.receiver.received().iter().any(|call| call.body.contains(expected)))
                    .await;
            }
        }
        if was_accepted("schema_with_word_boundary") {
            append("schema_with_word_boundary", json!({"note": "é ".repeat(50_000) + "paid"}))
                .await
                .assert_exit_code(0);
            append("schema_with_word_boundary", json!({"note": "unpaid"})).await.assert_exit_code(1);
        }
        for trigger in api.get("/api/v1/triggers").await.json()["data"].as_array().unwrap() {
            let path = format!("/api/v1/triggers/{}", trigger["id"].as_str().unwrap());
            for change in [json!({"name": "Renamed"}), json!({"enabled": false}), json!({"enabled": true})] {
                let changed = api.request("PUT", &path, change.to_string()).await.json();
                assert_eq!(missing_or_changed_values(&change, &changed["data"], "", &[]), [""; 0]);
                assert_eq!(changed["data"]["actions"], trigger["actions"]);
            }
        }
        append("order.refunded", json!(0)).await.assert_exit_code(1);
        administrator.run_json(&format!("commitments create {stream}")).await;
        if recording.ports.contains_key("CHAIN_METRICS_PORT") {
            administrator.run_json("chain call acc://counter.acme get --query").await;
        }
        if recording.ports.contains_key("AGENTS_METRICS_PORT") {
            administrator
                .run_json(&format!(
                    "agent --organization {} resume counter",
                    recording.context_string("tenant_id")
                ))
                .await;
            let add_nothing =
                async || api.post("/api/v1/agents/counter/invoke", r#"{"content":{"add":0}}"#).await;
            until(async || add_nothing().await.text.contains(r#""total":117"#)).await;
        }
        if recording.context.get("stories").is_some() {
            finish_stories(&site, &recording, &node).await;
            resend_inbound_event(&recording, &node).await;
        }
        if let Some(open_call) = recording.context["totals"]["open_call"].as_str() {
            assert_totals_count_recorded_calls(&api, open_call).await;
        }
        // The OpenAPI documents do not list the members that subsystems add.
        for path in ["/status", "/health/detailed"] {
            let has_members = |status: Value| status.get("chains").and(status.get("deliveries")).is_some();
            until(async || has_members(api.get(path).await.body())).await;
        }
    }
}

pub(crate) async fn released_events_survive_rotation_archival_and_erasure(site: Arc<TestEnvironment>) {
    let archive = json!({ "destination": site.shared_folder("archive"), "interval_secs": 0 });
    for release in releases() {
        let mut recording = ReleasedStoreRecording::unpack(&site, &release).await;
        let mut settings = read_json(&site.path("data.yaml"));
        settings["archive"] = archive.clone();
        recording.spec = recording.spec.config(&settings.to_string());
        let node = recording.start(ROLES_WITHOUT_WORKER).await;
        let api = recording.api(&node, "API_PORT");
        let administrator = recording.administrator(&site, &node);
        // The recorded consumers would hold archival back.
        site.execute_on_store("data", "DELETE FROM consumers").await;
        administrator.run_json("keys rotate-secrets").await;
        administrator.run_json("keys rotate-sequencer").await;
        for name in ["export.ndjson", "export-edge-cases.ndjson"] {
            let header: Value =
                serde_json::from_str(read_text(&recording.folder.join(name)).lines().next().unwrap())
                    .unwrap();
            let [tenant, store] = ["tenant_id", "store_id"].map(|member| header[member].as_str().unwrap());
            let stream = format!("--tenant {tenant} --store {store}");
            let query = format!("tenant_id={tenant}&store_id={store}");
            // The newest event is never archived, so appending this one makes all of the release's events
            // eligible.
            let head = administrator
                .run_with_stdin("{}", &format!("append {stream} --output json"))
                .await
                .json(0)["head_sequence"]
                .as_u64();
            let count = head.unwrap() - 1;
            administrator.run_json(&format!("commitments create {stream}")).await;
            let events = format!("/api/v1/ves/events?{query}&receipts=true");
            let before = api.get(&events).await;
            let policy = format!("archive policy --keep 0s {stream}");
            until(async || administrator.run_json(&policy).await["ready_events"] == count).await;
            assert_eq!(administrator.run_json(&format!("archive run {stream}")).await["events"], count);
            assert_eq!((before.status, before.text), (200, api.get(&events).await.text));

            administrator.run_json(&format!("events erase 1 --reason request --yes {stream}")).await;
            administrator.run_json(&format!("archive policy --off {stream}")).await;
            site.write(name, api.get(&format!("/api/v1/ves/export?{query}")).await.text);
            let verify =
                format!("verify export {name} --sequencer-key {}", recording.context_string("sequencer_key"));
            assert_eq!(administrator.run_json(&verify).await["erasure_count"], 1);
        }
        administrator.run_json("archive verify").await;
        site.verify_store("data").await.assert_exit_code(0);
    }
}

/// Each unfinished story ends with one contract call, and its new bundle verifies with the release's first key.
async fn finish_stories(site: &TestEnvironment, recording: &ReleasedStoreRecording, node: &Node) {
    let stories = &recording.context["stories"];
    let administrator = recording.administrator(site, node);
    let text = |pointer: &str| stories.pointer(pointer).unwrap().as_str().unwrap();
    let organization = text("/organization");
    let url = recording.url("APPROVALS_PORT");
    let api = node
        .api()
        .with_key(recording.context_string("admin_key"))
        .with_header("x-organization-id", organization);
    administrator
        .run_json(&format!(
            "approvals --approvals-url {url} --organization {organization} approve {}",
            text("/undecided/approval")
        ))
        .await;
    administrator.run_json(&format!("agent --organization {organization} resume buyer")).await;
    site.write("keys.json", administrator.run_json("keys sequencer").await.to_string());
    for event in ["/finished/event", "/undecided/event", "/queued/event"].map(text) {
        let count = async |event_type: &str| {
            let story = api.get(&format!("/api/v1/stories/{event}")).await.json();
            items(&story["steps"]).filter(|step| step["event_type"] == event_type).count()
        };
        until(async || count("delivery.succeeded").await == 1).await;
        assert_eq!(count("contract.called").await, 1);
        administrator
            .run(&format!("prove {event} --tenant {organization} --out {event}.json"))
            .await
            .assert_exit_code(0);
        administrator
            .run_json(&format!(
                "verify bundle {event}.json --successions keys.json --sequencer-key {}",
                recording.context_string("sequencer_key")
            ))
            .await;
    }
}

async fn resend_inbound_event(recording: &ReleasedStoreRecording, node: &Node) {
    let text = |name: &str| recording.context["inbound"][name].as_str().unwrap();
    let sender = node.api().with_only_header("authorization", &format!("Bearer {}", text("token")));
    let sender = sender
        .with_header("ce-specversion", "1.0")
        .with_header("ce-source", "/shop")
        .with_header("ce-type", "scanned");
    for (id, count) in [("1", 1), ("2", 2)] {
        let response = sender.with_header("ce-id", id).post(text("path"), r#"{"parcel":"parcel-1"}"#).await;
        assert!(response.status < 300, "{response:?}");
        assert_eq!(
            items(&recording.api(node, "API_PORT").get(text("events")).await.json()["events"]).count(),
            count
        );
    }
}

/// Moves the recorded sums forward in time once they are half a year old, because a total's window is at most a year.
/// It runs before any migration, so it depends only on the released tables.
async fn keep_totals_in_their_window(site: &TestEnvironment, counted_at: Timestamp) {
    // This is 194 days, and a multiple of every bucket's width.
    const STEP_SECS: i64 = 1 << 24;
    let now_secs = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
    let shift_secs = (now_secs - counted_at.micros() / 1_000_000) / STEP_SECS * STEP_SECS;
    let shift_micros = shift_secs * 1_000_000;
    let sql = format!(
        "UPDATE call_totals SET bucket = bucket + {shift_secs};
         UPDATE counted_calls SET counted_at = counted_at + {shift_micros}"
    );
    site.execute_on_store("data", &sql).await;
}

/// The action `credit` needs approval above 100 per order. The order `settled` has succeeded calls of 60 and a cancelled one,
/// and the order `open` has a call of 200 that awaits approval.
async fn assert_totals_count_recorded_calls(api: &TestApiClient, open_call: &str) {
    let needs_approval = async |order: &str, amount: u32| {
        let arguments = json!({"order": order, "amount": amount});
        let request = json!({"arguments": arguments, "idempotency_key": format!("{order}-{amount}")});
        let response = api.post("/api/v1/actions/credit/calls", request.to_string()).await;
        assert!(response.status < 300, "{response:?}");
        response.body()["data"]["state"] == "awaiting_approval"
    };
    assert!(!needs_approval("settled", 40).await, "the total is above 60");
    assert!(needs_approval("settled", 1).await, "the total is below 60");

    assert!(needs_approval("open", 1).await, "the open call is not in its total");
    api.post(&format!("/api/v1/calls/{open_call}/cancel"), "{}").await.json();
    assert!(!needs_approval("open", 99).await, "the cancelled call is still in its total");
}

/// Waits until there are no findings, and prints them whenever they change.
pub(crate) async fn until_no_findings(mut findings: impl AsyncFnMut() -> Vec<String>) {
    let mut last = Vec::new();
    until(async || {
        let previous = std::mem::replace(&mut last, findings().await);
        if last != previous {
            println!("Differences from the release: {last:#?}");
        }
        last.is_empty()
    })
    .await;
}

/// Repeats the reads recorded in `folder` and returns the differences. `api` maps the name of a port variable
/// to a client for that listener.
pub(crate) async fn changed_reads(
    folder: &Path,
    administrator: &CliUser,
    api: impl Fn(&str) -> TestApiClient,
) -> Vec<String> {
    let mut changes = Vec::new();
    for recorded in read_json(&folder.join("responses.json.gz")).as_array().unwrap() {
        let request = &recorded["request"];
        let text = |name: &str| request[name].as_str().unwrap();
        let response = match request["command"].as_str() {
            Some(command) => administrator.run(&format!("--output json {command}")).await.stdout,
            None => api(text("port")).get(&current_path(text("path"))).await.text,
        };
        let current = serde_json::from_str(&response).unwrap_or(Value::String(response));
        let mut released = serde_json::from_str(recorded["response"].as_str().unwrap()).unwrap();
        let read = request["command"].as_str().unwrap_or_else(|| text("path"));
        let list_member = move_list_to_data(read, &mut released);
        let mut volatile = recorded["differs_after_restore"].as_array().unwrap().clone();
        if let Some(member) = list_member {
            for pointer in &mut volatile {
                *pointer = pointer.as_str().unwrap().replacen(&format!("/{member}/"), "/data/", 1).into();
            }
        }
        if request["path"] == "/bridge/stats" {
            // The Accumulate simulator is not part of a recording.
            volatile.extend(["/endpoints/0/name", "/endpoints/0/breaker", "/last_error"].map(Value::from));
            // The daily budget resets on the day after the recording.
            volatile.push("/spent_today".into());
        }
        changes.extend(
            missing_or_changed_values(&released, &current, "", &volatile)
                .iter()
                .map(|loss| format!("{request} {loss}")),
        );
    }
    changes
}

/// Gives a recorded list today's members, and returns the name that its items had. The first release has no
/// `data`, so its items are moved there and compared like all others.
fn move_list_to_data(read: &str, released: &mut Value) -> Option<&'static str> {
    const LISTS: [(&str, &str, &str, &str); 6] = [
        ("/api/v1/ves/streams", "head --all", "streams", ""),
        ("/api/v1/agents/keys?", "keys list", "keys", "count"),
        ("/api/v1/api-keys?", "api-keys list", "api_keys", "count"),
        ("/api/v1/anchors?", "anchors list", "anchors", "count"),
        ("/api/v1/dead-letters?", "dead-letters list", "dead_letters", "count"),
        ("/api/v1/deliveries?", "deliveries list", "data", "pagination"),
    ];
    // An endpoint's messages are a list of deliveries.
    let read =
        if read.ends_with("/messages") && read.contains("/endpoints/") { "deliveries list" } else { read };
    let (.., member, dropped) =
        LISTS.into_iter().find(|(path, command, ..)| read.starts_with(path) || read.starts_with(command))?;
    let list = released.as_object_mut().unwrap();
    list.remove(dropped);
    let items = list.remove(member).or_else(|| list.remove("data")).unwrap();
    list.insert("data".to_owned(), items);
    Some(member)
}

/// Lists the recorded values that are missing or different. Values at a `volatile` pointer only have to
/// exist.
pub(crate) fn missing_or_changed_values(
    released: &Value,
    current: &Value,
    pointer: &str,
    volatile: &[Value],
) -> Vec<String> {
    let child = |name: &str, released, current: Option<&Value>| match current {
        Some(current) => missing_or_changed_values(released, current, &format!("{pointer}/{name}"), volatile),
        None => vec![format!("{pointer}/{name} is missing")],
    };
    match (released, current) {
        _ if released == current || volatile.iter().any(|known| known == pointer) => Vec::new(),
        (Value::Object(old), Value::Object(new)) => {
            old.iter().flat_map(|(name, value)| child(name, value, new.get(name))).collect()
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .enumerate()
            .flat_map(|(index, value)| child(&index.to_string(), value, new.get(index)))
            .collect(),
        // A verifier's report may have further findings and caveats.
        (Value::Array(old), Value::Array(new))
            if ["/findings", "/unproven", "/unproven_claims"].iter().any(|list| pointer.ends_with(list)) =>
        {
            let is_kept = |item: &&Value| {
                new.iter().any(|other| missing_or_changed_values(item, other, "", &[]).is_empty())
            };
            old.iter().filter(|item| !is_kept(item)).map(|item| format!("{pointer} lacks {item}")).collect()
        }
        // Version 0.4.0 attributed decisions signed by a passkey to the node.
        (Value::String(old), Value::String(new)) if *old == new.replace("a passkey of ", "the node for ") => {
            Vec::new()
        }
        // The sentence about a transition has been reworded.
        (Value::String(old), Value::String(_)) if old.starts_with("decided for ") => Vec::new(),
        // Version 0.4.0 wrongly gave this reason for the delivery of every call.
        (Value::String(old), Value::String(new))
            if old == "the action was deleted or replaced" && new.contains("action.requested") =>
        {
            Vec::new()
        }
        _ => vec![format!("{pointer} was {released}, is {current}")],
    }
}

/// Writes each kind of file again from the same data. Verifiers reject members that they do not know.
async fn assert_formats(site: &TestEnvironment, recording: &ReleasedStoreRecording, node: &Node) {
    let api = recording.api(node, "API_PORT");
    let administrator = recording.administrator(site, node);
    let tenant = recording.context_string("tenant_id");
    let mut files = Vec::new();
    for name in ["export.ndjson", "export-edge-cases.ndjson"] {
        let parse = |text: &str| text.lines().map(|line| line.parse::<Value>().unwrap()).collect::<Value>();
        let released = read_text(&recording.folder.join(name));
        let store = parse(&released)[0]["store_id"].take();
        let current = api
            .get(&format!("/api/v1/ves/export?tenant_id={tenant}&store_id={}", store.as_str().unwrap()))
            .await
            .text;
        for event in released.lines().filter(|line| line.starts_with(r#"{"event""#)) {
            assert!(current.contains(event), "the bytes of an event have changed: {event}");
        }
        files.push((parse(&released), parse(&current), "/0/bowline_export"));
    }
    let proof = |name: &str| read_json(&recording.folder.join(format!("proofs/{name}.json")));
    let inclusion =
        format!("/api/v1/ves/proofs/1?tenant_id={tenant}&store_id={}", recording.context_string("store_id"));
    assert_eq!(api.get(&inclusion).await.json(), proof("inclusion"));
    if let Some(id) = recording.context["approvals"]["approved"].as_str() {
        let url = recording.url("APPROVALS_PORT");
        let file = format!("{id}.json");
        administrator
            .run(&format!("approvals --approvals-url {url} --organization {tenant} proof {id} --out {file}"))
            .await
            .assert_exit_code(0);
        // Every release can read anchors and additional keys. A recording may have gained both after it saved
        // the proof.
        let released = proof("approval");
        let mut current = read_json(&site.path(&file));
        current.as_object_mut().unwrap().retain(|name, _| name != "anchors" || released.get(name).is_some());
        current["sequencer_keys"]
            .as_object_mut()
            .unwrap()
            .retain(|version, _| released["sequencer_keys"].get(version).is_some());
        files.push((released, current, "/format"));
    }
    if recording.ports.contains_key("CHAIN_METRICS_PORT") {
        files.push((
            proof("state"),
            administrator.run_json("chain proof acc://counter.acme count").await,
            "/proof/version",
        ));
    }
    let database = site.database_url().map(|url| format!("--database-url {url}")).unwrap_or_default();
    let backup = administrator
        .run_json(&format!("backup create --config data.yaml --include-keys --destination backup {database}"))
        .await;
    let current = read_json(&site.path(&format!("backup/{}/manifest.json", backup["id"].as_str().unwrap())));
    let mut tar = Command::new("tar");
    tar.arg("xzOf")
        .arg(recording.folder.join("backup.tar.gz"))
        .args(["--wildcards", "backup/*/manifest.json"]);
    files.push((output_of(&mut tar).parse().unwrap(), current, "/format_version"));
    for (released, current, marker) in files {
        assert_eq!(
            unmarked_changes(&released, &current, marker),
            [""; 0],
            "{marker} must change with the format"
        );
    }
}

/// Lists the members that only one of the two files has. Returns nothing if their version markers differ.
fn unmarked_changes(released: &Value, current: &Value, marker: &str) -> Vec<String> {
    fn paths(value: &Value, path: &str) -> BTreeSet<String> {
        let of_members = members(value).flat_map(|(name, member)| paths(member, &format!("{path}/{name}")));
        of_members.chain(items(value).flat_map(|item| paths(item, path))).chain([path.to_owned()]).collect()
    }
    if released.pointer(marker).unwrap() != current.pointer(marker).unwrap() {
        return Vec::new();
    }
    Vec::from_iter(&paths(released, "") ^ &paths(current, ""))
}

#[test]
fn lost_contents_and_unmarked_format_changes_are_reported() {
    let released = json!({"version": 1, "data": [{"id": 1, "age": 2}]});
    for (data, count) in [
        (json!([{"id": 1, "age": 3, "added": 0}]), 0),
        (json!([{"id": 2, "age": 2}]), 1),
        (json!([{"id": 1}]), 1),
        (json!([]), 1),
    ] {
        let current = json!({"version": 1, "data": data});
        assert_eq!(
            missing_or_changed_values(&released, &current, "", &[json!("/data/0/age")]).len(),
            count,
            "{current}"
        );
    }
    let extended = |version: u32| json!({"version": version, "data": [{"id": 1, "age": 2, "added": 0}]});
    assert_eq!(unmarked_changes(&released, &extended(1), "/version"), ["/data/added"]);
    assert!(unmarked_changes(&released, &extended(2), "/version").is_empty());
}
