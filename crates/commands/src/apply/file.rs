//! The sections of a file for `bowline apply`, and the resources in them.
//!
//! Unknown sections and repeated names are errors. Each kind's own module validates the definitions.

use std::path::Path;
use std::rc::Rc;

use bowline_files::StructuredDocument;
use bowline_terminal::exit::CommandError;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use unicode_normalization::UnicodeNormalization as _;

const RESOURCES_MAX: usize = 1_000;
const ID_BYTES_MAX: usize = 128;
pub(super) const INLINE_CONTRACT_CALLS: &str = "inline_contract_calls";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ApplyResourceKind {
    Schema,
    Workflow,
    Contract,
    Setting,
    Action,
    /// An MCP server, which is replaced by its actions before planning.
    McpServer,
    Agent,
    Endpoint,
    Trigger,
    InboundSource,
}

/// One entry of a section.
pub(super) struct DeclaredResource {
    pub(super) kind: ApplyResourceKind,
    pub(super) name: String,
    pub(super) definition: Value,
    /// Where `document` declares it, such as `triggers[0]`.
    path: String,
    document: Rc<StructuredDocument>,
}

impl ApplyResourceKind {
    /// Every kind, in write order: each kind follows the kinds that it can refer to.
    pub(super) const ALL: [Self; 10] = [
        Self::Schema,
        Self::Workflow,
        Self::Contract,
        Self::Setting,
        Self::Action,
        Self::McpServer,
        Self::Agent,
        Self::Endpoint,
        Self::Trigger,
        Self::InboundSource,
    ];

    pub(super) fn noun(self) -> &'static str {
        match self {
            Self::Schema => "schema",
            Self::Workflow => "workflow",
            Self::Contract => "contract",
            Self::Setting => "setting",
            Self::Action => "action",
            Self::McpServer => "mcp_server",
            Self::Agent => "agent",
            Self::Endpoint => "endpoint",
            Self::Trigger => "trigger",
            Self::InboundSource => "inbound_source",
        }
    }

    /// The name of this kind's section in the file.
    pub(super) fn plural(self) -> String {
        format!("{}s", self.noun())
    }

    /// The name of this kind's collection in the API.
    pub(super) fn collection(self) -> String {
        self.plural().replace('_', "-")
    }

    pub(super) fn is_same_name(self, one: &str, other: &str) -> bool {
        #[cfg(feature = "approvals")]
        if self == Self::Workflow {
            return bowline_approvals::normalized(one) == bowline_approvals::normalized(other);
        }
        // Some systems save an accent as a separate character.
        one.nfc().eq(other.nfc())
    }

    pub(super) fn unsupported_error(self) -> CommandError {
        let feature = match self {
            Self::Workflow => "approvals",
            Self::Contract => "chain",
            Self::Agent => "agents",
            Self::Schema
            | Self::Setting
            | Self::Action
            | Self::McpServer
            | Self::Endpoint
            | Self::Trigger
            | Self::InboundSource => "triggers",
        };
        CommandError::omitted_feature(&self.plural(), feature)
    }
}

impl DeclaredResource {
    pub(super) fn matches(&self, kind: ApplyResourceKind, name: &str) -> bool {
        self.kind == kind && kind.is_same_name(&self.name, name)
    }

    /// Creates a resource derived from this one. Its errors point to this resource's lines in the file.
    #[cfg(feature = "triggers")]
    pub(super) fn derive(&self, kind: ApplyResourceKind, name: String, definition: Value) -> Self {
        Self { kind, name, definition, path: self.path.clone(), document: Rc::clone(&self.document) }
    }

    pub(super) fn parse<T: DeserializeOwned>(&self) -> Result<T, CommandError> {
        serde_path_to_error::deserialize(&self.definition)
            .map_err(|error| CommandError::usage(error.to_string()))
    }

    /// Adds context to a failure: the resource's name, the line of the offending field, and the state that
    /// the node is left in.
    pub(super) fn annotate_failure(&self, failure: CommandError, state: &str) -> CommandError {
        let cause = format!("{}; {state}", failure.cause);
        let cause = self.document.with_location_within(&self.path, &cause);
        CommandError { cause: format!("{} {}: {cause}", self.kind.noun(), self.name), ..failure }
    }
}

/// Removes and returns the name that identifies the file on any machine.
pub(super) fn take_id(content: &mut Value) -> Result<Option<String>, CommandError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    match content.as_object_mut().and_then(|sections| sections.remove("id")) {
        None => Ok(None),
        Some(Value::String(id)) if (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(is_allowed) => {
            Ok(Some(id))
        }
        Some(_) => Err(CommandError::usage(format!(
            "id must be a string of 1 to {ID_BYTES_MAX} letters, digits, `.`, `_` or `-`"
        ))),
    }
}

fn setting(definition: Value, document: &Rc<StructuredDocument>) -> Result<Option<DeclaredResource>, String> {
    match definition.as_object().map(serde_json::Map::len) {
        Some(0) => Ok(None),
        Some(1) if definition[INLINE_CONTRACT_CALLS].is_boolean() => Ok(Some(DeclaredResource {
            kind: ApplyResourceKind::Setting,
            name: INLINE_CONTRACT_CALLS.to_owned(),
            definition,
            path: ApplyResourceKind::Setting.plural(),
            document: Rc::clone(document),
        })),
        _ => Err(format!(
            "settings must be a mapping with only `{INLINE_CONTRACT_CALLS}`, which is true or false"
        )),
    }
}

/// Returns the resources in write order, with module paths resolved against the file's directory.
pub(super) fn resources(
    content: Value,
    document: &Rc<StructuredDocument>,
    file: &Path,
) -> Result<Vec<DeclaredResource>, CommandError> {
    let invalid = |problem: String| {
        CommandError::usage(document.with_location(&format!("cannot use {}: {problem}", file.display())))
    };
    let expected =
        format!("expected the sections {}", ApplyResourceKind::ALL.map(ApplyResourceKind::plural).join(", "));
    let Value::Object(mut sections) = content else { return Err(invalid(expected)) };
    let mut resources: Vec<DeclaredResource> = Vec::new();
    for kind in ApplyResourceKind::ALL {
        let section = kind.plural();
        let key = if kind == ApplyResourceKind::Schema { "event_type" } else { "name" };
        let entries = match sections.remove(&section) {
            None | Some(Value::Null) => continue,
            Some(settings) if kind == ApplyResourceKind::Setting => {
                resources.extend(setting(settings, document).map_err(invalid)?);
                continue;
            }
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
            // A name that differs from a stored one only by invisible characters would create a second
            // trigger, and both would fire.
            if name.trim() != name || name.contains(['\u{a0}', '\u{202f}', '\u{200b}', '\u{feff}']) {
                let problem = "has a leading, trailing, non-breaking or zero-width space";
                return Err(invalid(format!("{section}[{index}].{key} {problem}")));
            }
            if resources.iter().any(|earlier| earlier.matches(kind, &name)) {
                return Err(invalid(format!("{section}[{index}]: {name} is declared twice")));
            }
            if let (Some(folder), Some(module)) = (file.parent(), definition["module"].as_str()) {
                definition["module"] = json!(folder.join(module).to_string_lossy());
            }
            let path = format!("{section}[{index}]");
            resources.push(DeclaredResource { kind, name, definition, path, document: Rc::clone(document) });
        }
    }
    // Inline calls are enabled only after the approvals that they would bypass are gone.
    resources.sort_by_key(|resource| {
        resource.kind == ApplyResourceKind::Setting && resource.definition[INLINE_CONTRACT_CALLS] == true
    });
    match sections.keys().next() {
        Some(unknown) => Err(invalid(format!("unknown section `{unknown}`; {expected}"))),
        None => Ok(resources),
    }
}

#[cfg(any(feature = "agents", feature = "chain"))]
pub(super) fn read_module(path: &Path) -> Result<Vec<u8>, CommandError> {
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
    Err(CommandError::usage(format!("cannot use {}: {problem}", path.display())))
}
