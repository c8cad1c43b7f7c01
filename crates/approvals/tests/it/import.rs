//! Imports of people: an invalid file changes nothing, and a valid one changes only what it states.
//!
//! The tests compare the stream's head, because every change of a person appends an event.

use std::sync::Arc;

use bowline_approvals::stream_of;
use bowline_conformance::TestDatabase;

use crate::messages::with_deliveries;
use crate::rig::Rig;

pub(crate) async fn only_a_valid_file_changes_people(database: Arc<TestDatabase>) {
    let rig = Rig::new(&database).await;
    with_deliveries(&rig);
    let (admin, ann) = (rig.person("admin", &["ADMIN"]).await, rig.person("ann", &["APPROVER"]).await);
    let head = async || rig.store.head(stream_of(rig.tenant_id)).await.unwrap().unwrap().head;
    let import = async |text: &str| rig.desk.import_people(&admin, text.into(), false).await;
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
    assert_eq!(rig.desk.import_people(&ann, "login\nx".into(), false).await.unwrap_err().status(), 403);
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
