//! Checks the permission matrix in `docs/reference/rights.md`: every route, called with each kind of
//! credential, returns the status listed there.
//!
//! The routes come from the node's own OpenAPI document. A route without a row fails the test, and so does a
//! row without a route. Each credential gets its own tenant, so that its changes and deletions do not affect
//! the next credential.

use std::collections::BTreeMap;
use std::sync::Arc;

use bowline_http::{TokenClaims, sign_token};
use bowline_types::{AgentId, Secret, StoreId, TenantId};
use bowline_ves::{Draft, SecretKey};
use serde_json::{Value, json};

use crate::author::{INGEST_PATH, TestEventAuthor};
use crate::chain_node::{rpc_call, settings, start_chain_node};
use crate::client::TestApiClient;
use crate::site::{TestEnvironment, closed_url, until};
use crate::triggers_api::ALLOW_LOOPBACK_SETTINGS;

const JWT_SECRET: &str = "a secret of at least thirty-two bytes";

const PERMISSION_TABLE: &str = include_str!("../../../../docs/reference/rights.md");

/// The table's columns.
const CREDENTIALS: [&str; 9] =
    ["none", "call", "read", "write", "one store", "admin of one store", "admin", "other admin", "node"];

/// A tenant with one instance of each resource that a route can refer to.
pub(crate) struct PermissionTestTenant {
    pub(crate) author: TestEventAuthor,
    event_id: String,
    batch_id: String,
    dead_letter_id: String,
    schema_id: String,
    trigger: Value,
    endpoint_id: String,
    /// Two API keys that may be revoked.
    key_prefixes: [String; 2],
}

/// Creates an API key for an agent, and returns its secret and its prefix.
async fn create_api_key(
    api: &TestApiClient,
    tenant_id: TenantId,
    agent_id: AgentId,
    mut request: Value,
) -> (String, String) {
    request["tenantId"] = json!(tenant_id);
    let created = api.post(&format!("/api/v1/agents/{agent_id}/api-keys"), request.to_string()).await.json();
    let text = |name: &str| created[name].as_str().unwrap().to_owned();
    (text("apiKey"), text("keyHashPrefix"))
}

impl PermissionTestTenant {
    pub(crate) async fn new(api: &TestApiClient) -> Self {
        let author = TestEventAuthor::registered(api).await;
        let tenant_id = author.stream.tenant_id;
        author.append_events(api, 2).await;
        let batch = author.commit(api, None, None).await.json();
        author.append_events(api, 1).await;
        let event_id = author.read(api, 1).await[0].event_id.to_string();
        let unknown = author.sign(Draft { agent_key_id: 99, ..author.draft("{}") });
        assert_eq!(author.ingest(api, &[unknown]).await.events_rejected, 1);
        let letters = author.path("", "").replace("/ves/?", "/dead-letters?");
        let letter = async || api.get(&letters).await.json()["data"][0]["id"].as_str().map(str::to_owned);
        until(async || letter().await.is_some()).await;
        let schema =
            json!({"tenantId": tenant_id, "eventType": "order.paid", "schemaJson": {"type": "object"}});
        let schema = api.post("/api/v1/schemas", schema.to_string()).await.json();
        let consumer = consumer(&author);
        assert_eq!(api.post("/api/v1/consumers", consumer.to_string()).await.status, 200);
        let of_tenant = api.with_header("x-organization-id", &tenant_id.to_string());
        let trigger = of_tenant.post("/api/v1/triggers", trigger().to_string()).await.body()["data"].clone();
        let endpoint = of_tenant.post("/api/v1/endpoints", endpoint().to_string()).await.body();
        let action =
            json!({"action_type": "rest", "config": {"url": closed_url()}, "secrets": {}, "callers": []});
        assert_eq!(of_tenant.request("PUT", "/api/v1/actions/refund", action.to_string()).await.status, 200);
        // This commits the journal, which a read-only credential cannot do.
        assert_eq!(of_tenant.post("/api/v1/audits", "{}").await.status, 200);
        let agent_id = author.agent_id;
        let key = async || create_api_key(api, tenant_id, agent_id, json!({})).await.1;
        Self {
            author,
            event_id,
            batch_id: batch["batch_id"].as_str().unwrap().to_owned(),
            dead_letter_id: letter().await.unwrap(),
            schema_id: schema["id"].as_str().unwrap().to_owned(),
            trigger,
            endpoint_id: endpoint["data"]["id"].as_str().unwrap().to_owned(),
            key_prefixes: [key().await, key().await],
        }
    }

    /// Returns a client whose JWT has the permissions of `column`, or `None` if the column has no token
    /// equivalent.
    fn token(&self, node: &TestApiClient, column: &str) -> Option<TestApiClient> {
        let other_store = StoreId::random().to_string();
        let (perms, stores) = match column {
            "call" => ("call", ""),
            "read" => ("read", ""),
            "write" => ("read,write", ""),
            "one store" => ("read,write", other_store.as_str()),
            "admin of one store" => ("read,write,admin", other_store.as_str()),
            "admin" | "other admin" => ("read,write,admin", ""),
            _ => return None,
        };
        let tenant_id =
            if column == "other admin" { TenantId::random() } else { self.author.stream.tenant_id };
        let now = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
        let claims = TokenClaims {
            sub: tenant_id.to_string(),
            iss: "stateset-sequencer".to_owned(),
            aud: "stateset-api".to_owned(),
            exp: now + 600,
            nbf: None,
            iat: None,
            jti: None,
            stores: stores.to_owned(),
            agent: Some(self.author.agent_id.to_string()),
            perms: perms.to_owned(),
        };
        let token = sign_token(&Secret::new(JWT_SECRET), &claims).unwrap();
        Some(node.without_key().with_only_header("authorization", &format!("Bearer {token}")))
    }

    /// Returns a client with the credential of `column` for this tenant.
    async fn credential(&self, node: &TestApiClient, column: &str) -> TestApiClient {
        let tenant_id = self.author.stream.tenant_id;
        let other_store = [StoreId::random()];
        let (tenant_id, request) = match column {
            "none" => return node.without_key(),
            "node" => return node.clone(),
            "call" => (tenant_id, json!({"callOnly": true})),
            "read" => (tenant_id, json!({"readOnly": true})),
            "write" => (tenant_id, json!({})),
            "one store" => (tenant_id, json!({"storeIds": other_store})),
            "admin of one store" => (tenant_id, json!({"storeIds": other_store, "admin": true})),
            "admin" => (tenant_id, json!({"admin": true})),
            "other admin" => (TenantId::random(), json!({"admin": true})),
            other => panic!("no such column: {other}"),
        };
        node.with_key(&create_api_key(node, tenant_id, self.author.agent_id, request).await.0)
    }

    /// Returns the URL of a route, with its parameters set to this tenant's resources.
    pub(crate) fn path(&self, method: &str, path: &str) -> String {
        let id = match path {
            path if path.contains("/triggers/") => self.trigger["id"].as_str().unwrap(),
            path if path.contains("/stories/") => &self.event_id,
            path if path.contains("/endpoints/") => &self.endpoint_id,
            path if path.contains("/dead-letters/") => &self.dead_letter_id,
            _ => "00000000-0000-0000-0000-000000000001",
        };
        let part = |list: &str| self.trigger[list][0]["id"].as_str().unwrap();
        let agent_id = self.author.agent_id.to_string();
        let prefix = &self.key_prefixes[usize::from(path.contains("/agents/"))];
        let key_id = if method == "GET" || path.ends_with("/revoke") { "1" } else { "2" };
        let filled = [
            ("{agent_id}", agent_id.as_str()),
            ("{key_id}", key_id),
            ("{key_prefix}", prefix),
            ("{batch_id}", &self.batch_id),
            ("{sequence_number}", "1"),
            ("{event_id}", &self.event_id),
            ("{entity_type}", "order"),
            ("{entity_id}", "o-1"),
            ("{event_type}", "order.paid"),
            ("{schema_id}", &self.schema_id),
            ("{condition_id}", part("conditions")),
            ("{action_id}", part("actions")),
            ("{id}", id),
            ("{name}", "billing"),
            ("{path}", "entries/000"),
            ("{organization_id}", &self.author.stream.tenant_id.to_string()),
        ]
        .into_iter()
        .fold(path.to_owned(), |path, (name, value)| path.replace(name, value));
        // Routes such as those for triggers and deliveries take the organization from a header.
        match [
            "/triggers",
            "/endpoints",
            "/deliveries",
            "/queue",
            "/inbound",
            "/stories",
            "/audits",
            "/action",
            "/calls",
            "/applied-files",
            "/mcp-servers",
        ]
        .iter()
        .any(|part| path.contains(part))
        {
            true => filled,
            false => self.author.path("", "").replace("/api/v1/ves/", &filled),
        }
    }

    /// Returns a valid request body for the route.
    pub(crate) fn body(&self, method: &str, path: &str) -> String {
        let tenant_id = self.author.stream.tenant_id;
        let store_id = self.author.stream.store_id;
        let new_key = || SecretKey::random().unwrap().public();
        let stream = json!({"tenant_id": tenant_id, "store_id": store_id});
        let body = match (method, path) {
            (_, INGEST_PATH) => return self.author.ingest_body(&self.author.events(1)),
            (_, "/api/v1/triggers/imports") => {
                json!({ "store_id": bowline_types::StoreId::random(), "created_until": "2020-01-01T00:00:00Z" })
            }
            ("POST", "/api/v1/agents/keys") => json!({
                "tenantId": tenant_id, "agentId": self.author.agent_id, "keyId": 7, "publicKey": new_key()}),
            ("POST", "/api/v1/agents/keys/rotate") => {
                json!({"tenantId": tenant_id, "agentId": self.author.agent_id, "publicKey": new_key()})
            }
            ("PATCH", "/api/v1/agents/{agent_id}/keys/{key_id}") => {
                json!({"tenantId": tenant_id, "validTo": null})
            }
            (
                "POST",
                "/api/v1/agents/{agent_id}/keys/{key_id}/revoke" | "/api/v1/agents/{agent_id}/api-keys",
            ) => {
                json!({ "tenantId": tenant_id })
            }
            ("PUT", "/api/v1/agents/{agent_id}/policy") => json!({"tenantId": tenant_id, "enabled": false}),
            ("PUT", "/api/v1/ves/cursors/{agent_id}") => {
                json!({"tenantId": tenant_id, "storeId": store_id, "sequenceNumber": 1})
            }
            ("POST", "/api/v1/schemas" | "/api/v1/schemas/check") => {
                json!({"tenantId": tenant_id, "eventType": "order.sent", "schemaJson": {"type": "object"}})
            }
            ("POST", "/api/v1/schemas/validate") => {
                json!({"tenantId": tenant_id, "eventType": "order.paid", "payload": {}})
            }
            ("PUT", "/api/v1/schemas/{schema_id}/status") => json!({"status": "deprecated"}),
            ("POST", "/api/v1/consumers") => consumer(&self.author),
            ("POST", "/api/v1/consumers/{name}/reset") => json!({"start": "beginning"}),
            ("POST", "/api/v1/consumers/{name}/ack") => {
                json!({"token": "00000000-0000-0000-0000-000000000001", "sequence_number": 0})
            }
            ("POST", "/api/v1/consumers/{name}/nack") => {
                json!({"token": "00000000-0000-0000-0000-000000000001"})
            }
            ("PUT", "/api/v1/inbound-sources/{name}") | (_, "/api/v1/inbound-sources/{name}/check") => {
                json!({"format": "github", "secret": JWT_SECRET})
            }
            ("PUT", "/api/v1/actions/{name}") | (_, "/api/v1/actions/{name}/check") => json!({
                "action_type": "append_event", "config": {"event_type": "e", "entity_type": "t", "entity_id": "1"}, "secrets": {}, "callers": ["client:*"]}),
            (_, "/api/v1/mcp-servers/{name}/plan") => json!({"url": closed_url(), "callers": []}),
            (_, "/api/v1/actions/{name}/calls") => json!({"arguments": {}, "idempotency_key": "k"}),
            (_, "/api/v1/calls/{id}/resolve") => json!({"as": "failed", "reason": "a test"}),
            ("PUT", "/api/v1/action-settings") => json!({"inline_contract_calls": true}),
            ("PUT", "/api/v1/applied-files/{name}") => json!({"resources": []}),
            ("POST", "/api/v1/erasures") => {
                json!({"event_id": self.event_id, "reason": "a test", "dry_run": true})
            }
            ("POST", "/api/v1/rewinds/accept") => json!({ "epoch": tenant_id }),
            ("POST", "/api/v1/holds") => {
                json!({"entity_type": "order", "entity_id": "held", "reason": "a test"})
            }
            ("POST", "/sso-session") => json!({"code": "unknown"}),
            ("POST", "/api/v1/triggers" | "/api/v1/triggers/check") => trigger(),
            ("POST", "/api/v1/endpoints" | "/api/v1/endpoints/check") => endpoint(),
            ("POST", "/api/v1/endpoints/{id}/replay") => json!({"since": "2026-01-01T00:00:00Z"}),
            ("POST", "/api/v1/triggers/{id}/conditions")
            | ("PUT", "/api/v1/triggers/{id}/conditions/{condition_id}") => {
                trigger()["conditions"][0].clone()
            }
            ("POST", "/api/v1/triggers/{id}/actions")
            | ("PUT", "/api/v1/triggers/{id}/actions/{action_id}") => trigger()["actions"][0].clone(),
            ("POST", "/api/v1/triggers/dry-run") => json!({"trigger": trigger(), "event_id": self.event_id}),
            ("POST", "/api/v1/triggers/{id}/dry-run") => json!({"event_id": self.event_id}),
            ("POST", "/api/v1/triggers/backtest") => json!({"trigger": trigger()}),
            ("POST", "/api/v1/ves/commitments/{batch_id}/correct") => json!({"reason": "a test"}),
            ("POST", "/api/v1/ves/anchor" | "/api/v1/anchor") => json!({"batch_id": self.batch_id}),
            ("POST", "/api/v1/indexer/rescans") => json!({"chain_id": 1, "from": 0}),
            ("POST", "/v1/commitments/{batch_id}/anchored") => {
                json!({"chain_tx_hash": format!("0x{}", "11".repeat(32)), "chain_id": 1})
            }
            ("POST", "/api/v1/ves/proofs/verify") => {
                let hash = "00".repeat(32);
                json!({"leaf_hash": hash, "merkle_root": hash, "proof_path": [], "leaf_index": 0,
                    "tenant_id": tenant_id, "store_id": store_id, "sequence_number": 1})
            }
            ("POST", "/api/v1/anchors/switch" | "/api/v1/dead-letters/{id}/retry") => json!({}),
            ("POST", path)
                if path.contains("/commitments")
                    || path.contains("/anchors/")
                    || path.contains("/dead-letters") =>
            {
                stream
            }
            _ => json!({}),
        };
        body.to_string()
    }
}

/// A consumer of the author's stream.
fn consumer(author: &TestEventAuthor) -> Value {
    json!({
        "name": "billing", "tenant_id": author.stream.tenant_id, "store_id": author.stream.store_id,
    })
}

/// A trigger whose action targets a closed port.
fn trigger() -> Value {
    json!({
        "name": "low scores",
        "chain_id": 84532,
        "conditions": [{ "condition_type": "score_threshold", "field": "score", "operator": "<", "value": 50 }],
        "actions": [{ "action_type": "rest", "config": { "url": closed_url() } }],
    })
}

/// An endpoint whose URL points to a closed port.
fn endpoint() -> Value {
    json!({ "name": "orders", "event_types": ["order.*"], "config": { "url": closed_url() } })
}

/// Parses the table into a map from each route to one status per credential.
fn parse_permission_table() -> BTreeMap<String, Vec<String>> {
    let rows = PERMISSION_TABLE.lines().filter(|line| line.starts_with("| `"));
    let cells = |line: &str| {
        let mut cells: Vec<String> =
            line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
        (cells.remove(0).replace('`', ""), cells)
    };
    let count = rows.clone().count();
    let table: BTreeMap<_, _> = rows.map(cells).collect();
    assert_eq!(table.len(), count, "a route has two rows");
    table
}

/// The sort key of a route. Reads come first, and a nested resource comes before its parent.
pub(crate) fn route_sort_key(route: &str) -> (usize, std::cmp::Reverse<usize>) {
    let methods = ["GET", "POST", "PATCH", "PUT", "DELETE"];
    let method = route.split(' ').next().unwrap_or_default();
    (
        methods.iter().position(|known| *known == method).unwrap_or(methods.len()),
        std::cmp::Reverse(route.len()),
    )
}

/// Removes from a URL the query parameters that the operation does not declare.
pub(crate) fn keep_declared_parameters(url: &str, operation: &Value) -> String {
    let Some((address, query)) = url.split_once('?') else { return url.to_owned() };
    let parameters = operation["parameters"].as_array().map(Vec::as_slice).unwrap_or_default();
    let names: Vec<&str> = parameters
        .iter()
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| parameter["name"].as_str().unwrap())
        .collect();
    let own = query.split('&').filter(|pair| names.contains(&pair.split('=').next().unwrap()));
    format!("{address}?{}", own.collect::<Vec<_>>().join("&"))
}

async fn route_status(
    api: &TestApiClient,
    tenant: &PermissionTestTenant,
    route: &str,
    paths: &Value,
) -> String {
    let (method, path) = route.split_once(' ').unwrap();
    let url = keep_declared_parameters(&tenant.path(method, path), &paths[path][method.to_lowercase()]);
    if path == "/api/v1/ves/stream" {
        // The stream never ends, so the test only opens it.
        let opened = api.try_follow(&url, None).await;
        return opened.map_or_else(|refused| refused.status, |_| 200).to_string();
    }
    api.request(method, &url, tenant.body(method, path)).await.status.to_string()
}

pub(crate) async fn every_route_matches_the_documented_permission_matrix(site: Arc<TestEnvironment>) {
    let node =
        site.node_spec("data").config(ALLOW_LOOPBACK_SETTINGS).env("JWT_SECRET", JWT_SECRET).start().await;
    let api = node.api();
    let description = api.get("/openapi.json").await.json();
    let mut routes = Vec::new();
    let paths = &description["paths"];
    for (path, methods) in paths.as_object().unwrap() {
        routes.extend(
            methods.as_object().unwrap().keys().map(|method| format!("{} {path}", method.to_uppercase())),
        );
    }
    routes.sort_by_key(|route| route_sort_key(route));
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut of_tokens = Vec::new();
    for column in CREDENTIALS {
        let tenant = PermissionTestTenant::new(&api).await;
        if let Some(credential) = tenant.token(&api, column) {
            let asking =
                credential.with_header("x-organization-id", &tenant.author.stream.tenant_id.to_string());
            for route in &routes {
                of_tokens.push((column, route.clone(), route_status(&asking, &tenant, route, paths).await));
            }
        }
        let tenant = PermissionTestTenant::new(&api).await;
        let credential = tenant.credential(&api, column).await;
        let asking = credential.with_header("x-organization-id", &tenant.author.stream.tenant_id.to_string());
        for route in &routes {
            found.entry(route.clone()).or_default().push(route_status(&asking, &tenant, route, paths).await);
        }
    }
    let table = parse_permission_table();
    let row = |(route, cells): (&String, &Vec<String>)| format!("| `{route}` | {} |", cells.join(" | "));
    let wrong: Vec<String> =
        found.iter().filter(|(route, cells)| table.get(*route) != Some(*cells)).map(row).collect();
    assert!(wrong.is_empty(), "docs/reference/rights.md does not say so:\n{}", wrong.join("\n"));
    let expected = |column: &str, route: &String| {
        let at = CREDENTIALS.iter().position(|known| *known == column).unwrap();
        table[route][at].clone()
    };
    let other: Vec<_> =
        of_tokens.iter().filter(|(column, route, status)| expected(column, route) != *status).collect();
    assert!(other.is_empty(), "tokens have other rights than keys: {other:#?}");
    let gone: Vec<&String> = table.keys().filter(|route| !found.contains_key(*route)).collect();
    assert!(gone.is_empty(), "docs/reference/rights.md has routes that the node does not have: {gone:?}");
}

/// JSON-RPC reports a rejected call inside a 200 response, so the table cannot show this permission.
pub(crate) async fn a_read_only_key_reads_the_chain_and_sends_no_transaction(site: Arc<TestEnvironment>) {
    const FORBIDDEN: i64 = -32_403;
    let node = start_chain_node(&site.node_spec("data").config(&settings(&json!({})))).await;
    let api = node.api();
    for read_only in [true, false] {
        let request = json!({ "readOnly": read_only });
        let (key, _) = create_api_key(&api, TenantId::random(), AgentId::random(), request).await;
        let asking = api.with_key(&key);
        rpc_call(&asking, "getBlockHeader", json!({})).await.unwrap();
        for method in ["submitTx", "deployContract", "upgradeContract", "activateVersion", "faucet"] {
            let refused = rpc_call(&asking, method, json!({})).await.unwrap_err();
            assert_eq!(refused["code"] == FORBIDDEN, read_only, "{method}: {refused}");
        }
    }
}
