//! Keeps a buyer's tokens until the buyer or an arbiter releases them to the seller, or they go back.
//!
//! The tokens are those of another contract with the functions of ERC-20. The buyer approves this contract there and then opens a deal. It
//! refuses deals of which it did not get the full amount, so that one deal never pays for another.
#![no_std]

use accumen::context::{caller, contract, height};
use accumen::storage::{Item, Map};
use accumen::{abort, call, ensure, event, export, object, record, Party};

record! {
    /// An open deal.
    struct Deal {
        token: Party,
        buyer: Party,
        seller: Party,
        arbiter: Party,
        amount: u128,
        until: u64,
    }
}

const DEALS: Map<u64, Deal> = Map::new("deal/");
const LAST: Item<u64> = Item::new("last");

export! {
    /// Takes the caller's tokens into custody and returns the deal's number. From block `until` on the caller can take them back.
    fn open(token: Party, seller: Party, arbiter: Party, amount: u128, until: u64) -> u64 {
        ensure!(amount > 0, "a deal needs an amount");
        ensure!(until > height(), "block {} is over", until);
        let (buyer, own) = (caller(), contract());
        let before = balance(&token, &own);
        let input = object! { from: buyer, to: own, amount };
        if let Err(error) = call::call::<bool>(&token, "transferFrom", &input) {
            abort!("{} did not hand over {} units: {}", token, amount, error);
        }
        ensure!(before.checked_add(amount) == Some(balance(&token, &own)), "less than {} units arrived", amount);
        let id = LAST.get().unwrap_or(0) + 1;
        LAST.set(&id);
        DEALS.set(&id, &Deal { token, buyer, seller, arbiter, amount, until });
        event("Opened", &object! { id, token, buyer, seller, arbiter, amount, until });
        id
    }

    /// Pays the seller. The buyer and the arbiter can do it.
    fn release(id: u64) {
        let deal = find(id);
        let caller = caller();
        ensure!(caller == deal.buyer || caller == deal.arbiter, "{} can't release deal {}", caller, id);
        close(id, &deal, deal.seller, "Released");
    }

    /// Pays the buyer back. The seller and the arbiter can do it, and the buyer once the time is over.
    fn refund(id: u64) {
        let deal = find(id);
        let caller = caller();
        let is_late = caller == deal.buyer && height() >= deal.until;
        let may = caller == deal.seller || caller == deal.arbiter || is_late;
        ensure!(may, "{} can't refund deal {} before block {}", caller, id, deal.until);
        close(id, &deal, deal.buyer, "Refunded");
    }

    /// An open deal.
    fn deal(id: u64) -> Option<Deal> {
        DEALS.get(&id)
    }
}

fn find(id: u64) -> Deal {
    DEALS.get(&id).unwrap_or_else(|| abort!("there is no open deal {}", id))
}

fn balance(token: &Party, holder: &Party) -> u128 {
    match call(token, "balanceOf", &object! { account: holder }) {
        Ok(balance) => balance,
        Err(error) => abort!("{} does not tell a balance: {}", token, error),
    }
}

/// The deal is gone before the token is called, so that nothing can close it twice.
fn close(id: u64, deal: &Deal, to: Party, kind: &str) {
    DEALS.delete(&id);
    let input = object! { to, amount: deal.amount };
    ensure!(call(&deal.token, "transfer", &input) == Ok(true), "{} did not pay {}", deal.token, to);
    event(kind, &object! { id, to, amount: deal.amount });
}
