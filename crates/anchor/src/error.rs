//! Why something about anchors could not be done, in the ways that a caller must tell apart.

use bowline_store::StoreError;
use bowline_types::{BatchId, Code};

use crate::registry::RegistryError;
use crate::setback::Setback;

/// Why something about anchors could not be done.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AnchorError {
    /// This node is not set up to anchor.
    #[error(
        "anchoring is not set up: set L2_RPC_URL, SET_REGISTRY_ADDRESS and SEQUENCER_PRIVATE_KEY, and restart the node"
    )]
    NotConfigured,
    /// There is no such commitment.
    #[error("there is no commitment {0}")]
    NoCommitment(BatchId),
    /// A problem stops all anchoring, or this stream's.
    #[error("{code}: {message}")]
    Refused {
        /// A stable word.
        code: String,
        /// The cause, for people.
        message: String,
        /// The command or setting that ends the problem.
        fix: String,
    },
    /// This node anchors by itself: an anchoring service elsewhere would get in its way.
    #[error("ANCHORS_ITSELF: this node does its own anchoring and does not accept external reports")]
    AnchorsItself,
    /// Another process anchors, and has to do this.
    #[error("another process anchors for this store; use that node, or wait until it has stopped")]
    NotHolder,
    /// The chain or the contract.
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl AnchorError {
    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::NotConfigured => Code::AnchorNotConfigured,
            Self::NoCommitment(_) => Code::BatchNotFound,
            Self::Refused { .. } | Self::Registry(_) => Code::AnchorFailed,
            Self::AnchorsItself => Code::AnchorConflict,
            Self::NotHolder => Code::ServiceUnavailable,
            Self::Store(error) => error.code(),
        }
    }

    /// The problem's stable code and its fix, for errors that have both.
    pub fn advice(&self) -> Option<(String, String)> {
        match self {
            Self::Refused { code, fix, .. } => Some((code.clone(), fix.clone())),
            Self::Registry(error) => {
                let setback = Setback::from(error.clone());
                Some((setback.code.as_str().to_owned(), setback.fix.to_owned()))
            }
            Self::AnchorsItself => {
                let fix = "remove L2_RPC_URL from the node's settings to use an external anchoring service";
                Some(("ANCHORS_ITSELF".to_owned(), fix.to_owned()))
            }
            Self::NotConfigured | Self::NoCommitment(_) | Self::NotHolder | Self::Store(_) => None,
        }
    }
}
