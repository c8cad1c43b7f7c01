//! The result of a call as an event, with the receipt and its Merkle path to a signed block header.
//!
//! The evidence is in the payload, so a bundle can be made after the chain has pruned the receipt.

use bowline_causation::{ActionError, EventRef, names};
use bowline_runtime::compute;
use bowline_store::ReadQuery;
use bowline_types::parse_foreign;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Accounts;
use super::call::Call;
use crate::answers::FoundReceipt;
use crate::model::{merkle_path, root_of_path};
use crate::rpc::Refusal;
use crate::{Account, Address, Height, Receipt, SignedHeader, State, TxId};

/// A larger receipt is represented by its hash.
const RECEIPT_BYTES_MAX: usize = 128 << 10;
const EMITTED_MAX: usize = 100;

/// The payload of `contract.called` and `contract.failed`.
#[derive(Serialize, Deserialize)]
pub(super) struct CallResult {
    contract: Address,
    entry: String,
    args: Option<Map<String, Value>>,
    pub(super) transaction: TxId,
    pub(super) height: Height,
    /// The return data in hex, unless the call failed or the receipt is too large.
    pub(super) returned: Option<String>,
    pub(super) error: Option<String>,
    emitted: Vec<EventRef>,
    evidence: Evidence,
}

#[derive(Serialize, Deserialize)]
struct Evidence {
    /// The encodings, in hex.
    header: String,
    receipt: Option<String>,
    receipt_hash: Hash,
    index: u32,
    path: Vec<Hash>,
}

#[derive(Deserialize)]
struct Emitted {
    transaction: TxId,
}

/// Verifies the evidence in the payload of `contract.called` or `contract.failed`, and returns the key that signed the block.
///
/// # Errors
/// The evidence is invalid, or contradicts the rest of the payload.
pub fn verify_call(payload: &str) -> Result<Account, String> {
    let result: CallResult = parse_foreign(payload.as_bytes()).map_err(|error| error.to_string())?;
    let Evidence { header, receipt, receipt_hash, index, path } = &result.evidence;
    let header = hex::decode(header).ok().and_then(|bytes| SignedHeader::decode(&bytes).ok());
    let header = header.filter(SignedHeader::verify).ok_or("its block header is invalid")?.header;
    if header.height != result.height
        || root_of_path(receipt_hash, (*index, header.transactions), path) != Some(header.receipts_root)
    {
        return Err("its block does not contain the transaction receipt".to_owned());
    }
    let is_the_receipt = |text: &String| {
        hex::decode(text).ok().and_then(|bytes| Receipt::decode(&bytes).ok()).is_some_and(|receipt| {
            (receipt.hash(), receipt.id, receipt.outcome.is_err())
                == (*receipt_hash, result.transaction, result.error.is_some())
                && receipt.outcome.ok().map(hex::encode) == result.returned
        })
    };
    receipt
        .as_ref()
        .is_none_or(is_the_receipt)
        .then_some(header.sequencer)
        .ok_or_else(|| "its transaction receipt contradicts it".to_owned())
}

impl Accounts {
    pub(super) async fn result(&self, call: Call, found: FoundReceipt) -> Result<CallResult, ActionError> {
        let FoundReceipt { height, receipt, .. } = found;
        let (transaction, outcome, state) =
            (receipt.id, receipt.outcome.clone(), self.chain.handle.state().clone());
        let mut emitted = Vec::new();
        if let Some(place) = state.block_place(height).filter(|_| !receipt.events.is_empty()) {
            let query = ReadQuery {
                to: Some(place.last),
                event_type: Some(names::CONTRACT_EVENT.to_owned()),
                payload_has: vec![transaction.0.to_string()],
                ..ReadQuery::from(self.chain.handle.ledger().line.stream(), place.first, EMITTED_MAX)
            };
            for event in self.journal.line().store.read(query).await?.events {
                let is_own =
                    bowline_causation::Journal::payload::<Emitted>(&event)?.transaction == transaction;
                emitted.extend(is_own.then(|| EventRef::of(&event)));
            }
        }
        let evidence = compute(move || gather(&state, height, &receipt)).await.map_err(Refusal::from)?;
        let evidence = evidence.ok_or_else(|| {
            ActionError::Interrupted(format!("the receipts of block {height} cannot be read"))
        })?;
        let returned = outcome.as_ref().ok().filter(|_| evidence.receipt.is_some()).map(hex::encode);
        let (Call { contract, entry, args, .. }, error) =
            (call, outcome.err().map(|failure| failure.to_string()));
        Ok(CallResult { contract, entry, args, transaction, height, returned, error, emitted, evidence })
    }
}

fn gather(state: &State, height: Height, receipt: &Receipt) -> Option<Evidence> {
    let header = state.header_at(height)?;
    let hashes: Option<Vec<_>> =
        (0..header.header.transactions).map(|index| Some(state.receipt(height, index)?.hash())).collect();
    Some(Evidence {
        header: hex::encode(header.encode()),
        receipt: Some(receipt.encode()).filter(|bytes| bytes.len() <= RECEIPT_BYTES_MAX).map(hex::encode),
        receipt_hash: receipt.hash(),
        index: receipt.index,
        path: merkle_path(&hashes?, receipt.index as usize),
    })
}
