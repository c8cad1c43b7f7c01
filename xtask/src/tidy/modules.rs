//! The modules of the `agents` crate import each other in one direction only.
//!
//! Cargo rejects cycles between crates, but not within one. A new top-level module needs a position in [`MODULE_ORDER`].

use super::{TidyFinding, TidyInput};

const SOURCES: &str = "crates/agents/src/";

/// The modules from lowest to highest. A module may import only those listed before it.
const MODULE_ORDER: &str = "config rare_events model store traces notices sandbox workbench host router tools native deployments \
    services metrics profile cluster routes responses audit explain checks listener subsystem lib";

pub(super) fn check_module_order(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").flat_map(|file| check(&file.path, &file.text)).collect()
}

fn check(path: &str, text: &str) -> Vec<TidyFinding> {
    let Some(module) = path.strip_prefix(SOURCES) else { return Vec::new() };
    let Some(own) = position(module) else {
        return vec![TidyFinding::new(
            path,
            1,
            "the module has no layer",
            "add it to ORDER in xtask/src/tidy/modules.rs",
        )];
    };
    let points_up = |line: &str| line.split("crate::").skip(1).any(|used| position(used) > Some(own));
    let lines = text.lines().zip(1..).filter(|(line, _)| points_up(line));
    lines
        .map(|(_, number)| {
            TidyFinding::new(path, number, "it imports a higher layer", "move the item down, or use a trait")
        })
        .collect()
}

/// Returns the position in `MODULE_ORDER` of the module that `path` starts with.
fn position(path: &str) -> Option<usize> {
    let name = path.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    MODULE_ORDER.split_whitespace().position(|module| module == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upward_imports_and_unknown_modules_are_found() {
        let findings = |file| check(&format!("{SOURCES}{file}"), "use crate::router::Router;").len();
        assert_eq!(["host/mod.rs", "router/ids.rs", "tools.rs", "new.rs"].map(findings), [1, 0, 0, 1]);
    }
}
