//! The roles of a process, which determine the subsystems that run in it.
//!
//! Each subsystem declares its role ([`bowline_subsystem::ProcessRole`]), and this module defines the set of enabled
//! roles. Disabling a role disables only its own tasks, so a process starts with any combination of roles.

use std::fmt;
use std::str::FromStr;

use bowline_subsystem::ProcessRole;
use serde::de::{self, Deserialize, Deserializer, SeqAccess, Visitor};
use serde::{Serialize, Serializer};

use crate::optional;
use crate::subsystem_list;

/// The minimum Jaro-Winkler similarity for suggesting a role name.
const SIMILARITY_MIN: f64 = 0.6;

/// The name that selects all roles.
const ALL: &str = "all";

/// The database application name of a process with several roles.
const MULTI_ROLE_APPLICATION_NAME: &str = "bowline";

/// Roles that ingest data from clients or a network. The other roles process that data through a shared
/// database.
const INGEST_ROLES: [&str; 3] = ["gateway", "sidecar", "chain"];

/// Returns every database application name that a node's process may have, including those of subsystems that
/// this build omits.
pub(crate) fn application_names() -> impl Iterator<Item = &'static str> {
    let roles = subsystem_list::roles()
        .iter()
        .copied()
        .chain(optional::omitted_subsystems().filter_map(|part| part.role));
    roles.map(|role| role.application_name).chain([MULTI_ROLE_APPLICATION_NAME])
}

/// A set of roles, with one bit per role in the order of the node's role list. The full set has all bits set,
/// so it includes every role that a subsystem contributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessRoles(u32);

impl Default for ProcessRoles {
    /// Returns the set of all roles.
    fn default() -> Self {
        Self(u32::MAX)
    }
}

impl ProcessRoles {
    /// The empty set. No setting selects this; see [`crate::Node::for_maintenance`].
    pub(crate) const NONE: Self = Self(0);

    /// Returns whether the role is enabled.
    pub fn has(self, role: ProcessRole) -> bool {
        subsystem_list::roles()
            .iter()
            .position(|known| *known == role)
            .is_some_and(|at| self.0 & bit(at) != 0)
    }

    /// Returns whether every role is enabled.
    pub fn is_all(self) -> bool {
        self == Self::default()
    }

    /// Returns the names of the enabled roles.
    pub fn names(self) -> Vec<&'static str> {
        subsystem_list::roles().iter().filter(|role| self.has(**role)).map(|role| role.name).collect()
    }

    /// Returns whether any enabled role ingests data, so that the process has work to do without a shared
    /// store.
    pub(crate) fn has_ingest_role(self) -> bool {
        self.names().iter().any(|name| INGEST_ROLES.contains(name))
    }

    /// Returns the default database application name, which is the role's own if exactly one role is enabled.
    pub fn application_name(self) -> &'static str {
        let mut running = subsystem_list::roles().iter().filter(|role| self.has(**role));
        match (running.next(), running.next()) {
            (Some(alone), None) => alone.application_name,
            _ => MULTI_ROLE_APPLICATION_NAME,
        }
    }

    /// Parses role names. Each item may be a comma-separated list.
    ///
    /// # Errors
    /// Fails if no role is given or a name is unknown. The message suggests the most similar role.
    pub fn parse<'w>(names: impl IntoIterator<Item = &'w str>) -> Result<Self, String> {
        let names = names.into_iter().flat_map(|name| name.split(',')).map(str::trim);
        let mut bits = 0;
        for name in names.filter(|name| !name.is_empty()) {
            bits |= role_bits(name)?;
        }
        let all = (0..subsystem_list::roles().len()).fold(0, |bits, at| bits | bit(at));
        match bits {
            0 => Err(format!("specify at least one role: {}", known_role_names())),
            bits if bits & all == all => Ok(Self::default()),
            bits => Ok(Self(bits)),
        }
    }
}

/// Returns the bit of the role at this index in the role list.
const fn bit(at: usize) -> u32 {
    1 << at
}

fn role_bits(name: &str) -> Result<u32, String> {
    if name == ALL {
        return Ok(ProcessRoles::default().0);
    }
    let found = subsystem_list::roles().iter().position(|role| role.name == name);
    found.map(bit).ok_or_else(|| {
        if let Some(refusal) = optional::unsupported_role_error(name) {
            return refusal;
        }
        let candidates = subsystem_list::roles().iter().map(|role| role.name).chain([ALL]);
        let scored = candidates.map(|candidate| (strsim::jaro_winkler(name, candidate), candidate));
        let near = scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, _)| *score >= SIMILARITY_MIN);
        let near = near.map(|(_, near)| format!("; did you mean `{near}`?")).unwrap_or_default();
        format!("unknown role `{name}`{near} (available roles: {})", known_role_names())
    })
}

fn known_role_names() -> String {
    let names: Vec<&str> =
        [ALL].into_iter().chain(subsystem_list::roles().iter().map(|role| role.name)).collect();
    names.join(", ")
}

impl FromStr for ProcessRoles {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse([text])
    }
}

impl fmt::Display for ProcessRoles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_all() {
            true => f.write_str(ALL),
            false => f.write_str(&self.names().join(",")),
        }
    }
}

impl Serialize for ProcessRoles {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ProcessRoles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RoleNamesVisitor)
    }
}

/// Deserializes a comma-separated string or a list of strings.
struct RoleNamesVisitor;

impl<'de> Visitor<'de> for RoleNamesVisitor {
    type Value = ProcessRoles;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a role or a list of roles: {}", known_role_names())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<ProcessRoles, E> {
        ProcessRoles::parse([text]).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<ProcessRoles, A::Error> {
        let mut names = Vec::new();
        while let Some(name) = list.next_element::<String>()? {
            names.push(name);
        }
        ProcessRoles::parse(names.iter().map(String::as_str)).map_err(de::Error::custom)
    }
}

#[cfg(all(test, feature = "triggers"))]
mod tests {
    use super::*;

    #[test]
    fn parses_single_multiple_and_all_roles() {
        let parsed = |text: &str| text.parse::<ProcessRoles>().unwrap();
        assert!(parsed("all").is_all() && ProcessRoles::default().has(ProcessRole::GATEWAY));
        assert_eq!(parsed("worker, gateway").names(), ["gateway", "worker"]);
        assert_eq!(parsed("worker,gateway").to_string(), "gateway,worker");
        assert_eq!(ProcessRoles::parse(["indexer", "worker"]).unwrap(), parsed("worker,indexer"));
        for (text, name) in [
            ("gateway", "api-gateway"),
            ("triggers", "event-processor"),
            ("worker", "action-workers"),
            ("indexer", "ponder-indexers"),
            ("all", "bowline"),
            ("worker,triggers", "bowline"),
        ] {
            assert_eq!(parsed(text).application_name(), name);
        }
    }

    #[test]
    fn unknown_role_suggests_the_most_similar_name() {
        let refused = |text: &str| text.parse::<ProcessRoles>().unwrap_err();
        assert!(refused("workers").contains("did you mean `worker`?"), "{}", refused("workers"));
        assert!(refused("api").contains("gateway, sidecar, chain, agents, indexer, triggers, worker"));
        assert!(refused(" , ").contains("at least one"));
        let list: ProcessRoles = serde_json::from_str(r#"["indexer","triggers"]"#).unwrap();
        assert_eq!(serde_json::to_string(&list).unwrap(), r#""indexer,triggers""#);
    }

    #[test]
    fn the_check_for_connected_nodes_lists_every_database_application_name() {
        for name in application_names() {
            assert!(bowline_store::storage_level::APPLICATION_NAMES.contains(&name), "{name}");
        }
    }
}
