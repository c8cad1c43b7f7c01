//! The roles of a process: which of a node's parts run in it.
//!
//! Each part names its role ([`bowline_part::Role`]); here is the set. A role that is switched off takes its tasks with it and
//! nothing else: a process with any choice of roles starts.

use std::fmt;
use std::str::FromStr;

use bowline_part::Role;
use serde::de::{self, Deserialize, Deserializer, SeqAccess, Visitor};
use serde::{Serialize, Serializer};

use crate::optional;
use crate::parts;

/// Two words are near if so much of them is alike (Jaro-Winkler).
const NEAR_MIN: f64 = 0.6;

/// The name of all roles together.
const ALL: &str = "all";

/// The name in the database's list of connections of a process with several roles.
const OF_SEVERAL: &str = "bowline";

/// Roles that take in what clients or a network send. The others work on what these bring into a database that they share.
const ENTRANCES: [&str; 3] = ["gateway", "sidecar", "chain"];

/// The names that a node's processes may have in the database's list of connections, also for parts that this build lacks.
pub(crate) fn application_names() -> impl Iterator<Item = &'static str> {
    let roles = parts::roles().iter().copied().chain(optional::left_out().filter_map(|part| part.role));
    roles.map(|role| role.application_name).chain([OF_SEVERAL])
}

/// One role or several: a bit each, in the order of the node's list. All roles of a binary are all bits, so that every role
/// runs which a part brings along.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roles(u32);

impl Default for Roles {
    /// All of them.
    fn default() -> Self {
        Self(u32::MAX)
    }
}

impl Roles {
    /// No role. No setting selects this; see [`crate::Node::for_maintenance`].
    pub(crate) const NONE: Self = Self(0);

    /// Whether that role runs.
    pub fn has(self, role: Role) -> bool {
        parts::roles().iter().position(|known| *known == role).is_some_and(|at| self.0 & bit(at) != 0)
    }

    /// Whether every role runs.
    pub fn is_all(self) -> bool {
        self == Self::default()
    }

    /// The words of those that run.
    pub fn words(self) -> Vec<&'static str> {
        parts::roles().iter().filter(|role| self.has(**role)).map(|role| role.word).collect()
    }

    /// Whether a process with these roles has something to do in a store of its own.
    pub(crate) fn has_entrance(self) -> bool {
        self.words().iter().any(|word| ENTRANCES.contains(word))
    }

    /// The default name in the database's list of connections: the role's name if there is one alone.
    pub fn application_name(self) -> &'static str {
        let mut running = parts::roles().iter().filter(|role| self.has(**role));
        match (running.next(), running.next()) {
            (Some(alone), None) => alone.application_name,
            _ => OF_SEVERAL,
        }
    }

    /// Those roles of several words; each may be a list with commas.
    ///
    /// # Errors
    /// A word that is no role, with the nearest one that is; or none at all.
    pub fn parse<'w>(words: impl IntoIterator<Item = &'w str>) -> Result<Self, String> {
        let words = words.into_iter().flat_map(|word| word.split(',')).map(str::trim);
        let mut bits = 0;
        for word in words.filter(|word| !word.is_empty()) {
            bits |= bits_of(word)?;
        }
        let all = (0..parts::roles().len()).fold(0, |bits, at| bits | bit(at));
        match bits {
            0 => Err(format!("specify at least one role: {}", known())),
            bits if bits & all == all => Ok(Self::default()),
            bits => Ok(Self(bits)),
        }
    }
}

/// The bit of the role at that place of the list.
const fn bit(at: usize) -> u32 {
    1 << at
}

fn bits_of(word: &str) -> Result<u32, String> {
    if word == ALL {
        return Ok(Roles::default().0);
    }
    let found = parts::roles().iter().position(|role| role.word == word);
    found.map(bit).ok_or_else(|| {
        if let Some(refusal) = optional::refusal_of_role(word) {
            return refusal;
        }
        let candidates = parts::roles().iter().map(|role| role.word).chain([ALL]);
        let scored = candidates.map(|candidate| (strsim::jaro_winkler(word, candidate), candidate));
        let near = scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, _)| *score >= NEAR_MIN);
        let near = near.map(|(_, near)| format!("; did you mean `{near}`?")).unwrap_or_default();
        format!("unknown role `{word}`{near} (available roles: {})", known())
    })
}

fn known() -> String {
    let words: Vec<&str> = [ALL].into_iter().chain(parts::roles().iter().map(|role| role.word)).collect();
    words.join(", ")
}

impl FromStr for Roles {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse([text])
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_all() {
            true => f.write_str(ALL),
            false => f.write_str(&self.words().join(",")),
        }
    }
}

impl Serialize for Roles {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Roles {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RoleNames)
    }
}

/// A text with commas, or a list of texts.
struct RoleNames;

impl<'de> Visitor<'de> for RoleNames {
    type Value = Roles;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a role or a list of roles: {}", known())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Roles, E> {
        Roles::parse([text]).map_err(E::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Roles, A::Error> {
        let mut words = Vec::new();
        while let Some(word) = list.next_element::<String>()? {
            words.push(word);
        }
        Roles::parse(words.iter().map(String::as_str)).map_err(de::Error::custom)
    }
}

#[cfg(all(test, feature = "triggers"))]
mod tests {
    use super::*;

    #[test]
    fn one_several_and_all_are_understood() {
        let parsed = |text: &str| text.parse::<Roles>().unwrap();
        assert!(parsed("all").is_all() && Roles::default().has(Role::GATEWAY));
        assert_eq!(parsed("worker, gateway").words(), ["gateway", "worker"]);
        assert_eq!(parsed("worker,gateway").to_string(), "gateway,worker");
        assert_eq!(Roles::parse(["indexer", "worker"]).unwrap(), parsed("worker,indexer"));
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
    fn a_word_that_is_no_role_names_the_nearest() {
        let refused = |text: &str| text.parse::<Roles>().unwrap_err();
        assert!(refused("workers").contains("did you mean `worker`?"), "{}", refused("workers"));
        assert!(refused("api").contains("gateway, sidecar, chain, agents, indexer, triggers, worker"));
        assert!(refused(" , ").contains("at least one"));
        let list: Roles = serde_json::from_str(r#"["indexer","triggers"]"#).unwrap();
        assert_eq!(serde_json::to_string(&list).unwrap(), r#""indexer,triggers""#);
    }

    #[test]
    fn the_feature_gate_knows_every_application_name() {
        for name in application_names() {
            assert!(bowline_store::features::APPLICATION_NAMES.contains(&name), "{name}");
        }
    }
}
