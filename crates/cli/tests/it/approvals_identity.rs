//! Signing in without an organization ID, OpenID against a real provider, and the administration of people.
//!
//! Every test drives a running node through its API and the command line.

use std::sync::Arc;

use bowline_types::TenantId;
use serde_json::{Value, json};

use crate::approvals::{ApprovalsTestOrganization, PASSWORD, SETTINGS};
use crate::approvals_people::TestOpenIdProvider;
use crate::author::TestEventAuthor;
use crate::client::TestApiClient;
use crate::commands::CliUser;
use crate::site::TestEnvironment;

async fn post(api: &TestApiClient, path: &str, body: Value) -> (u16, Value) {
    let response = api.post(&format!("/api/v1/{path}"), body.to_string()).await;
    (response.status, response.body())
}

pub(crate) async fn people_sign_in_without_an_organization_id(site: Arc<TestEnvironment>) {
    let north = TenantId::random();
    let south = TenantId::random();
    let settings =
        format!("{SETTINGS}  sign_ins_max: 4\n  organizations:\n    - name: north\n      id: {north}\n");
    let node = site.node_spec("data").config(&settings).start().await;
    let offices = [
        ApprovalsTestOrganization::new(&node, north).await,
        ApprovalsTestOrganization::new(&node, south).await,
    ];
    for (org, password) in offices.iter().zip([PASSWORD, "a different password"]) {
        org.add_user("auditor", "Auditor", &[]).await;
        let buyer = json!({ "login": "buyer", "name": "Buyer", "password": password });
        assert_eq!(post(&org.admin_api(), "users", buyer).await.0, 201);
    }
    let api = &offices[0].listener_api;
    let sign_in = async |login: &str, password: &str| {
        post(api, "auth/login", json!({ "login": login, "password": password })).await
    };
    let unknown = sign_in("nobody", PASSWORD).await;
    assert_eq!((unknown.0, sign_in("auditor", "wrong").await), (401, unknown));
    let (status, choice) = sign_in("auditor", PASSWORD).await;
    let short = &south.to_string()[28..];
    let choices = json!([{ "id": north, "name": "north" }, { "id": south, "name": short }]);
    assert_eq!((status, &choice["error"]["details"]["organizations"]), (409, &choices));
    for (arguments, id) in
        [("auditor --to North", north), (&format!("auditor --to {short}"), south), ("buyer", north)]
    {
        let line = format!("approvals --approvals-url {} sign-in {arguments} --output json", api.address());
        assert_eq!(
            CliUser::new(&site, &node).run_with_stdin(PASSWORD, &line).await.json(0)["data"]["organizationId"],
            json!(id)
        );
    }
    // A successful sign-in to one organization also counts as a failed attempt for the same login in the
    // other.
    for _ in 0..3 {
        assert_eq!(sign_in("buyer", "a different password").await.1["data"]["organizationId"], json!(south));
    }
    let explicit = json!({ "organizationId": north, "login": "buyer", "password": PASSWORD });
    assert_eq!(post(api, "auth/login", explicit).await.0, 429);

    // Omitting the organization does not bypass its lockout.
    for status in [401, 401, 401, 401, 429] {
        let guess = json!({ "organization": "north", "login": "auditor", "password": "wrong" });
        assert_eq!(post(api, "auth/login", guess).await.0, status);
    }
    assert_eq!(sign_in("auditor", PASSWORD).await.1["data"]["organizationId"], json!(south));
}

pub(crate) async fn administrators_set_managers_and_delegations(site: Arc<TestEnvironment>) {
    let node = site.node_spec("data").config(SETTINGS).start().await;
    let author = TestEventAuthor::registered(&node.api()).await;
    let org = ApprovalsTestOrganization::new(&node, author.stream.tenant_id).await;
    org.add_user("admin", "Admin", &["ADMIN"]).await;
    let manager_id = org.add_user("manager", "Manager", &[]).await;
    let manager = org.user_api("manager").await;
    let admin = CliUser::with_key(&site, &node, &org.sign_in_token("admin").await);
    let line = |arguments: &str| format!("people --approvals-url {} {arguments}", org.listener_api.address());
    let run = async |arguments: &str| admin.run_json(&line(arguments)).await["data"].take();

    let buyer = run("add buyer --roles REQUESTER,APPROVER --manager manager --department Sales").await;
    assert_eq!((&buyer["managerId"], &buyer["roles"]), (&manager_id, &json!(["APPROVER", "REQUESTER"])));
    let changed = run("update buyer --manager=").await;
    assert_eq!((&changed["managerId"], &changed["department"]), (&Value::Null, &json!("Sales")));
    assert!(
        admin
            .run(&line("update buyer --manager buyer"))
            .await
            .assert_exit_code(2)
            .stderr
            .contains("managerId")
    );
    assert!(admin.run(&line("invite buyer")).await.assert_exit_code(0).stdout.starts_with("bwi_"));

    let period =
        |from: u32, until: u32| format!("--from {from}-01-01T00:00:00Z --until {until}-01-01T00:00:00Z");
    for (from, represented) in [(2020, 1), (2990, 0)] {
        run(&format!("delegate manager --for buyer {}", period(from, 2992))).await;
        let me = manager.get("/api/v1/auth/me").await.json();
        assert_eq!(me["data"]["standsInFor"].as_array().unwrap().len(), represented, "from {from}");
    }
    // These periods overlap the buyer's absence, run backward, and start right after it, respectively.
    for (from, until, code) in [(2991, 2993, 1), (2994, 2993, 2), (2992, 2993, 0)] {
        admin.run(&line(&format!("delegate buyer {}", period(from, until)))).await.assert_exit_code(code);
    }

    let request = json!({ "tenantId": org.organization, "readOnly": true });
    let (_, key) = post(&node.api(), &format!("agents/{}/api-keys", author.agent_id), request).await;
    let reader = org.listener_api.with_key(key["apiKey"].as_str().unwrap());
    let path = format!("/api/v1/users/{}", buyer["id"].as_str().unwrap());
    let delegation = json!({ "userId": manager_id, "until": "2999-01-01T00:00:00Z" }).to_string();
    for caller in [&manager, &reader] {
        for (method, suffix, body) in [
            ("PUT", "/delegate", &*delegation),
            ("DELETE", "/delegate", ""),
            ("PATCH", "", "{}"),
            ("POST", "/invite", ""),
        ] {
            assert_eq!(
                caller.request(method, &format!("{path}{suffix}"), body.to_owned()).await.status,
                403,
                "{method}"
            );
        }
    }
    let day = run("delegate manager --for buyer --from 2995-01-10 --until 2995-01-10").await.to_string();
    assert!(day.contains("2995-01-10T00:00:00") && day.contains("2995-01-10T23:59:59"), "{day}");
    run("delegate --for buyer").await;
    let trail = org.admin_api().get("/api/v1/audit?limit=100").await.text;
    for entry in [
        "reports to Manager and is in the department Sales",
        "now has no manager",
        "has Manager stand in for buyer from 2990",
        "ended the delegation of buyer",
    ] {
        assert!(trail.contains(entry), "{entry}: {trail}");
    }

    let change =
        |new| post(&manager, "auth/password", json!({ "currentPassword": PASSWORD, "newPassword": new }));
    let ((first, _), (second, _)) =
        tokio::join!(change("the first new password"), change("the second new password"));
    assert_eq!((first.min(second), first.max(second)), (200, 401), "the current password works once");
}

async fn sign_in_through_provider(
    provider: &mut TestOpenIdProvider,
    api: &TestApiClient,
    request: Value,
) -> (u16, Value) {
    let (status, started) = post(api, "auth/openid", request).await;
    assert_eq!(status, 200, "{started}");
    post(api, "auth/openid/finish", provider.sign_in_at(started["data"]["url"].as_str().unwrap()).await).await
}

pub(crate) async fn openid_works_with_each_algorithm_and_client_authentication(site: Arc<TestEnvironment>) {
    let mut provider = TestOpenIdProvider::start();
    let node = site.node_spec("data").config(&provider.settings().await).start().await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let api = &org.listener_api;
    let admin = org.admin_api();
    let add = async |admin: &TestApiClient, login: &str| {
        let (_, added) = post(admin, "users", json!({ "login": login, "name": login })).await;
        let invite = format!("users/{}/invite", added["data"]["id"].as_str().unwrap());
        json!({ "invitation": post(admin, &invite, json!({})).await.1["data"]["invitation"] })
    };
    let invitation = add(&admin, "buyer").await;
    add(&admin, "manager").await;
    let (status, joined) = sign_in_through_provider(&mut provider, api, invitation).await;
    assert_eq!(status, 200, "{joined}");

    // The new login does not move the person in the list, even if the previous one is reused.
    add(&admin, "buyer").await;
    let mut names = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(after) = cursor {
        let page = admin.get(&format!("/api/v1/users?limit=1&cursor={after}")).await.json();
        names.push(page["data"][0]["name"].clone());
        cursor = page["next"].as_str().map(|next| next.replace('\t', "%09"));
    }
    assert_eq!(names, ["buyer", "buyer", "manager"]);

    for options in [
        json!({ "algorithm": "PS256" }),
        json!({ "algorithm": "ES256", "method": "client_secret_post" }),
        json!({ "algorithm": "EdDSA" }),
    ] {
        provider.configure(&options).await;
        let (_, session) = sign_in_through_provider(&mut provider, api, json!({})).await;
        assert_eq!(session["data"]["userId"], joined["data"]["userId"], "{options}: {session}");
    }

    let second = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    assert_eq!(
        sign_in_through_provider(&mut provider, api, add(&second.admin_api(), "buyer").await).await.0,
        200
    );
    let (status, choice) = sign_in_through_provider(&mut provider, api, json!({})).await;
    assert_eq!(status, 409, "{choice}");
    let name = &choice["error"]["details"]["organizations"][1]["name"];
    let (_, session) = sign_in_through_provider(&mut provider, api, json!({ "organization": name })).await;
    assert_eq!(session["data"]["organizationId"], json!(second.organization));

    provider.configure(&json!({ "algorithm": "EdDSA", "secret": "another secret" })).await;
    assert_eq!(sign_in_through_provider(&mut provider, api, json!({})).await.0, 401);
    node.until_logged("invalid_client: client authentication failed").await;
    let state = post(api, "auth/openid", json!({})).await.1["data"]["state"].take();
    assert_eq!(
        post(api, "auth/openid/finish", json!({ "state": state, "error": "access_denied" })).await.0,
        401
    );
    node.until_logged("access_denied").await;
    assert!(!node.stderr_log().contains("k7+Zp"));
}

pub(crate) async fn only_verified_provider_email_is_accepted(site: Arc<TestEnvironment>) {
    let mut provider = TestOpenIdProvider::start();
    let node = site
        .node_spec("data")
        .config(&format!("{}    email: true\n", provider.settings().await))
        .start()
        .await;
    let org = ApprovalsTestOrganization::new(&node, TenantId::random()).await;
    let api = &org.listener_api;
    let admin = org.admin_api();
    let (_, added) = post(&admin, "users", json!({ "login": "buyer", "name": "Buyer" })).await;
    let path = format!("users/{}", added["data"]["id"].as_str().unwrap());
    let invitation = post(&admin, &format!("{path}/invite"), json!({})).await.1["data"]["invitation"].take();
    let standard =
        |email, is_verified| json!({ "claims": { "email": email, "email_verified": is_verified } });
    let entra = |email, is_verified| json!({ "claims": { "email": email, "xms_edov": is_verified }, "inIdToken": true });
    for (email, expected) in [
        (standard("a@x.example", false), None),
        (standard("b@x.example", true), Some("b@x.example")),
        (standard("no address", true), Some("b@x.example")),
        (entra("c@x.example", false), Some("b@x.example")),
        (entra("d@x.example", true), Some("d@x.example")),
        (json!({ "userInfo": { "status": 500, "body": "" } }), Some("d@x.example")),
        (json!({ "userInfo": { "body": "a.signed.token" } }), Some("d@x.example")),
    ] {
        provider.configure(&email).await;
        assert_eq!(
            sign_in_through_provider(&mut provider, api, json!({ "invitation": invitation })).await.0,
            200,
            "{email}"
        );
        let person = admin.get(&format!("/api/v1/{path}")).await.json();
        assert_eq!(person["data"]["mailbox"]["email"].as_str(), expected, "{email}");
    }
}
