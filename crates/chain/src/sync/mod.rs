//! The HTTP protocol between a chain's nodes: blocks, headers, snapshots and handovers.
//!
//! An answer with several items is a series of frames: kind, length, bytes. Each length is checked against
//! its limit before buffering. Nothing here is secret, and no peer is trusted: the receiver verifies
//! signatures and executes blocks again.

mod frames;
mod node_pass;
mod peer;
mod peers;
mod routes;
mod slots;

use serde::{Deserialize, Serialize};

use crate::config::{Mode, Rules};
use crate::model::{ChainId, Height, SignedHeader};

pub(crate) use self::frames::{FrameKind, Frames, frame};
pub(crate) use self::node_pass::NodePass;
pub(crate) use self::peer::{FrameStream, Peer, PeerError};
pub(crate) use self::peers::{PeerHead, Peers, statuses};
pub use self::routes::routes;

/// Headers of one answer.
pub(crate) const HEADERS_MAX: u64 = 1_000;

/// A node's report of its chain and its last block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    /// Its chain.
    pub(crate) chain_id: ChainId,
    /// The settings that the chain's nodes must share.
    pub(crate) rules: Rules,
    /// Its work.
    pub(crate) mode: Mode,
    /// The header of its last block; none before the first one.
    pub(crate) header: Option<SignedHeader>,
    /// The lowest block that it can give; a node that started from a snapshot lacks those before.
    pub(crate) first: Height,
    /// The blocks that it has snapshots of, ascending.
    pub(crate) snapshots: Vec<Height>,
    /// Its host's time; older releases do not report it.
    pub(crate) time: Option<bowline_types::Timestamp>,
    /// Whether it has stored blocks after `header` that it has yet to execute.
    #[serde(default)]
    pub(crate) is_replaying: bool,
}

impl Head {
    /// The last block's height; 0 before the first one.
    pub(crate) fn height(&self) -> Height {
        self.header.as_ref().map_or(0, |signed| signed.header.height)
    }

    /// The last block's epoch; 0 before the first one.
    pub(crate) fn epoch(&self) -> u64 {
        self.header.as_ref().map_or(0, |signed| signed.header.epoch)
    }
}
