//! Checks that `cargo build`, with or without subsystems, `cargo test --workspace` and `cargo test -p CRATE` resolve the same
//! Cargo features.
//!
//! A package whose features differ between two commands is compiled twice, along with everything that depends on it.

use std::collections::BTreeSet;

use crate::workspace::Workspace;

const HACK: &str = "bowline-workspace-hack";

/// xtask must build quickly and on its own, Cargo builds procedural macros with separate features, and the last has no tests.
const STANDALONE_PACKAGES: [&str; 4] =
    ["xtask", "bowline-async-trait", "bowline-route-macros", "bowline-shared-features"];

/// Every package that is linked into a build, as `name version [features]`. Most callers leave out procedural macros and
/// build scripts, because `cargo tree` does not reliably tell their dependencies from those of the target.
fn resolve(selection: &[&str], edges: &str) -> BTreeSet<String> {
    let mut command = Workspace::find().unwrap().cargo();
    command.args([
        "tree",
        "--locked",
        "--color=never",
        "--prefix=none",
        "--format={p} [{f}]",
        "--edges",
        edges,
    ]);
    let output = command.args(selection).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().lines().map(|line| line.replace(" (*)", "")).collect()
}

fn all_tests() -> BTreeSet<String> {
    resolve(&["--workspace"], "normal,no-proc-macro,dev")
}

#[test]
fn test_build_enables_no_extra_features_on_default_build_packages() {
    let product = resolve(&[], "normal,no-proc-macro");
    let tests = all_tests();
    assert!(product.iter().any(|package| package.starts_with("bowline-store ")));
    let rebuilt: Vec<_> = product.difference(&tests).collect();
    assert!(rebuilt.is_empty(), "the tests enable more features of {rebuilt:#?}");
}

#[test]
fn the_default_build_reuses_every_third_party_package_of_the_small_build() {
    // This includes procedural macros, because a package is recompiled if a macro that it uses is.
    let small = resolve(&["--no-default-features"], "normal,build");
    let product = resolve(&[], "normal,build");
    assert!(small.iter().any(|package| package.starts_with("serde_derive ")));
    let rebuilt: Vec<_> = small.difference(&product).filter(|other| !other.starts_with("bowline-")).collect();
    assert!(
        rebuilt.is_empty(),
        "`cargo build` rebuilds {rebuilt:#?}; add the features to crates/shared-features/Cargo.toml"
    );
}

#[test]
fn planted_defects_are_not_in_release_builds() {
    let read = |path: &str| std::fs::read_to_string(Workspace::find().unwrap().root().join(path)).unwrap();
    assert!(read("crates/store/src/lib.rs").contains("#[cfg(debug_assertions)]\npub mod defects;"));
    let manifest = read("Cargo.toml");
    let mut profiles = manifest.split("\n[profile.").filter(|profile| !profile.starts_with("dev"));
    assert!(!profiles.any(|profile| profile.contains("debug-assertions = true")));
}

/// The features of one crate's tests are between those of `workspace-hack` and those of all tests, so it is enough to compare
/// these two.
#[test]
fn the_tests_of_one_crate_reuse_every_third_party_package() {
    let mut selection = vec!["--workspace"];
    selection.extend(STANDALONE_PACKAGES.iter().flat_map(|name| ["--exclude", name]));
    let needed = resolve(&selection, "normal,no-proc-macro,dev");
    let unified = resolve(&["--package", HACK], "normal,no-proc-macro");
    let missing =
        needed.difference(&unified).chain(unified.difference(&all_tests())).cloned().collect::<Vec<_>>();
    let rebuilt: Vec<_> =
        missing.iter().filter(|other| !other.is_empty() && !other.starts_with("bowline-")).collect();
    assert!(
        rebuilt.is_empty(),
        "add the dependencies or features of {rebuilt:#?} to crates/workspace-hack/Cargo.toml"
    );

    for package in Workspace::find().unwrap().metadata().unwrap().workspace_packages() {
        let name = package.name.as_str();
        let uses_hack = package.dependencies.iter().any(|dependency| dependency.name == HACK);
        assert!(uses_hack || name == HACK || STANDALONE_PACKAGES.contains(&name), "{name} lacks {HACK}");
    }
}
