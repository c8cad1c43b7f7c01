//! The HTTP protocol between a chain's nodes: blocks, headers, snapshots and handovers.
//!
//! A response with several items is a series of frames, each with a kind, a length and a payload. Each length
//! is checked against its limit before buffering. Nothing here is secret, and no peer is trusted: the
//! receiver verifies signatures and re-executes blocks.

mod frames;
mod node_pass;
mod peer;
mod peers;
mod routes;
mod slots;

use serde::{Deserialize, Serialize};

use crate::config::{ChainNodeMode, ChainRules};
use crate::model::{ChainId, Height, SignedHeader};

pub(crate) use self::frames::{SyncFrameDecoder, SyncFrameKind, encode_frame};
pub(crate) use self::node_pass::SignedNodeIdentityToken;
pub(crate) use self::peer::{ChainPeerClient, FrameStream, PeerError};
pub(crate) use self::peers::{ChainPeerSet, PeerHead, statuses};
pub use self::routes::routes;

/// Maximum number of headers per response.
pub(crate) const HEADERS_MAX: u64 = 1_000;

/// A node's report of its chain and its last block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChainHeadReport {
    /// Its chain.
    pub(crate) chain_id: ChainId,
    /// The settings that the chain's nodes must share.
    pub(crate) rules: ChainRules,
    /// Whether it is a sequencer or a follower.
    pub(crate) mode: ChainNodeMode,
    /// The header of its last block; `None` if it has no block yet.
    pub(crate) header: Option<SignedHeader>,
    /// The lowest block that it can serve. A node that started from a snapshot lacks earlier ones.
    pub(crate) first: Height,
    /// The heights of its snapshots, in ascending order.
    pub(crate) snapshots: Vec<Height>,
    /// Its host's time.
    pub(crate) time: Option<bowline_types::Timestamp>,
    /// Whether it has stored blocks after `header` that it has yet to execute.
    #[serde(default)]
    pub(crate) is_replaying: bool,
}

impl ChainHeadReport {
    /// The last block's height; 0 before the first one.
    pub(crate) fn height(&self) -> Height {
        self.header.as_ref().map_or(0, |signed| signed.header.height)
    }

    /// The last block's epoch; 0 before the first one.
    pub(crate) fn epoch(&self) -> u64 {
        self.header.as_ref().map_or(0, |signed| signed.header.epoch)
    }
}
