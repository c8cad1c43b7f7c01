//! The sections of a file for `bowline apply`, and the resources in them.
//!
//! Unknown sections and repeated names are errors. Each kind's own module validates the definitions.

use std::path::Path;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::terminal::exit::Failure;

const RESOURCES_MAX: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Schema,
    Workflow,
    Contract,
    Agent,
    Endpoint,
    Trigger,
}

/// One entry of a section.
pub(super) struct Resource {
    pub(super) kind: Kind,
    pub(super) name: String,
    pub(super) definition: Value,
}

impl Kind {
    /// In the order of writing: a resource follows the kinds that it can refer to.
    const ALL: [Self; 6] =
        [Self::Schema, Self::Workflow, Self::Contract, Self::Agent, Self::Endpoint, Self::Trigger];

    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Schema => "schema",
            Self::Workflow => "workflow",
            Self::Contract => "contract",
            Self::Agent => "agent",
            Self::Endpoint => "endpoint",
            Self::Trigger => "trigger",
        }
    }

    /// The name of its section, and of its collection in the API.
    pub(super) fn plural(self) -> String {
        format!("{}s", self.noun())
    }

    pub(super) fn is_same_name(self, one: &str, other: &str) -> bool {
        #[cfg(feature = "approvals")]
        if self == Self::Workflow {
            return bowline_approvals::normalized(one) == bowline_approvals::normalized(other);
        }
        one == other
    }

    pub(super) fn unsupported(self) -> Failure {
        Failure::usage(format!("this build of bowline does not support {}", self.plural()))
    }
}

impl Resource {
    pub(super) fn is(&self, kind: Kind, name: &str) -> bool {
        self.kind == kind && kind.is_same_name(&self.name, name)
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        serde_path_to_error::deserialize(&self.definition).map_err(|error| Failure::usage(error.to_string()))
    }

    /// Adds the resource's name, and the state that the node is left in.
    pub(super) fn failed(&self, failure: Failure, state: &str) -> Failure {
        Failure {
            cause: format!("{} {}: {}; {state}", self.kind.noun(), self.name, failure.cause),
            ..failure
        }
    }
}

/// The resources in the order of writing, with module paths resolved against the file's folder.
pub(super) fn resources(content: Value, file: &Path) -> Result<Vec<Resource>, Failure> {
    let invalid = |problem: String| Failure::usage(format!("cannot use {}: {problem}", file.display()));
    let expected = format!("expected the sections {}", Kind::ALL.map(Kind::plural).join(", "));
    let Value::Object(mut sections) = content else { return Err(invalid(expected)) };
    let mut resources: Vec<Resource> = Vec::new();
    for kind in Kind::ALL {
        let (section, key) = (kind.plural(), if kind == Kind::Schema { "event_type" } else { "name" });
        let entries = match sections.remove(&section) {
            None | Some(Value::Null) => continue,
            Some(Value::Array(entries)) => entries,
            Some(_) => return Err(invalid(format!("{section} must be a list"))),
        };
        if resources.len() + entries.len() > RESOURCES_MAX {
            return Err(invalid(format!("a file is limited to {RESOURCES_MAX} resources")));
        }
        for (index, mut definition) in entries.into_iter().enumerate() {
            let name = definition[key].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
            let name =
                name.ok_or_else(|| invalid(format!("{section}[{index}].{key} must be a non-empty string")))?;
            // A name that only looks like a stored one would create a second trigger, and both would fire.
            if name.trim() != name || name.contains(['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}']) {
                let problem = "has a leading, trailing, non-breaking or zero-width space";
                return Err(invalid(format!("{section}[{index}].{key} {problem}")));
            }
            if resources.iter().any(|earlier| earlier.is(kind, &name)) {
                return Err(invalid(format!("{section}[{index}]: {name} is declared twice")));
            }
            if let (Some(folder), Some(module)) = (file.parent(), definition["module"].as_str()) {
                definition["module"] = json!(folder.join(module).to_string_lossy());
            }
            resources.push(Resource { kind, name, definition });
        }
    }
    match sections.keys().next() {
        Some(unknown) => Err(invalid(format!("unknown section `{unknown}`; {expected}"))),
        None => Ok(resources),
    }
}

#[cfg(any(feature = "agents", feature = "chain"))]
pub(super) fn read_module(path: &Path) -> Result<Vec<u8>, Failure> {
    use std::io::Read as _;
    const BYTES_MAX: u64 = 64 << 20;

    let mut code = Vec::new();
    let problem = match std::fs::File::open(path)
        .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut code))
    {
        Err(error) => error.to_string(),
        Ok(bytes) if bytes as u64 > BYTES_MAX => format!("a module is limited to {} MiB", BYTES_MAX >> 20),
        Ok(_) if !code.starts_with(b"\0asm") => "not a WASM module".to_owned(),
        Ok(_) => return Ok(code),
    };
    Err(Failure::usage(format!("cannot use {}: {problem}", path.display())))
}
