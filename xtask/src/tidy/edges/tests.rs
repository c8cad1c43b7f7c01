//! Tests the layer rules on workspaces generated from the table.

use super::layers::{EVENT_LOG, GATEWAY, NODE, RUNTIME, STORE};
use super::*;

fn krate(name: &str, dependencies: &[(&str, DependencyKind)]) -> WorkspaceCrate {
    WorkspaceCrate {
        name: name.to_owned(),
        manifest: format!("crates/{}/Cargo.toml", name.trim_start_matches("bowline-")),
        manifest_text: "[dependencies]\naxum.workspace = true\nbowline-gateway = { path = \"../gateway\" }\n"
            .to_owned(),
        dependencies: dependencies.iter().map(|(name, kind)| ((*name).to_owned(), *kind)).collect(),
    }
}

fn clean_workspace() -> Vec<WorkspaceCrate> {
    LAYERS
        .iter()
        .map(|row| {
            let uses: Vec<_> = row.may_use.iter().map(|name| (*name, DependencyKind::Normal)).collect();
            krate(row.name, &uses)
        })
        .collect()
}

#[test]
fn layer_table_has_no_violations() {
    assert_eq!(check_layers(&clean_workspace()), []);
}

#[test]
fn layer_table_allows_no_upward_or_mutual_dependency() {
    for row in LAYERS {
        for name in row.may_use {
            let below = LAYERS.iter().find(|other| other.name == *name).unwrap();
            assert!(below.layer <= row.layer, "{} may not use {name}", row.name);
            assert!(!below.may_use.contains(&row.name), "{} and {name} form a ring", row.name);
        }
    }
}

#[test]
fn upward_edge_is_reported_for_every_dependency_kind() {
    for kind in [DependencyKind::Normal, DependencyKind::Build, DependencyKind::Development] {
        let mut crates = clean_workspace();
        let store = LAYERS.iter().position(|row| row.name == STORE).unwrap();
        crates[store].dependencies.push((GATEWAY.to_owned(), kind));
        let findings = check_layers(&crates);
        assert_eq!(findings.len(), 1, "{kind:?}");
        assert_eq!((findings[0].path.as_str(), findings[0].line), ("crates/store/Cargo.toml", 3));
        assert!(findings[0].problem.ends_with("on bowline-gateway"), "{}", findings[0]);
    }
}

#[test]
fn tests_may_use_the_same_layer_but_code_may_not() {
    let mut crates = clean_workspace();
    crates[1].dependencies.push((RUNTIME.to_owned(), DependencyKind::Development));
    assert_eq!(check_layers(&crates), []);
    crates[1].dependencies.push((RUNTIME.to_owned(), DependencyKind::Normal));
    assert_eq!(check_layers(&crates).len(), 1);
}

#[test]
fn a_crate_without_a_row_and_a_row_without_a_crate_are_found() {
    let mut crates = clean_workspace();
    crates.push(krate("bowline-extra", &[]));
    crates.retain(|krate| krate.name != NODE);
    let findings = check_layers(&crates);
    let texts: Vec<&str> = findings.iter().map(|finding| finding.problem.as_str()).collect();
    assert!(texts.iter().any(|text| text.contains("bowline-extra is missing")), "{texts:?}");
    assert!(texts.iter().any(|text| text.contains("row for bowline-node")), "{texts:?}");
}

#[test]
fn third_party_crates_are_restricted_only_in_pure_crates() {
    let mut crates = clean_workspace();
    let line = crates.iter_mut().find(|krate| krate.name == EVENT_LOG).unwrap();
    line.dependencies.push(("axum".to_owned(), DependencyKind::Normal));
    assert_eq!(check_layers(&crates), []);
    let findings = check_pure(&crates);
    assert_eq!(findings.len(), 1);
    assert_eq!(findings[0].line, 2);
    assert_eq!(findings[0].problem, "bowline-event-log must not depend on axum");
}
