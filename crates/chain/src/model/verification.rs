//! Verifies the signatures of many transactions at once, on all cores.
//!
//! The results are those of [`SignedTransaction::verify`], one by one. Only work is shared: a frequent
//! sender's key gets a precomputed table, and a run of signatures shares its last step. There is no batch
//! equation: it can accept signatures that the strict rules refuse, and two nodes would then disagree about a
//! block.

use std::collections::HashMap;

use bowline_ves::{AgentPublicKey, PreparedKey, Signature, Verification};
use rayon::prelude::*;

use super::names::Account;
use super::transaction::SignedTransaction;

/// A sender with at least this many signatures gets a precomputed table.
const PREPARE_FROM: usize = 64;

/// Tables of one call: each has about 30 KiB.
const PREPARED_KEYS_MAX: usize = 256;

/// Signatures that share their last step.
const RUN: usize = 64;

/// Whether the signature of each transaction is its sender's, in order.
pub fn verify_all(transactions: &[SignedTransaction]) -> Vec<bool> {
    let prepared = prepare(transactions);
    let verify_run = |run: &[SignedTransaction]| {
        let begun: Vec<Verification> = run.iter().map(|one| begin(one, &prepared)).collect();
        Verification::settle(&begun)
    };
    transactions.par_chunks(RUN).flat_map_iter(verify_run).collect()
}

/// The tables of the busiest senders.
fn prepare(transactions: &[SignedTransaction]) -> HashMap<Account, PreparedKey> {
    if transactions.len() < PREPARE_FROM {
        return HashMap::new();
    }
    let mut counts: HashMap<Account, usize> = HashMap::new();
    for transaction in transactions.iter().filter(|transaction| !transaction.is_unsigned()) {
        *counts.entry(transaction.sender()).or_default() += 1;
    }
    let busy: Vec<Account> = counts
        .into_iter()
        .filter(|&(_, count)| count >= PREPARE_FROM)
        .map(|(sender, _)| sender)
        .take(PREPARED_KEYS_MAX)
        .collect();
    let prepare = |sender: Account| {
        let key = AgentPublicKey::from_bytes(&sender.0).ok()?;
        Some((sender, PreparedKey::new(key)))
    };
    busy.into_par_iter().filter_map(prepare).collect()
}

fn begin(transaction: &SignedTransaction, prepared: &HashMap<Account, PreparedKey>) -> Verification {
    match prepared.get(&transaction.sender()) {
        Some(key) if !transaction.is_unsigned() => {
            key.begin(transaction.id().0.as_bytes(), &Signature::new(*transaction.signature()))
        }
        _ => Verification::decided(transaction.verify().is_ok()),
    }
}

#[cfg(test)]
mod tests {
    use bowline_ves::SecretKey;

    use super::*;
    use crate::model::{Action, Transaction};

    #[test]
    fn many_are_judged_as_one_by_one() {
        let keys = [SecretKey::from_seed([1; 32]), SecretKey::from_seed([2; 32])];
        let transfer = |nonce: u64| Transaction {
            chain: "test".parse().unwrap(),
            sender: Account([0; 32]),
            nonce,
            gas_limit: 1,
            gas_price: 1,
            valid_until: 0,
            action: Action::Transfer { to: Account([3; 32]), amount: nonce },
        };
        // The first key signs most, so that it gets a table; each seventh signature is damaged.
        let transactions: Vec<SignedTransaction> = (0..200)
            .map(|nonce: u64| {
                let key = &keys[usize::from(nonce.is_multiple_of(10))];
                let mut bytes = SignedTransaction::sign(transfer(nonce), key).encode().to_vec();
                let at = bytes.len() - 40;
                bytes[at] ^= u8::from(nonce.is_multiple_of(7));
                SignedTransaction::decode(&bytes).unwrap()
            })
            .collect();
        let one_by_one: Vec<bool> = transactions.iter().map(|one| one.verify().is_ok()).collect();
        assert_eq!(verify_all(&transactions), one_by_one);
        assert_eq!(one_by_one.iter().filter(|valid| !**valid).count(), 29);
    }
}
