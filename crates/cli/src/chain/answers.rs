//! What the chain's JSON-RPC answers, as far as commands make use of it. Fields that they only pass on are not named here.
//!
//! It refuses to judge an answer: a proof is verified where it is used.

use bowline_chain::{Account, ChainId, TxId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// `accumen.status`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ChainFacts {
    pub(crate) chain_id: ChainId,
    /// The lowest price of a unit of gas.
    pub(crate) price_min: u64,
}

/// `accumen.getAccount`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AccountFacts {
    pub(crate) account: Account,
    pub(crate) balance: u64,
    /// The nonce of the next transaction in a block.
    pub(crate) nonce: u64,
    /// The same behind those that wait in the pool.
    pub(crate) next_nonce: u64,
}

/// `accumen.submitTx` and `accumen.faucet`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Submitted {
    pub(crate) tx_hash: TxId,
}

/// `accumen.getTxReceipt`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ReceiptFacts {
    pub(crate) height: u64,
    pub(crate) index: u32,
    pub(crate) gas_used: u64,
    pub(crate) fee: u64,
    /// What the call returned, in hex.
    #[serde(default, rename = "return", skip_serializing_if = "Option::is_none")]
    pub(crate) returned: Option<String>,
    /// The number of the failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<i32>,
    /// Why it failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    pub(crate) events: Vec<EventFacts>,
    #[serde(default)]
    pub(crate) l0_tx_ids: Vec<String>,
    /// What is only passed on.
    #[serde(flatten)]
    pub(crate) rest: Map<String, Value>,
}

/// An event of a contract.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventFacts {
    pub(crate) contract: String,
    #[serde(rename = "type")]
    pub(crate) event_type: String,
    /// In hex.
    pub(crate) data: String,
}

impl EventFacts {
    /// Type and content in a line.
    pub(crate) fn told(&self) -> String {
        format!("{} {} {}", self.contract, self.event_type, readable(&self.data))
    }
}

/// Bytes in hex as a person reads them: as text if they are one, else as hex.
pub(crate) fn readable(hex_text: &str) -> String {
    text_of(hex_text).unwrap_or_else(|| hex_text.to_owned())
}

/// Bytes in hex as text, if they can be printed.
pub(crate) fn text_of(hex_text: &str) -> Option<String> {
    let bytes = hex::decode(hex_text.trim_start_matches("0x")).ok()?;
    String::from_utf8(bytes).ok().filter(|text| !text.chars().any(char::is_control))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_text_if_they_are_one() {
        assert_eq!(readable(&hex::encode("{\"count\":5}")), "{\"count\":5}");
        assert_eq!((readable("00ff"), readable("")), ("00ff".to_owned(), String::new()));
    }
}
