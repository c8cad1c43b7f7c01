//! The simulator's accounts and transactions as the network's records: the JSON that a query answers.

use bowline_ves::Hash;
use serde_json::{Value, json};

use super::ledger::{Kind, Ledger};
use crate::error::Refusal;
use crate::status::Status;
use crate::transaction::Transaction;
use crate::url::AccountUrl;

/// Records of one answer.
const RECORDS_MAX: usize = 1_000;

impl Ledger {
    /// The record of an account.
    pub(super) fn account_record(&self, url: &AccountUrl) -> Option<Value> {
        let account = match &self.accounts.get(url)?.kind {
            Kind::Identity => json!({"type": "identity", "url": url}),
            Kind::KeyBook => json!({"type": "keyBook", "url": url, "pageCount": 1}),
            Kind::DataAccount => json!({"type": "dataAccount", "url": url}),
            Kind::TokenAccount { balance } => {
                json!({"type": "tokenAccount", "url": url, "tokenUrl": "acc://ACME", "balance": balance.to_string()})
            }
            Kind::KeyPage(page) => {
                let key = |(hash, last_used): (&Hash, &u64)| json!({"publicKeyHash": hash.to_string(), "lastUsedOn": last_used});
                json!({
                    "type": "keyPage", "url": url, "keyBook": url.parent(), "creditBalance": page.credits,
                    "acceptThreshold": 1, "threshold": 1, "version": page.version,
                    "keys": page.keys.iter().map(key).collect::<Vec<Value>>(),
                })
            }
        };
        Some(json!({"recordType": "account", "account": account}))
    }

    /// The record of a transaction, also of one that waits for a block.
    pub(super) fn transaction_record(&self, hash: &Hash) -> Option<Value> {
        if let Some(executed) = self.transactions.get(hash) {
            let error = executed.outcome.as_ref().err();
            let status = error.map_or(Status::DELIVERED, |refusal| refusal.status);
            return Some(message_record(&executed.transaction, hash, status, error));
        }
        let waiting = self.waiting.iter().find(|(transaction, _)| transaction.hash() == *hash);
        waiting.map(|(transaction, _)| message_record(transaction, hash, Status::PENDING, None))
    }

    /// The transactions of an account in a range, oldest first.
    pub(super) fn range_record(&self, url: &AccountUrl, start: u64, count: u64) -> Option<Value> {
        let history = &self.accounts.get(url)?.history;
        let start_index = usize::try_from(start).unwrap_or(usize::MAX);
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(RECORDS_MAX);
        let hashes = history.iter().enumerate().skip(start_index).take(count);
        let entry = |(index, hash): (usize, &Hash)| {
            let value = self.transaction_record(hash);
            json!({"recordType": "chainEntry", "name": "main", "index": index, "entry": hash.to_string(), "value": value})
        };
        let records: Vec<Value> = hashes.map(entry).collect();
        Some(json!({"recordType": "range", "records": records, "start": start, "total": history.len()}))
    }
}

fn message_record(transaction: &Transaction, hash: &Hash, status: Status, error: Option<&Refusal>) -> Value {
    let id = transaction_id(hash, &transaction.header.principal);
    let mut record = json!({
        "recordType": "message", "id": id, "status": status.name(), "statusNo": status.number(),
        "message": {"type": "transaction", "transaction": transaction},
    });
    if let Some(refusal) = error {
        record["error"] = error_body(refusal);
    }
    record
}

/// The network's id of a transaction.
pub(super) fn transaction_id(hash: &Hash, principal: &AccountUrl) -> String {
    let account = principal.as_str().trim_start_matches("acc://");
    format!("acc://{hash}@{account}")
}

/// The network's form of an error.
pub(super) fn error_body(refusal: &Refusal) -> Value {
    let Refusal { status, message } = refusal;
    json!({"message": message, "code": status.name(), "codeID": status.number()})
}
