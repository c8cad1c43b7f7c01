//! Why a round of a chain's work ended early. Nothing of a round is lost by that: the next one starts from what the
//! store says.

use bowline_evm::RpcError;
use bowline_store::StoreError;

/// Why a round ended early.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Halt {
    /// The chain can't be asked.
    #[error(transparent)]
    Rpc(#[from] RpcError),
    /// An endpoint does not have what it says it has, or contradicts itself: it is behind, or changes its mind.
    #[error("{endpoint} {problem}")]
    Unserved {
        /// Which.
        endpoint: String,
        /// The problem.
        problem: String,
    },
    /// An endpoint leaves out logs that a block has.
    #[error("{endpoint} omits logs of block {number}")]
    Incomplete {
        /// Which.
        endpoint: String,
        /// The block.
        number: u64,
        /// Whether the logs themselves are known. If not, the block's header tells of them, which is wrong on a chain whose
        /// blooms are odd.
        is_proven: bool,
    },
    /// The endpoint's blocks do not follow on the checkpoint.
    #[error("{endpoint} has a block {number} that differs from the checkpoint")]
    Unlinked {
        /// Which.
        endpoint: String,
        /// The checkpoint's block.
        number: u64,
    },
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The chain stands still until an operator acts.
    #[error("{0}")]
    Stuck(String),
}

impl Halt {
    /// The cause for the public status: no endpoint is named, and no endpoint's answer is quoted.
    pub(crate) fn public_cause(&self) -> String {
        let cause = match self {
            Self::Rpc(RpcError::Away { .. }) => "no endpoint of the chain responds",
            Self::Rpc(RpcError::OtherChain { .. }) => "the endpoints serve a different chain",
            Self::Rpc(RpcError::Refused { .. } | RpcError::TooWide { .. }) => "the endpoints reject requests",
            Self::Unserved { .. } => {
                "the endpoints lack blocks that they report, or return inconsistent data"
            }
            Self::Incomplete { .. } => "the endpoints omit logs",
            Self::Unlinked { .. } => "the endpoints disagree about an indexed block",
            Self::Store(_) => "the store rejects the chain's events",
            Self::Stuck(cause) => cause,
        };
        cause.to_owned()
    }

    pub(crate) fn incomplete(endpoint: &str, number: u64, is_proven: bool) -> Self {
        Self::Incomplete { endpoint: endpoint.to_owned(), number, is_proven }
    }

    pub(crate) fn unserved(endpoint: &str, problem: impl Into<String>) -> Self {
        Self::Unserved { endpoint: endpoint.to_owned(), problem: problem.into() }
    }
}
