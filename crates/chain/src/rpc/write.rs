//! The methods that lead to transactions.
//!
//! A signed transaction is taken as it is. The original's unsigned forms need `chain.unsigned`: calls use the
//! development sender, and actions that need an owner (deploy, upgrade, activate) are signed by the node's
//! own account and answered once a block has them. A follower refuses all writes.

use std::sync::Arc;

use bowline_runtime::Reason;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use super::params::{arguments, base64_bytes, function_input};
use super::refusal::Refusal;
use crate::config::Mode;
use crate::execution;
use crate::model::limits::ORIGINAL_NONCE_BYTES_MAX;
use crate::model::{
    Account, Action, Address, ChainCode, Height, SignedTransaction, Transaction, TxId, decode_original,
};
use crate::responses::Submitted;
use crate::service::Chain;

/// Bytes of a nonce that the node chooses.
const NONCE_BYTES: usize = 16;

/// A transaction in one of three forms.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Submission {
    /// A signed transaction's encoding in base64.
    #[serde(alias = "signed")]
    raw_tx: Option<String>,
    /// Accumen's five fields as a CBOR map in base64.
    #[serde(rename = "rawCBOR", alias = "rawCbor")]
    raw_cbor: Option<String>,
    contract: Option<String>,
    entry: Option<String>,
    args: Option<Box<RawValue>>,
    /// In base64; chosen by the node if absent.
    nonce: Option<String>,
    /// Nanoseconds since 1970; now if absent.
    timestamp: Option<i64>,
}

pub(super) async fn submit(chain: &Chain, submission: Submission) -> Result<Submitted, Refusal> {
    let signed = match submission.raw_tx.as_ref() {
        Some(_) if submission.raw_cbor.is_some() || submission.contract.is_some() => {
            return Err(Refusal::params("specify rawTx, rawCBOR, or contract and entry"));
        }
        Some(signed) => SignedTransaction::decode(&base64_bytes(signed, "rawTx")?)?,
        None => {
            must_take_unsigned(chain)?;
            unsigned(chain, original(chain, submission)?)?
        }
    };
    let id = signed.id();
    chain.handle.submit(signed).await?;
    Ok(Submitted { tx_hash: id })
}

/// The original's transaction of these parameters.
fn original(chain: &Chain, submission: Submission) -> Result<Action, Refusal> {
    let Submission { raw_tx: _, raw_cbor, contract, entry, args, nonce, timestamp } = submission;
    let (contract, entry) = match (raw_cbor, contract, entry) {
        (Some(cbor), None, None) => return Ok(decode_original(&base64_bytes(&cbor, "rawCBOR")?)?),
        (None, Some(contract), Some(entry)) => (contract, entry),
        _ => return Err(Refusal::params("specify rawTx, rawCBOR, or contract and entry")),
    };
    let nonce = match nonce {
        Some(nonce) => base64_bytes(&nonce, "nonce")?,
        None => random_nonce()?,
    };
    if nonce.is_empty() || nonce.len() > ORIGINAL_NONCE_BYTES_MAX {
        let problem = format!("nonce has {} bytes: expected 1 to {ORIGINAL_NONCE_BYTES_MAX}", nonce.len());
        return Err(Refusal::new(ChainCode::Validation, problem));
    }
    let timestamp_ns = timestamp.unwrap_or_else(|| now_ns(chain));
    if timestamp_ns <= 0 {
        return Err(Refusal::new(
            ChainCode::Validation,
            "timestamp must be a positive number of nanoseconds since 1970",
        ));
    }
    Ok(Action::Original {
        contract: contract.parse()?,
        entry,
        args: arguments(args.as_deref())?,
        nonce,
        timestamp_ns,
    })
}

/// A transaction in the original's form, held against the limits of the chain's encoding.
fn unsigned(chain: &Chain, action: Action) -> Result<SignedTransaction, Refusal> {
    let signed = SignedTransaction::unsigned(transaction(chain, Account::DEVELOPMENT, action));
    Ok(SignedTransaction::decode(signed.encode())?)
}

/// A transaction with gas price 0 and the highest gas limit.
pub(super) fn transaction(chain: &Chain, sender: Account, action: Action) -> Transaction {
    Transaction {
        chain: chain.handle.chain().clone(),
        sender,
        nonce: 0,
        gas_limit: chain.config.execution.gas_limit,
        gas_price: 0,
        valid_until: 0,
        action,
    }
}

fn random_nonce() -> Result<Vec<u8>, Refusal> {
    let mut nonce = vec![0; NONCE_BYTES];
    getrandom::fill(&mut nonce).map_err(|error| {
        Refusal::new(ChainCode::Internal, format!("cannot generate random bytes: {error}"))
    })?;
    Ok(nonce)
}

pub(super) fn now_ns(chain: &Chain) -> i64 {
    chain.clock.now().micros().saturating_mul(1_000)
}

/// Refuses the call on a follower.
pub(super) fn must_be_sequencer(chain: &Chain) -> Result<(), Refusal> {
    match chain.handle.mode() {
        Mode::Sequencer => Ok(()),
        Mode::Follower => {
            let problem = "this node follows the chain; send the request to the sequencer";
            Err(Refusal::new(ChainCode::MethodNotFound, problem).because(Reason::Follower))
        }
    }
}

/// Refuses an unsigned request unless the chain allows those; the message says how to send a signed one.
pub(super) fn must_take_unsigned(chain: &Chain) -> Result<(), Refusal> {
    must_be_sequencer(chain)?;
    if chain.handle.rules().unsigned {
        return Ok(());
    }
    let problem = "this chain accepts only signed transactions; sign the transaction and send it in base64 as `rawTx` with accumen.submitTx";
    Err(Refusal::new(ChainCode::Validation, problem))
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Deployment {
    addr: String,
    wasm_b64: String,
    /// A function that is called once in the same step.
    init_entry: Option<String>,
    init_args: Option<Box<RawValue>>,
}

#[derive(Debug, Serialize)]
pub(super) struct Deployed {
    wasm_hash: String,
    #[serde(rename = "txHash")]
    id: TxId,
    height: Height,
}

pub(super) async fn deploy(chain: &Chain, wish: Deployment) -> Result<Deployed, Refusal> {
    must_take_unsigned(chain)?;
    let contract: Address = wish.addr.parse()?;
    let code: Arc<[u8]> = base64_bytes(&wish.wasm_b64, "wasm_b64")?.into();
    let wasm_hash = Hash::new(Sha256::digest(&code).into()).to_string();
    let init = call(wish.init_entry, wish.init_args.as_deref())?;
    let found = chain.act(Action::Deploy { contract, code, init }).await?;
    Ok(Deployed { wasm_hash, id: found.receipt.id, height: found.height })
}

/// A function with its input.
fn call(entry: Option<String>, args: Option<&RawValue>) -> Result<Option<(String, Vec<u8>)>, Refusal> {
    match entry {
        Some(entry) => Ok(Some((entry, function_input(args, None)?))),
        None if args.is_some() => Err(Refusal::params("arguments were given without an entry to call")),
        None => Ok(None),
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Upgrade {
    addr: String,
    wasm_b64: String,
    /// A function of the new version that moves the storage over; with it the version becomes active at once.
    migrate_entry: Option<String>,
    migrate_args: Option<Box<RawValue>>,
}

#[derive(Debug, Serialize)]
pub(super) struct Upgraded {
    version: u32,
    #[serde(flatten)]
    deployed: Deployed,
}

pub(super) async fn upgrade(chain: &Chain, wish: Upgrade) -> Result<Upgraded, Refusal> {
    must_take_unsigned(chain)?;
    let contract: Address = wish.addr.parse()?;
    let code: Arc<[u8]> = base64_bytes(&wish.wasm_b64, "wasm_b64")?.into();
    let code_hash = Hash::new(Sha256::digest(&code).into());
    let migrate = call(wish.migrate_entry, wish.migrate_args.as_deref())?;
    let found = chain.act(Action::Upgrade { contract: contract.clone(), code, migrate }).await?;
    let record = execution::contract(&chain.handle.state().view(), &contract)?;
    let versions = record.map(|record| record.versions).unwrap_or_default();
    let version = (1..).zip(&versions).find(|(_, version)| version.code == code_hash);
    let deployed = Deployed { wasm_hash: code_hash.to_string(), id: found.receipt.id, height: found.height };
    Ok(Upgraded { version: version.map_or(0, |(number, _)| number), deployed })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Activation {
    addr: String,
    version: u32,
}

#[derive(Debug, Serialize)]
pub(super) struct Activated {
    success: bool,
    #[serde(rename = "txHash")]
    id: TxId,
}

pub(super) async fn activate(chain: &Chain, wish: Activation) -> Result<Activated, Refusal> {
    must_take_unsigned(chain)?;
    let action = Action::Activate { contract: wish.addr.parse()?, version: wish.version };
    let found = chain.act(action).await?;
    Ok(Activated { success: true, id: found.receipt.id })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct FaucetWish {
    #[serde(alias = "address")]
    account: Account,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Given {
    tx_hash: String,
    /// In the fee token's smallest unit.
    amount: u64,
}

pub(super) async fn faucet(chain: &Chain, FaucetWish { account }: FaucetWish) -> Result<Given, Refusal> {
    let id = chain.faucet(account).await?;
    Ok(Given { tx_hash: id.to_string(), amount: chain.config.faucet })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_function_without_a_name_has_no_arguments() {
        let args = RawValue::from_string("{}".to_owned()).unwrap();
        assert_eq!(
            call(Some("setup".to_owned()), None).unwrap(),
            Some(("setup".to_owned(), b"null".to_vec()))
        );
        assert_eq!(call(None, None).unwrap(), None);
        assert!(call(None, Some(&args)).is_err());
    }
}
