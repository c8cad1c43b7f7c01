//! The sequencer's attestation of an event's time, which the receipts of one commit share.
//!
//! Receipts that are sealed together are leaves of a small tree. One signature covers the root, and each receipt has the
//! path from its own hash to there. An attestation without a path has version 2. A
//! node is the hash of its two children in ascending order, so a path needs no sides.

use std::ops::Range;

use crate::hash::{Hash, Signature};
use crate::preimage::attestation_node_hash;

/// Receipts under one signature at most. A signature costs as much as some forty hashes, so beyond this a longer path costs
/// more than the signature that it saves.
pub(crate) const RECEIPTS_MAX: usize = 16;

/// Hashes of a path at most: more than any tree of [`RECEIPTS_MAX`] leaves has.
const PATH_MAX: usize = 16;

const HASH_BYTES: usize = 32;
const SIGNATURE_BYTES: usize = 64;

/// The sequencer's signature over the time of one receipt, or of several at once.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Attestation {
    /// Over the root of the tree; over the receipt's own [`crate::attestation_hash`] if there is no path.
    pub signature: Signature,
    /// The sibling at each level, from the receipt's hash to the root.
    pub path: Vec<Hash>,
}

impl Attestation {
    /// The hash that the signature covers, for a receipt with this [`crate::attestation_hash`].
    pub fn root(&self, attestation_hash: Hash) -> Hash {
        self.path.iter().fold(attestation_hash, |node, sibling| attestation_node_hash(&node, sibling))
    }

    /// As it is stored: 32 bytes for each hash of the path, and 64 for the signature.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HASH_BYTES * self.path.len() + SIGNATURE_BYTES);
        bytes.extend(self.path.iter().flat_map(Hash::as_bytes));
        bytes.extend(self.signature.as_bytes());
        bytes
    }

    /// The attestation of [`Self::to_bytes`]; none if the length is not that of one.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (path, signature) = bytes.split_at_checked(bytes.len().checked_sub(SIGNATURE_BYTES)?)?;
        if !path.len().is_multiple_of(HASH_BYTES) {
            return None;
        }
        let path: Vec<Hash> = path.chunks_exact(HASH_BYTES).filter_map(Hash::from_slice).collect();
        Some(Self { signature: Signature::from_slice(signature)?, path }).filter(Self::is_short)
    }

    /// Whether the path is no longer than one may be.
    pub(crate) fn is_short(&self) -> bool {
        self.path.len() <= PATH_MAX
    }
}

/// The root over the leaves, and the path of each leaf to it; zero for no leaves.
pub(crate) fn tree(leaves: &[Hash]) -> (Hash, Vec<Vec<Hash>>) {
    let mut paths = vec![Vec::new(); leaves.len()];
    // Each node with the leaves beneath it.
    let mut nodes: Vec<(Hash, Range<usize>)> =
        leaves.iter().enumerate().map(|(index, leaf)| (*leaf, index..index + 1)).collect();
    while nodes.len() > 1 {
        let parent = |pair: &[(Hash, Range<usize>)]| match pair {
            [(left, under_left), (right, under_right)] => {
                paths[under_left.clone()].iter_mut().for_each(|path| path.push(*right));
                paths[under_right.clone()].iter_mut().for_each(|path| path.push(*left));
                (attestation_node_hash(left, right), under_left.start..under_right.end)
            }
            // A node without a sibling stands in the next level as it is.
            alone => alone.first().cloned().unwrap_or((Hash::ZERO, 0..0)),
        };
        nodes = nodes.chunks(2).map(parent).collect();
    }
    (nodes.first().map_or(Hash::ZERO, |(root, _)| *root), paths)
}

/// [`tree`], but a single leaf gets a zero hash as its sibling. The path proves that the first release did not accept the event.
pub(crate) fn tree_with_paths(leaves: &[Hash]) -> (Hash, Vec<Vec<Hash>>) {
    match leaves {
        [leaf] => (attestation_node_hash(leaf, &Hash::ZERO), vec![vec![Hash::ZERO]]),
        _ => tree(leaves),
    }
}
