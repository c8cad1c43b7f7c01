//! Imports of people: an invalid file changes nothing, and a valid one changes only what it states.
//!
//! The tests compare the stream's head, because every change of a person appends an event.

use std::net::Ipv4Addr;
use std::sync::Arc;

use bowline_approvals::{ApprovalsSubsystem, ImportOptions, NewNotificationSender, approvals_stream};
use bowline_conformance::TestDatabase;
use bowline_deliveries::tables::JobFilter;
use serde_json::{Value, json};

use crate::messages::{with_deliveries, with_settings};
use crate::rig::{ApprovalsFixture, PASSWORD};

pub(crate) async fn only_a_valid_file_changes_people(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    with_deliveries(&rig);
    let admin = rig.person("admin", &["ADMIN"]).await;
    let ann = rig.person("ann", &["APPROVER"]).await;
    let head = async || rig.store.head(approvals_stream(rig.tenant_id)).await.unwrap().unwrap().head;
    let import = async |text: &str| rig.service.import_people(&admin, text.into(), false).await;
    let before = head().await;
    for (rows, expected) in [
        ("NEW,,,,yes", "row 3, login: repeats row 2"),
        (",,,,yes", "row 3, login"),
        ("x,no address,,,yes", "row 3, email"),
        ("x,,a-b,,yes", "row 3, roles"),
        ("x,,,nobody,yes", "row 3, manager"),
        ("x,,,x,yes", "row 3, manager"),
        ("x,,,ann,yes\nann,,,,no", "row 3, manager"),
        ("admin,,APPROVER,,yes", "row 3, roles"),
    ] {
        let refusal =
            import(&format!("login,email,roles,manager,active\nnew,,,,yes\n{rows}")).await.unwrap_err();
        assert!(refusal.message().starts_with(expected), "{rows}: {}", refusal.message());
    }
    assert_eq!(rig.service.import_people(&ann, "login\nx".into(), false).await.unwrap_err().status(), 403);
    assert_eq!(head().await, before);

    let file = "login,email,manager,active\nAnn,ann@x.example,boss@x.example,yes\nboss,boss@x.example,ann,yes\ngone,,,no";
    let first = import(file).await.unwrap();
    assert_eq!(
        (first.created, first.updated, first.unchanged, first.remaining),
        (vec!["boss".into()], vec!["ann".into()], 1, 0)
    );
    let imported = head().await;
    assert_eq!((import(file).await.unwrap().unchanged, head().await), (3, imported));
    assert_eq!(
        import("login,roles\nann,approver").await.unwrap().unchanged,
        1,
        "a missing column keeps its values"
    );
    assert_eq!(
        import("login,manager\nann,").await.unwrap().updated,
        ["ann"],
        "an empty cell clears its value"
    );
    let last = import("login,roles,active\nann,admin,yes\nboss,,no").await.unwrap();
    assert_eq!([last.promoted, last.deactivated], [["ann"], ["boss"]]);
}

pub(crate) async fn departed_employee_is_matched_by_email_address(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    with_deliveries(&rig);
    let admin = rig.service.operator(rig.tenant_id);
    let import = async |file: &[u8]| rig.service.import_people(&admin, file.to_vec(), false).await;
    rig.person("fiona", &["APPROVER"]).await;
    let staff =
        b"login,email\nfiona,fiona@x.example\ngus,gus@x.example\nhal,team@x.example\nida,team@x.example";
    import(staff).await.unwrap();

    let export = b"Leavers\r\n\r\nName;Email;Status\r\nFiona M\xc3\xbcller;Fiona@X.example;Terminated\r\n";
    let report = import(export).await.unwrap();
    assert_eq!((report.deactivated, report.created.len()), (vec!["fiona".to_owned()], 0));
    let signed_in = rig.service.sign_in(rig.tenant_id, "fiona", PASSWORD, Ipv4Addr::LOCALHOST.into()).await;
    assert_eq!(signed_in.unwrap_err().status(), 401);
    let report = import(b"User name,Mail,Enabled\nE1042,gus@x.example,False").await.unwrap();
    assert_eq!(report.deactivated, ["gus"], "the file's login is unknown");

    for (file, expected) in [
        ("email,active\nteam@x.example,no", "belongs to both `hal` and `ida`"),
        ("login,email,active\ngustav,gus@x.example,yes", "belongs to the deactivated `gus`"),
        ("login,email\ngus,\n,gus@x.example", "repeats row 2"),
    ] {
        let refusal = import(file.as_bytes()).await.unwrap_err();
        assert!(refusal.message().contains(expected), "{}", refusal.message());
    }
}

pub(crate) async fn invitation_is_mailed_once_without_exposing_its_token(database: Arc<TestDatabase>) {
    let rig = ApprovalsFixture::new(&database).await;
    // No delivery worker runs, so nothing connects to this SMTP server.
    let mail = json!({ "smtp_url": "smtps://mail.example", "smtp_from": "events@mail.example" });
    with_settings(&rig, &serde_json::from_value(mail).unwrap());
    rig.person("old", &[]).await;
    let admin = rig.service.operator(rig.tenant_id);
    let file =
        "login,email,active\nnew,new@x.example,yes\nold,old@x.example,yes\nmute,,yes\ngone,gone@x.example,no";
    let options = ImportOptions { is_dry_run: false, invites: true };
    let import = async || rig.service.import_people_with(&admin, file.into(), options).await;
    assert_eq!(import().await.unwrap().invited, ["new"]);
    assert_eq!(import().await.unwrap().invited, Vec::<String>::new());

    let filter = JobFilter { tenant_id: Some(rig.tenant_id), limit: 9, ..JobFilter::default() };
    let jobs = bowline_deliveries::tables::open(&rig.store.engine()).jobs(filter).await.unwrap();
    assert_eq!(jobs.len(), 1);
    assert!(!jobs[0].event.contains("bwi_"), "{}", jobs[0].event);
    let owners = (ApprovalsSubsystem::OWNERS.open)(&rig.store);
    let sent: Value =
        serde_json::from_str(&owners.confidential_event(&jobs[0].job).await.unwrap().unwrap()).unwrap();
    let link = sent["link"].as_str().unwrap();
    assert!(sent["to"] == "new@x.example" && sent["text"].as_str().unwrap().contains(link), "{sent}");
    let token = link.strip_prefix("https://ops.example/console#/accept?invitation=").unwrap();
    rig.service.accept_invitation(token, PASSWORD, Ipv4Addr::LOCALHOST.into()).await.unwrap();
    assert_eq!(
        owners.confidential_event(&jobs[0].job).await.unwrap(),
        None,
        "a redelivery must not renew it"
    );

    let config = serde_json::from_value(json!({ "url": "https://chat.example/hook" })).unwrap();
    rig.service
        .set_sender(&admin, Some(NewNotificationSender { action_type: "rest".to_owned(), config }))
        .await
        .unwrap();
    assert_eq!(import().await.unwrap_err().code(), "NO_SENDER");
}
