//! The chain's data model: names, transactions, blocks, receipts, and the one encoding of each.
//!
//! Everything here is a function of its arguments. This module refuses to read a clock, a state or a setting, so that every node
//! agrees on the bytes. The encodings are frozen by the vectors in `crates/chain/vectors`.

mod action;
mod binding;
mod block;
mod code;
mod encoding;
mod header;
pub mod limits;
mod merkle;
mod names;
mod original;
mod receipt;
mod transaction;
mod verification;

pub use action::Action;
pub use binding::{Binding, Pattern, Scope, SendTokensRule, UpdateAuthRule, WriteDataRule};
pub use block::Block;
pub use code::ChainCode;
pub use encoding::DecodeError;
pub(crate) use encoding::{Reader, Writer};
pub(crate) use header::SIGNED_HEADER_BYTES;
#[cfg(test)]
pub(crate) use header::tests::header as test_header;
pub use header::{Header, SignedHeader};
pub(crate) use merkle::{leaf_of, merkle_path, node_of, root_of_path};
pub use merkle::{receipts_root, transactions_root};
pub use names::{Account, Address, ChainId, Height, NameError, Namespace, TxId};
pub use original::decode_original;
pub use receipt::{BridgeOperation, ContractEvent, Failure, Receipt};
pub use transaction::{SignatureError, SignedTransaction, Transaction};
pub(crate) use verification::{first_forged, first_forged_here};
