//! Checks that no dependency is compiled in two incompatible versions without a documented reason.
//!
//! Two versions are compatible if Cargo would unify them, which means equal major versions, or equal minor
//! versions for `0.x`. Only packages reachable through the workspace's normal dependencies on the release
//! platform are considered. The graph is read from `cargo tree`, because `cargo metadata` also lists optional
//! dependencies that no feature enables. An unneeded row of `ALLOWED_DUPLICATES` is also reported, so that the list
//! stays accurate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use cargo_metadata::semver::Version;

use super::{TidyFinding, TidyInput};

/// Dependencies that may appear in several versions, each with the reason.
const ALLOWED_DUPLICATES: &[(&str, &str)] = &[
    ("base16ct", "k256 is one version behind the curves of openidconnect"),
    ("base64", "the HTTP client and the YAML reader moved on, the token library and ours have not"),
    ("bitflags", "comes with casper-types"),
    ("blake2", "the hashes of passwords are newer than casper-types"),
    ("block-buffer", "comes with sha2"),
    ("casper-types", "casper-binary-port requires version 6, and protocol 2.2 needs version 7"),
    ("const-oid", "comes with digest"),
    ("convert_case", "at compile time only"),
    ("cpufeatures", "comes with sha2"),
    ("crypto-bigint", "k256 is one version behind the curves of openidconnect"),
    ("crypto-common", "comes with sha2"),
    ("curve25519-dalek", "comes with casper-types"),
    ("darling", "at compile time only"),
    ("darling_core", "at compile time only"),
    ("darling_macro", "at compile time only"),
    ("der", "k256 is one version behind the curves of openidconnect"),
    ("derive_more", "comes with casper-types"),
    ("digest", "comes with sha2"),
    ("ecdsa", "k256 is one version behind the curves of openidconnect"),
    ("ed25519", "comes with casper-types"),
    ("ed25519-dalek", "Casper's types are a version behind"),
    ("elliptic-curve", "k256 is one version behind the curves of openidconnect"),
    ("ff", "k256 is one version behind the curves of openidconnect"),
    ("getrandom", "ring is on 0.2, the metrics recorder's rand on 0.3"),
    ("group", "k256 is one version behind the curves of openidconnect"),
    ("hashbrown", "the SQL clients and the metrics recorder are one minor version behind indexmap"),
    ("hmac", "the signatures of EVM transactions are one version behind"),
    ("indexmap", "comes with casper-types"),
    ("io-lifetimes", "comes with wasmtime-wasi"),
    ("itertools", "the EVM types are one version behind the client of buckets"),
    ("nom", "the reader of event streams is one version behind the one of email addresses"),
    ("pem", "casper-types is on 0.8"),
    ("rand", "the metrics recorder is one version behind the PostgreSQL client"),
    ("rand_chacha", "comes with rand"),
    ("rand_core", "comes with rand"),
    ("rfc6979", "k256 is one version behind the curves of openidconnect"),
    ("schemars", "casper-types is one version behind the MCP server"),
    ("schemars_derive", "at compile time only"),
    ("sec1", "k256 is one version behind the curves of openidconnect"),
    ("serde_derive_internals", "at compile time only"),
    ("sha2", "the PostgreSQL client is still on 0.10"),
    ("sha3", "the post-quantum libraries are on different versions"),
    ("signature", "the token library is one version behind ed25519-dalek"),
    ("spin", "multer and wasmi are one version behind"),
    ("spki", "k256 is one version behind the curves of openidconnect"),
    ("strum", "comes with casper-binary-port"),
    ("strum_macros", "at compile time only"),
    ("syn", "at compile time only"),
    ("synstructure", "at compile time only"),
    ("thiserror", "Casper's types are a version behind"),
    ("thiserror-impl", "at compile time only"),
    ("tokio-util", "comes with casper-binary-port"),
    ("toml", "comes with age, at compile time only"),
    ("untrusted", "comes with casper-types"),
    ("wasmparser", "comes with wasmi, which only the tests use"),
    ("wast", "wasmtime-wasi has an old one at compile time, and the tests use the current one"),
];

const DEPENDENTS_SHOWN_MAX: usize = 4;

/// A package of the resolved graph.
#[derive(Debug, Clone)]
struct ResolvedPackage {
    name: String,
    version: Version,
    /// Indices of the package's dependencies.
    dependencies: Vec<usize>,
}

/// The resolved graph; `roots` are the crates of the workspace.
#[derive(Debug, Default)]
struct DependencyGraph {
    packages: Vec<ResolvedPackage>,
    roots: Vec<usize>,
}

/// Checks that each dependency has one version or a row in `ALLOWED_DUPLICATES`.
pub(super) fn check_duplicate_versions(repo: &TidyInput) -> Vec<TidyFinding> {
    let graph = match DependencyGraph::parse(&repo.dependency_tree) {
        Ok(graph) => graph,
        Err(what) => {
            return vec![TidyFinding::new("Cargo.lock", 1, what, "look at `cargo tree --prefix depth`")];
        }
    };
    let mut findings = check(&graph, ALLOWED_DUPLICATES);
    for (name, finding) in &mut findings {
        if finding.path == "Cargo.lock" {
            finding.line = repo.tree.lock_line(name);
        }
    }
    findings.into_iter().map(|(_, finding)| finding).collect()
}

fn check(graph: &DependencyGraph, allowed: &[(&str, &str)]) -> Vec<(String, TidyFinding)> {
    let parents = graph.parents();
    let mut found = Vec::new();
    let mut doubled = BTreeSet::new();
    for (name, packages) in graph.reached_by_name(&parents) {
        let distinct: BTreeSet<_> =
            packages.iter().map(|at| compatibility_key(&graph.packages[*at].version)).collect();
        if distinct.len() < 2 {
            continue;
        }
        doubled.insert(name);
        if !allowed.iter().any(|(allowed, _)| *allowed == name) {
            let each: Vec<String> =
                packages.iter().map(|at| graph.describe_dependents(*at, &parents)).collect();
            let what = format!(
                "{name} is built in {} incompatible versions: {}",
                distinct.len(),
                each.join("; and ")
            );
            let fix = format!(
                "bring them together (`cargo tree --workspace -e normal -i {name}@VERSION` shows each), or add a row with the reason to DOUBLED of xtask/src/tidy/doubled.rs"
            );
            found.push((name.to_owned(), TidyFinding::new("Cargo.lock", 1, what, fix)));
        }
    }
    for (name, _) in allowed.iter().filter(|(name, _)| !doubled.contains(name)) {
        let what = format!("DOUBLED has a row for {name}, which is no longer there twice");
        found.push((
            (*name).to_owned(),
            TidyFinding::new("xtask/src/tidy/doubled.rs", 1, what, "remove the row"),
        ));
    }
    found
}

/// Returns the key by which Cargo unifies versions. Two versions with the same key never coexist.
fn compatibility_key(version: &Version) -> (u64, u64, u64) {
    match (version.major, version.minor) {
        (0, 0) => (0, 0, version.patch),
        (0, minor) => (0, minor, 0),
        (major, _) => (major, 0, 0),
    }
}

impl DependencyGraph {
    /// Parses the output of `cargo tree --prefix depth --format {p}`. Each line has the depth, name, version
    /// and annotations, as in `2digest v0.11.3 (*)`.
    fn parse(text: &str) -> Result<DependencyGraph, String> {
        let mut graph = DependencyGraph::default();
        let mut index: BTreeMap<(String, Version), usize> = BTreeMap::new();
        let mut path: Vec<usize> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty()) {
            let unreadable = || format!("cargo tree printed `{line}`, which cannot be read");
            let (depth, name, version) = parse_line(line).ok_or_else(unreadable)?;
            let at = *index.entry((name.to_owned(), version.clone())).or_insert_with(|| {
                graph.packages.push(ResolvedPackage {
                    name: name.to_owned(),
                    version,
                    dependencies: Vec::new(),
                });
                graph.packages.len() - 1
            });
            path.truncate(depth);
            match path.last() {
                _ if path.len() != depth => return Err(unreadable()),
                None => graph.roots.push(at),
                Some(user) if !graph.packages[*user].dependencies.contains(&at) => {
                    graph.packages[*user].dependencies.push(at)
                }
                Some(_) => {}
            }
            path.push(at);
        }
        if graph.roots.is_empty() { Err("cargo tree printed no package".to_owned()) } else { Ok(graph) }
    }

    /// Maps each reachable package to the package through which a breadth-first search first reached it.
    fn parents(&self) -> BTreeMap<usize, Option<usize>> {
        let mut parents: BTreeMap<usize, Option<usize>> = self.roots.iter().map(|at| (*at, None)).collect();
        let mut queue: VecDeque<usize> = self.roots.iter().copied().collect();
        while let Some(at) = queue.pop_front() {
            for used in &self.packages[at].dependencies {
                if !parents.contains_key(used) {
                    parents.insert(*used, Some(at));
                    queue.push_back(*used);
                }
            }
        }
        parents
    }

    fn reached_by_name(&self, parents: &BTreeMap<usize, Option<usize>>) -> BTreeMap<&str, Vec<usize>> {
        let mut by_name: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for at in parents.keys() {
            by_name.entry(self.packages[*at].name.as_str()).or_default().push(*at);
        }
        for packages in by_name.values_mut() {
            packages.sort_by(|left, right| self.packages[*left].version.cmp(&self.packages[*right].version));
        }
        by_name
    }

    /// Describes a package's dependents, as in `1.2.3 by a 1.0.0, b 2.0.0 (a ← c ← bowline-store)`.
    fn describe_dependents(&self, at: usize, parents: &BTreeMap<usize, Option<usize>>) -> String {
        let users = parents.keys().filter(|user| self.packages[**user].dependencies.contains(&at));
        let mut users: Vec<String> = users
            .map(|user| format!("{} {}", self.packages[*user].name, self.packages[*user].version))
            .collect();
        users.sort();
        let more = users.len().saturating_sub(DEPENDENTS_SHOWN_MAX);
        users.truncate(DEPENDENTS_SHOWN_MAX);
        if more > 0 {
            users.push(format!("{more} more"));
        }
        let mut chain = Vec::new();
        let mut step = parents.get(&at).copied().flatten();
        while let Some(parent) = step {
            chain.push(self.packages[parent].name.as_str());
            step = parents.get(&parent).copied().flatten();
        }
        format!("{} by {} ({})", self.packages[at].version, users.join(", "), chain.join(" ← "))
    }
}

fn parse_line(line: &str) -> Option<(usize, &str, Version)> {
    let (depth, rest) = line.split_at(line.find(|c: char| !c.is_ascii_digit())?);
    let (name, rest) = rest.split_once(" v")?;
    let version = rest.split(' ').next()?.parse().ok()?;
    Some((depth.parse().ok()?, name, version))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: &str = "\
0bowline-store v0.1.0 (crates/store)
1rusqlite v0.39.0
2hashbrown v0.16.1
1sqlx v0.9.0
2hashbrown v0.15.2
2sqlx-macros v0.9.0 (proc-macro)
3hashbrown v0.15.2 (*)

0bowline-ves v0.1.0 (crates/ves)
1hashbrown v0.16.1
";

    fn graph_with_duplicates() -> DependencyGraph {
        DependencyGraph::parse(TREE).unwrap()
    }

    #[test]
    fn incompatible_versions_are_reported_with_their_dependents() {
        let findings = check(&graph_with_duplicates(), &[]);
        assert_eq!(findings.len(), 1);
        let text = findings[0].1.to_string();
        assert!(text.contains("hashbrown is built in 2 incompatible versions"), "{text}");
        assert!(text.contains("0.15.2 by sqlx 0.9.0, sqlx-macros 0.9.0 (sqlx ← bowline-store)"), "{text}");
        assert!(text.contains("0.16.1 by bowline-ves 0.1.0, rusqlite 0.39.0 (bowline-ves)"), "{text}");
    }

    #[test]
    fn allowlist_row_exempts_and_stale_row_is_reported() {
        assert!(check(&graph_with_duplicates(), &[("hashbrown", "two databases")]).is_empty());
        let findings = check(&graph_with_duplicates(), &[("hashbrown", "two databases"), ("syn", "macros")]);
        assert_eq!(findings.len(), 1);
        assert!(findings[0].1.problem.contains("row for syn"), "{}", findings[0].1);
    }

    #[test]
    fn unparsable_tree_is_an_error() {
        for text in ["", "\n", "bowline-store v0.1.0", "0bowline-store", "0a v1.0.0\n2b v1.0.0\n", "0a vx\n"]
        {
            assert!(DependencyGraph::parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn compatibility_follows_cargo_semver_rules() {
        let same = |left: &str, right: &str| {
            compatibility_key(&left.parse().unwrap()) == compatibility_key(&right.parse().unwrap())
        };
        assert!(same("1.2.0", "1.9.3") && same("0.3.1", "0.3.9"));
        assert!(!same("1.0.0", "2.0.0") && !same("0.3.0", "0.4.0") && !same("0.0.1", "0.0.2"));
    }
}
