//! The errors of the host's operations.
//!
//! Each refusal leaves everything as it was. This file refuses to choose the status that a client gets; the routes do.

use bowline_wasm::EngineError;

use crate::model::{AgentState, ManifestError};
use crate::sandbox::ModuleRefused;
use crate::store::StoreFault;

/// Why an agent is not deployed, changed or removed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HostError {
    #[error("agent not found")]
    NoSuchAgent,
    #[error("an agent with this name already exists")]
    Exists,
    #[error("the agent is {}: it cannot {command}", .from.as_str())]
    State {
        from: AgentState,
        /// The refused command, as a verb: `be suspended`.
        command: &'static str,
    },
    #[error(transparent)]
    Module(#[from] ModuleRefused),
    #[error("{}", list(.0))]
    Manifest(Vec<ManifestError>),
    /// A limit of the node or the organization.
    #[error("{0}")]
    TooMany(String),
    /// The module's turn to be compiled did not come in time.
    #[error("other modules are being compiled, so nothing was changed; deploy it again later")]
    Busy,
    /// The deployment's signature is absent, or no deployer's.
    #[error("{0}")]
    NotSigned(String),
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// The node's database failed, or does not allow a feature yet.
    #[error(transparent)]
    Database(#[from] bowline_store::StoreError),
    #[error("{0}")]
    Failed(String),
}

fn list(problems: &[ManifestError]) -> String {
    problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Why this node can't host agents.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error(transparent)]
    Sandbox(#[from] EngineError),
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// A setting that can't be read, or a defect of this process.
    #[error("{0}")]
    Failed(String),
}
