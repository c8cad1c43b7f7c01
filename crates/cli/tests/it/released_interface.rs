//! Checks that no released route, response member, setting, variable or metric has disappeared.
//!
//! Each check also gets a name that never existed, and must report exactly that name. A node on a recording without an
//! interface is compared with the newest recorded one.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::node::{Node, bowline};
use crate::released_node::{FIXTURES, ReleasedStoreRecording, read_json, read_text, releases};
use crate::site::TestEnvironment;

/// The newest release whose recording has an interface.
const NEWEST_INTERFACE: &str = "45a44443";

pub(crate) async fn no_released_setting_or_variable_is_missing(site: Arc<TestEnvironment>) {
    let folder = site.path("");
    let interfaces: BTreeSet<_> = releases().iter().map(|release| release_with_interface(release)).collect();
    let released = |list: &str| {
        interfaces.iter().map(|path| read_text(&path.join("interface").join(list))).collect::<String>()
    };
    let defaults = bowline(&folder, &["config", "dump", "--output", "json"]).await.json(0);
    let canaries = ["indexer.chains[].removed", "line.removed"];
    let settings = released("settings.txt");
    let mut missing = Vec::new();
    for setting in settings.lines().chain(canaries).collect::<BTreeSet<_>>() {
        if defaults.pointer(&format!("/{}", setting.replace('.', "/"))).is_some() {
            continue;
        }
        // The defaults omit the members of list elements, but the error for an unknown member lists them.
        let (parent, name) = setting.rsplit_once('.').unwrap_or(("", setting));
        let probe = parent.rsplit('.').fold(json!({"?": 0}), |inner, name| match name.strip_suffix("[]") {
            Some(list) => json!({list: [inner]}),
            None => json!({name: inner}),
        });
        site.write("probe.yaml", probe.to_string());
        let error = bowline(&folder, &["config", "check", "--config", "probe.yaml"]).await.stderr;
        if !error.split_once("`?`, expected").is_some_and(|(_, known)| known.contains(&format!("`{name}`"))) {
            missing.push(setting);
        }
    }
    assert_eq!(missing, canaries);

    let served = bowline(&folder, &["config", "env", "--output", "json"]).await.json(0);
    let is_missing = |line: &&str| {
        let (name, setting) = line.split_once(' ').unwrap();
        !items(&served["served"]).any(|variable| variable["name"] == name && variable["setting"] == setting)
    };
    // The binary's unit tests check the variables of flags.
    let variables = released("environment.txt");
    let canaries = ["REMOVED api.port", "DATABASE_URL api.port"];
    let variables = variables.lines().chain(canaries).filter(|line| !line.contains(" --"));
    assert_eq!(variables.filter(is_missing).collect::<Vec<_>>(), canaries);
}

/// Compares the release's OpenAPI and OpenRPC documents with those that the node serves.
pub(crate) async fn assert_routes(recording: &ReleasedStoreRecording, node: &Node) {
    let release = release_with_interface(recording.folder.parent().unwrap());
    for entry in std::fs::read_dir(release.join("openapi")).unwrap() {
        let file = entry.unwrap().path();
        let (port, path) = match file.file_name().unwrap().to_str().unwrap() {
            "gateway.json.gz" => ("API_PORT", "/openapi.json"),
            "approvals.json.gz" => ("APPROVALS_PORT", "/openapi.json"),
            "casper.json.gz" => ("CASPER_REST_PORT", "/api-doc.json"),
            "casper-openrpc.json.gz" => ("CASPER_RPC_PORT", "/rpc"),
            "casper-speculative-openrpc.json.gz" => ("CASPER_SPECULATIVE_PORT", "/rpc"),
            other => panic!("no listener is known for {other}"),
        };
        let api = recording.api(node, port);
        let current = match path {
            "/rpc" => {
                let call = json!({"jsonrpc": "2.0", "id": 1, "method": "rpc.discover", "params": []});
                api.with_header("content-type", "application/json").post(path, call.to_string()).await.json()
                    ["result"]
                    .take()
            }
            _ => api.get(path).await.json(),
        };
        let mut released = read_json(&file);
        assert!(!api_names(&released).is_empty(), "{file:?}");
        released["removed"] = json!({"items": {"properties": {"member": {}}}});
        released["paths"]["/removed"]["get"]["responses"]["200"]["content"]["*"]["schema"]["$ref"] =
            json!("#/removed");
        let mut missing = Vec::new();
        for name in &api_names(&released) - &api_names(&current) {
            // A query parameter may have become an undocumented alias.
            if let Some(request) = name.strip_prefix("get ").filter(|name| name.contains('?')) {
                let response = api
                    .get(&format!("{}=1", request.replace("{id}", recording.context_string("event_id"))))
                    .await;
                if !request.replace("{id}", "").contains('{') && !response.text.contains("unknown parameter")
                {
                    continue;
                }
            }
            missing.push(name);
        }
        assert_eq!(missing, ["get /removed", "get /removed 200[].member"], "{file:?}");
    }
}

/// The released metrics that none of the node's listeners exposes.
pub(crate) async fn missing_metrics(recording: &ReleasedStoreRecording, node: &Node) -> Vec<String> {
    let mut pages = recording.api(node, "API_PORT").get("/metrics").await.text;
    for port in ["AGENTS_METRICS_PORT", "APPROVALS_PORT", "CASPER_ADMIN_PORT", "CHAIN_METRICS_PORT"] {
        if recording.ports.contains_key(port) {
            pages += &recording.api(node, port).get("/metrics").await.text;
        }
    }
    let release = release_with_interface(recording.folder.parent().unwrap());
    let released = read_text(&release.join("interface/metrics.txt")) + "removed counter\n";
    let names = released.lines().map(|line| line.split_once(' ').unwrap().0.to_owned());
    let mut missing: Vec<_> = names.filter(|name| !pages.contains(&format!("# TYPE {name} "))).collect();
    assert_eq!(missing.pop().unwrap(), "removed");
    missing
}

/// The release's own folder if it has an interface, and otherwise the newest one that does.
fn release_with_interface(release: &Path) -> PathBuf {
    match release.join("interface").is_dir() {
        true => release.to_owned(),
        false => Path::new(FIXTURES).join(NEWEST_INTERFACE),
    }
}

/// Every operation with its query parameters and response members, and every JSON-RPC method.
fn api_names(document: &Value) -> BTreeSet<String> {
    let mut names: BTreeSet<_> =
        items(&document["schema"]["methods"]).map(|method| method["name"].to_string()).collect();
    for (path, operations) in members(&document["paths"]) {
        for (method, operation) in members(operations) {
            let route = format!("{method} {path}");
            for parameter in items(&operation["parameters"]).filter(|parameter| parameter["in"] == "query") {
                names.insert(format!("{route}?{}", parameter["name"].as_str().unwrap()));
            }
            for (status, response) in
                members(&operation["responses"]).filter(|(status, _)| status.starts_with('2'))
            {
                for (_, content) in members(&response["content"]) {
                    let found = schema_members(document, &content["schema"], &[]);
                    names.extend(found.iter().map(|member| format!("{route} {status}{member}")));
                }
            }
            names.insert(route);
        }
    }
    names
}

/// Lists the schema's member paths, such as `.data[].id`. `open` holds the references that are being
/// expanded.
fn schema_members(document: &Value, schema: &Value, open: &[&str]) -> Vec<String> {
    match schema["$ref"].as_str() {
        Some(reference) if open.contains(&reference) => return Vec::new(),
        Some(reference) => {
            return schema_members(
                document,
                document.pointer(&reference[1..]).unwrap(),
                &[open, &[reference]].concat(),
            );
        }
        None => {}
    }
    let mut children: Vec<_> =
        members(&schema["properties"]).map(|(name, child)| (format!(".{name}"), child)).collect();
    let mut paths: Vec<_> = children.iter().map(|(path, _)| path.clone()).collect();
    for (keyword, prefix) in [("items", "[]"), ("additionalProperties", ".*")] {
        children.extend(schema.get(keyword).map(|child| (prefix.to_owned(), child)));
    }
    for keyword in ["allOf", "anyOf", "oneOf"] {
        children.extend(items(&schema[keyword]).map(|child| (String::new(), child)));
    }
    for (prefix, child) in children {
        paths.extend(schema_members(document, child, open).iter().map(|path| format!("{prefix}{path}")));
    }
    paths
}

pub(crate) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(crate) fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
