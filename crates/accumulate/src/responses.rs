//! The fields of the network's responses that Bowline reads; other fields are ignored.
//!
//! A response that lacks a required field counts as a failure of its endpoint. No value is guessed.

use bowline_ves::Hash;
use bowline_wire::rpc_client::JsonRpcErrorObject;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::error::NetworkRejection;
use crate::status::AccumulateStatus;
use crate::url::AccountUrl;

/// A protocol error's JSON-RPC code is this number minus its status.
const PROTOCOL_ERROR_BASE: i64 = -33_000;

/// Maximum number of characters kept from a message.
const MESSAGE_CHARS_MAX: usize = 300;

/// The network status needed to buy credits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkStatus {
    /// The price of ACME, in units of 10⁻⁴ US dollars.
    pub oracle: u64,
    /// The height of the directory network, if the endpoint reports it.
    pub directory_height: Option<u64>,
}

/// A key page.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyPage {
    /// Its credit balance, in hundredths of a credit.
    #[serde(default)]
    pub credit_balance: u64,
    /// Its version, which signatures must include.
    pub version: u64,
    #[serde(default)]
    keys: Vec<KeyPageEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct KeyPageEntry {
    /// 32 bytes in hex, or 20 for keys of other networks.
    #[serde(default)]
    public_key_hash: String,
    #[serde(default)]
    last_used_on: u64,
}

impl KeyPage {
    /// The timestamp of the key's last executed signature, or 0 if there is none yet. Returns `None` if the
    /// page does not have the key.
    pub fn last_used(&self, key_hash: &Hash) -> Option<u64> {
        let key_hash = key_hash.to_string();
        self.keys.iter().find(|key| key.public_key_hash == key_hash).map(|key| key.last_used_on)
    }
}

/// The fields of an account that Bowline reads, for any kind of account.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct AccumulateAccount {
    /// The kind, such as `dataAccount`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The balance of a token account, in the token's smallest unit.
    #[serde(default, deserialize_with = "optional_amount")]
    pub balance: Option<u128>,
    /// Its own authorities. An account without any inherits those of its nearest ancestor that has some.
    #[serde(default)]
    pub authorities: Vec<AccountAuthority>,
}

/// An entry of an account's authorities.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct AccountAuthority {
    /// The key book.
    pub url: AccountUrl,
    /// Whether anyone may sign for it.
    #[serde(default)]
    pub disabled: bool,
}

fn optional_amount<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<u128>, D::Error> {
    crate::wire::amount::deserialize(deserializer).map(Some)
}

/// The outcome of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// It was executed.
    Delivered,
    /// It failed, and will not be tried again.
    Failed(NetworkRejection),
    /// It is waiting for a block or for signatures.
    Pending,
    /// The network does not know it yet, but would still execute it.
    Open,
    /// It needs a new signature: this one failed inside a block, or its timestamp or page version is outdated.
    Void,
}

/// Separates the network's rejections from failures of the endpoint itself.
pub(crate) fn classify(
    outcome: Result<Value, JsonRpcErrorObject>,
) -> Result<Result<Value, NetworkRejection>, String> {
    let JsonRpcErrorObject { code, message, .. } = match outcome {
        Ok(Value::Null) => return Err("the result is null".to_owned()),
        Ok(result) => return Ok(Ok(result)),
        Err(error) => error,
    };
    let message = truncate_message(&message);
    match u16::try_from(PROTOCOL_ERROR_BASE.saturating_sub(code)).map(AccumulateStatus::new) {
        Ok(status) if !status.is_success() && !status.is_server_error() => {
            Ok(Err(NetworkRejection { status, message }))
        }
        _ => Err(format!("{message} (code {code})")),
    }
}

/// The outcome of one message of an envelope.
#[derive(Debug, Deserialize)]
pub(crate) struct SubmissionResult {
    /// The network omits `false`.
    #[serde(default)]
    success: bool,
    #[serde(default)]
    message: String,
    status: Option<MessageStatus>,
}

/// The status of a message, in submissions and in records.
#[derive(Debug, Deserialize)]
pub(crate) struct MessageStatus {
    #[serde(alias = "code")]
    status: Option<String>,
    #[serde(alias = "codeNum", rename = "statusNo")]
    number: Option<u16>,
    error: Option<ErrorBody>,
}

#[derive(Debug, Deserialize)]
struct ErrorBody {
    #[serde(default)]
    message: String,
    #[serde(rename = "codeID")]
    number: Option<u16>,
}

impl MessageStatus {
    /// The status, from its number or else its name; `None` if the endpoint sends neither.
    pub(crate) fn status(&self) -> Option<AccumulateStatus> {
        let by_name = || self.status.as_deref().and_then(AccumulateStatus::from_name);
        self.number.filter(|number| *number != 0).map(AccumulateStatus::new).or_else(by_name)
    }

    fn rejection(&self) -> Option<NetworkRejection> {
        let status = self.status().filter(|status| !status.is_success());
        let by_error = self
            .error
            .as_ref()
            .map(|error| error.number.map_or(AccumulateStatus::UNKNOWN_ERROR, AccumulateStatus::new));
        let message = self.error.as_ref().map_or_else(String::new, |error| truncate_message(&error.message));
        status.or(by_error).map(|status| NetworkRejection { status, message })
    }
}

/// The outcome of the transaction in a message record.
///
/// A block stores a transaction before it processes the signature, and only the principal's partition sets a status. A record
/// without a status is therefore in transit if it lists an accepted signature; otherwise its signature failed.
pub(crate) fn parse_transaction_outcome(record: &Value) -> Result<TransactionOutcome, String> {
    let found: MessageStatus = read_field(record, "")?;
    match (found.rejection(), found.status()) {
        (Some(rejection), _) => Ok(TransactionOutcome::Failed(rejection)),
        (None, Some(AccumulateStatus::DELIVERED)) => Ok(TransactionOutcome::Delivered),
        (None, Some(_)) => Ok(TransactionOutcome::Pending),
        (None, None) if found.status.is_some() || record.pointer("/message/transaction").is_none() => {
            Err("the record has no known status".to_owned())
        }
        (None, None) if record.pointer("/signatures/records/0").is_some() => Ok(TransactionOutcome::Pending),
        (None, None) => Ok(TransactionOutcome::Void),
    }
}

impl SubmissionResult {
    /// The error of this message itself. `success` describes the whole envelope.
    pub(crate) fn rejection(&self) -> Option<NetworkRejection> {
        self.status.as_ref().and_then(MessageStatus::rejection)
    }

    /// Whether the message was accepted.
    pub(crate) fn outcome(&self) -> Result<(), NetworkRejection> {
        match self.rejection() {
            Some(rejection) => Err(rejection),
            None if self.success => Ok(()),
            None => Err(NetworkRejection {
                status: AccumulateStatus::UNKNOWN_ERROR,
                message: truncate_message(&self.message),
            }),
        }
    }
}

/// A transaction in the list of an account's transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedTransaction {
    /// Its hash.
    pub hash: Hash,
    /// Its memo; empty if it has none.
    pub memo: String,
    /// The byte strings of its data entry; empty if it writes no data.
    pub data: Vec<Vec<u8>>,
}

/// A range of an account's transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionRange {
    /// The account's total number of transactions.
    pub total: u64,
    /// The transactions in the range.
    pub transactions: Vec<ListedTransaction>,
}

/// Deserializes the required field at a JSON pointer.
pub(crate) fn read_field<T: DeserializeOwned>(value: &Value, pointer: &str) -> Result<T, String> {
    let part = value.pointer(pointer).ok_or_else(|| format!("the response is missing {pointer}"))?;
    T::deserialize(part)
        .map_err(|problem| format!("{pointer} in the response: {}", truncate_message(&problem.to_string())))
}

/// Parses a listed transaction. Transaction types that this crate does not know still have a hash and a memo.
pub(crate) fn parse_listed_transaction(record: &Value) -> Result<ListedTransaction, String> {
    let entry: String = read_field(record, "/entry")?;
    let hash = Hash::parse_hex(&entry).map_err(|problem| format!("an entry in the response: {problem}"))?;
    let transaction = record.pointer("/value/message/transaction").unwrap_or(&Value::Null);
    let texts = transaction.pointer("/body/entry/data").and_then(Value::as_array);
    let decoded = |text: &Value| text.as_str().and_then(|text| hex::decode(text).ok());
    let memo = transaction.pointer("/header/memo").and_then(Value::as_str).unwrap_or_default().to_owned();
    Ok(ListedTransaction { hash, memo, data: texts.into_iter().flatten().filter_map(decoded).collect() })
}

/// The query scope of a transaction; it does not need the account.
pub(crate) fn transaction_scope(hash: &Hash) -> String {
    format!("acc://{hash}@unknown")
}

/// The query scope of an account.
pub(crate) fn account_scope(account: &AccountUrl) -> Value {
    Value::String(account.as_str().to_owned())
}

/// Truncates a message for display.
pub(crate) fn truncate_message(message: &str) -> String {
    format!("{message:.MESSAGE_CHARS_MAX$}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn outcome(answer: Value) -> Result<Result<Value, NetworkRejection>, String> {
        let response: bowline_wire::rpc_client::JsonRpcResponse = serde_json::from_value(answer).unwrap();
        classify(response.outcome().map_err(|error| error.to_string())?)
    }

    #[test]
    fn network_rejection_is_distinguished_from_server_failure() {
        let refused =
            outcome(json!({"error": {"code": -33404, "message": "no account"}})).unwrap().unwrap_err();
        assert_eq!(refused.status, AccumulateStatus::NOT_FOUND);
        for code in [-33_500, -33_504, -32_601, 7] {
            assert!(outcome(json!({"error": {"code": code}})).is_err(), "{code}");
        }
        assert!(outcome(json!({"id": 1})).is_err());
        assert_eq!(outcome(json!({"result": [1], "error": null})), Ok(Ok(json!([1]))));
    }

    #[test]
    fn submission_fails_on_error_status_or_missing_success_flag() {
        let read = |value: Value| serde_json::from_value::<SubmissionResult>(value).unwrap().outcome();
        assert_eq!(read(json!({"success": true, "status": {"code": "pending"}})), Ok(()));
        let by_number =
            read(json!({"success": true, "status": {"codeNum": 412, "error": {"message": "old"}}}));
        let expected =
            NetworkRejection { status: AccumulateStatus::BAD_TIMESTAMP, message: "old".to_owned() };
        assert_eq!(by_number, Err(expected));
        assert_eq!(read(json!({"success": false})).unwrap_err().status, AccumulateStatus::UNKNOWN_ERROR);
    }

    #[test]
    fn transaction_outcome_follows_the_record_status() {
        let outcome_of = |value: Value| parse_transaction_outcome(&value);
        assert_eq!(
            outcome_of(json!({"status": "delivered", "statusNo": 201})),
            Ok(TransactionOutcome::Delivered)
        );
        assert_eq!(outcome_of(json!({"status": "pending"})), Ok(TransactionOutcome::Pending));
        let failed = outcome_of(json!({"status": "unauthorized", "error": {"message": "no"}})).unwrap();
        assert!(
            matches!(failed, TransactionOutcome::Failed(refusal) if refusal.status == AccumulateStatus::UNAUTHORIZED)
        );
        assert!(outcome_of(json!({})).is_err());
        let stored =
            |signatures: Value| outcome_of(json!({"message": {"transaction": {}}, "signatures": signatures}));
        assert_eq!(stored(json!({"total": 0})), Ok(TransactionOutcome::Void));
        assert_eq!(
            stored(json!({"total": 1, "records": [{"recordType": "signatureSet"}]})),
            Ok(TransactionOutcome::Pending)
        );
    }
}
