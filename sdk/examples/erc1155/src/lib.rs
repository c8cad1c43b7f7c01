//! Many tokens in one contract, each with units of its own, with the functions and events of ERC-1155.
//!
//! `init` makes its caller the owner, who alone can mint. A holder or one of its operators moves units, one token or several at a
//! time; either all of them move or none. A receiving contract must accept them.
#![no_std]
#![allow(non_snake_case)] // The names are those of the ERC.

use accumen::context::caller;
use accumen::json::{Items, List};
use accumen::storage::{Item, Map};
use accumen::{call, ensure, event, export, object, Pair, Party};

const OWNER: Item<Party> = Item::new("owner");
const URI: Item<&str> = Item::new("uri");
/// The units of a token that a holder has.
const BALANCES: Map<Pair<u64, Party>, u128> = Map::new("balance/");
/// All units of a token.
const SUPPLIES: Map<u64, u128> = Map::new("supply/");
/// Who may move all units of a holder.
const OPERATORS: Map<Pair<Party, Party>, bool> = Map::new("operator/");

export! {
    /// The first call. Readers put a token's id in the place of `{id}` in the URI.
    fn init(uri: &'static str) {
        ensure!(OWNER.get().is_none(), "the contract has an owner already");
        OWNER.set(&caller());
        URI.set(&uri);
    }

    /// Makes new units of a token.
    fn mint(to: Party, id: u64, amount: u128) {
        make(&to, id, amount);
        event("TransferSingle", &object! { operator: caller(), from: None::<Party>, to, id, amount });
        offer_one(None, to, id, amount, None);
    }

    /// Makes new units of several tokens.
    fn mintBatch(to: Party, ids: Items<u64>, amounts: Items<u128>) {
        pairs(&ids, &amounts).for_each(|(id, amount)| make(&to, id, amount));
        event("TransferBatch", &object! { operator: caller(), from: None::<Party>, to, ids, amounts });
        offer_several(None, to, ids, amounts, None);
    }

    /// Destroys units.
    fn burn(from: Party, id: u64, amount: u128) {
        authorize(from);
        take(&from, id, amount);
        SUPPLIES.set(&id, &(SUPPLIES.get(&id).unwrap_or(0) - amount));
        event("TransferSingle", &object! { operator: caller(), from, to: None::<Party>, id, amount });
    }

    /// Moves units of a token.
    fn safeTransferFrom(from: Party, to: Party, id: u64, amount: u128, data: Option<&'static str>) {
        authorize(from);
        take(&from, id, amount);
        give(&to, id, amount);
        event("TransferSingle", &object! { operator: caller(), from, to, id, amount });
        offer_one(Some(from), to, id, amount, data);
    }

    /// Moves units of several tokens.
    fn safeBatchTransferFrom(
        from: Party,
        to: Party,
        ids: Items<u64>,
        amounts: Items<u128>,
        data: Option<&'static str>,
    ) {
        authorize(from);
        for (id, amount) in pairs(&ids, &amounts) {
            take(&from, id, amount);
            give(&to, id, amount);
        }
        event("TransferBatch", &object! { operator: caller(), from, to, ids, amounts });
        offer_several(Some(from), to, ids, amounts, data);
    }

    /// Lets an operator move all units of the caller, or no longer.
    fn setApprovalForAll(operator: Party, approved: bool) {
        let owner = caller();
        match approved {
            true => OPERATORS.set(&Pair(owner, operator), &true),
            false => OPERATORS.delete(&Pair(owner, operator)),
        }
        event("ApprovalForAll", &object! { owner, operator, approved });
    }

    /// The units of a token that somebody has.
    fn balanceOf(account: Party, id: u64) -> u128 {
        balance(account, id)
    }

    /// The same for several accounts, each with its token.
    fn balanceOfBatch(accounts: Items<Party>, ids: Items<u64>) -> List {
        ensure!(accounts.len() == ids.len(), "{} accounts and {} ids", accounts.len(), ids.len());
        let mut balances = List::new();
        accounts.iter().zip(ids.iter()).for_each(|(account, id)| balances.push(&balance(account, id)));
        balances
    }

    /// All units of a token.
    fn totalSupply(id: u64) -> u128 {
        SUPPLIES.get(&id).unwrap_or(0)
    }

    /// Whether an operator may move all units of an owner.
    fn isApprovedForAll(owner: Party, operator: Party) -> bool {
        OPERATORS.get(&Pair(owner, operator)).is_some()
    }

    /// Where to read what the tokens are.
    fn uri() -> Option<&'static str> {
        URI.get()
    }
}

fn pairs<'a>(ids: &'a Items<u64>, amounts: &'a Items<u128>) -> impl Iterator<Item = (u64, u128)> + 'a {
    ensure!(ids.len() == amounts.len(), "{} ids and {} amounts", ids.len(), amounts.len());
    ids.iter().zip(amounts.iter())
}

fn authorize(from: Party) {
    let caller = caller();
    let may = caller == from || OPERATORS.get(&Pair(from, caller)).is_some();
    ensure!(may, "{} may not move what {} has", caller, from);
}

fn balance(account: Party, id: u64) -> u128 {
    BALANCES.get(&Pair(id, account)).unwrap_or(0)
}

fn make(to: &Party, id: u64, amount: u128) {
    ensure!(OWNER.get() == Some(caller()), "only the owner can mint");
    let supply = SUPPLIES.get(&id).unwrap_or(0).checked_add(amount);
    ensure!(supply.is_some(), "the supply of token {} would be too large", id);
    SUPPLIES.set(&id, &supply.unwrap_or_default());
    give(to, id, amount);
}

fn take(from: &Party, id: u64, amount: u128) {
    let available = balance(*from, id);
    ensure!(available >= amount, "{} has {} units of token {}, not {}", from, available, id, amount);
    // A holder without units needs no key.
    match available - amount {
        0 => BALANCES.delete(&Pair(id, *from)),
        rest => BALANCES.set(&Pair(id, *from), &rest),
    }
}

/// The sum can't exceed the token's supply.
fn give(to: &Party, id: u64, amount: u128) {
    if amount > 0 {
        BALANCES.set(&Pair(id, *to), &(balance(*to, id) + amount));
    }
}

fn offer_one(from: Option<Party>, to: Party, id: u64, amount: u128, data: Option<&str>) {
    if to.is_contract() {
        let input = object! { operator: caller(), from, id, amount, data };
        ensure!(call(&to, "onERC1155Received", &input) == Ok(true), "{} does not take the units", to);
    }
}

fn offer_several(from: Option<Party>, to: Party, ids: Items<u64>, amounts: Items<u128>, data: Option<&str>) {
    if to.is_contract() {
        let input = object! { operator: caller(), from, ids, amounts, data };
        ensure!(call(&to, "onERC1155BatchReceived", &input) == Ok(true), "{} does not take the units", to);
    }
}
