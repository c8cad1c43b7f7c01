//! Tokens of which each one is unique, with the functions and events of ERC-721.
//!
//! `init` makes its caller the owner of the collection, who alone can mint. A token moves if its holder, an operator of the holder or
//! the one who is approved for this token asks for it. `safeTransferFrom` asks a receiving contract whether it can do something with it.
#![no_std]
#![allow(non_snake_case)] // The names are those of the ERC.

use accumen::context::caller;
use accumen::json::List;
use accumen::storage::{Item, Map};
use accumen::{abort, call, ensure, event, export, object, Pair, Party};

/// Tokens that `tokensOf` lists at most.
const LISTED_MAX: u32 = 100;

const OWNER: Item<Party> = Item::new("owner");
const NAME: Item<&str> = Item::new("name");
const SYMBOL: Item<&str> = Item::new("symbol");
const HOLDERS: Map<u64, Party> = Map::new("holder/");
const URIS: Map<u64, &str> = Map::new("uri/");
/// Who may move this one token.
const APPROVED: Map<u64, Party> = Map::new("approved/");
/// The ids of a holder's tokens.
const HELD: Map<Pair<Party, u64>, u64> = Map::new("held/");
const COUNTS: Map<Party, u64> = Map::new("count/");
/// Who may move all tokens of a holder.
const OPERATORS: Map<Pair<Party, Party>, bool> = Map::new("operator/");

export! {
    /// The first call.
    fn init(name: &'static str, symbol: &'static str) {
        ensure!(OWNER.get().is_none(), "the collection has an owner already");
        OWNER.set(&caller());
        NAME.set(&name);
        SYMBOL.set(&symbol);
    }

    /// Makes a new token. Its URI tells what it is.
    fn mint(to: Party, id: u64, uri: Option<&'static str>) {
        ensure!(OWNER.get() == Some(caller()), "only the owner can mint");
        ensure!(HOLDERS.get(&id).is_none(), "token {} exists", id);
        if let Some(uri) = uri {
            URIS.set(&id, &uri);
        }
        give(&to, id);
        event("Transfer", &object! { from: None::<Party>, to, id });
    }

    /// Moves a token.
    fn transferFrom(from: Party, to: Party, id: u64) {
        shift(from, to, id);
    }

    /// Moves a token; a receiving contract must answer `onERC721Received` with `true`.
    fn safeTransferFrom(from: Party, to: Party, id: u64, data: Option<&'static str>) {
        shift(from, to, id);
        if to.is_contract() {
            let input = object! { operator: caller(), from, id, data };
            ensure!(call(&to, "onERC721Received", &input) == Ok(true), "{} does not take the token", to);
        }
    }

    /// Lets somebody move this token until it has moved, or nobody.
    fn approve(to: Option<Party>, id: u64) {
        let owner = holder(id);
        ensure!(is_operator(owner, caller()), "only its holder and the holder's operators can approve for token {}", id);
        match &to {
            Some(to) => APPROVED.set(&id, to),
            None => APPROVED.delete(&id),
        }
        event("Approval", &object! { owner, approved: to, id });
    }

    /// Lets an operator move all tokens of the caller, or no longer.
    fn setApprovalForAll(operator: Party, approved: bool) {
        let owner = caller();
        match approved {
            true => OPERATORS.set(&Pair(owner, operator), &true),
            false => OPERATORS.delete(&Pair(owner, operator)),
        }
        event("ApprovalForAll", &object! { owner, operator, approved });
    }

    /// Who has a token.
    fn ownerOf(id: u64) -> Party {
        holder(id)
    }

    /// How many tokens somebody has.
    fn balanceOf(owner: Party) -> u64 {
        COUNTS.get(&owner).unwrap_or(0)
    }

    /// The ids of somebody's tokens, in the order of their texts, at most 100.
    fn tokensOf(owner: Party, limit: Option<u32>) -> List {
        let mut ids = List::new();
        let limit = limit.unwrap_or(LISTED_MAX).min(LISTED_MAX);
        HELD.entries_of(&owner).take(limit as usize).for_each(|(_, id)| ids.push(&id));
        ids
    }

    /// Who may move this token beside its holder and the holder's operators.
    fn getApproved(id: u64) -> Option<Party> {
        holder(id);
        APPROVED.get(&id)
    }

    /// Whether an operator may move all tokens of an owner.
    fn isApprovedForAll(owner: Party, operator: Party) -> bool {
        OPERATORS.get(&Pair(owner, operator)).is_some()
    }

    /// What a token is.
    fn tokenURI(id: u64) -> Option<&'static str> {
        holder(id);
        URIS.get(&id)
    }

    /// The collection's name.
    fn name() -> Option<&'static str> {
        NAME.get()
    }

    /// The short form of its name.
    fn symbol() -> Option<&'static str> {
        SYMBOL.get()
    }
}

fn holder(id: u64) -> Party {
    HOLDERS.get(&id).unwrap_or_else(|| abort!("there is no token {}", id))
}

fn is_operator(holder: Party, caller: Party) -> bool {
    caller == holder || OPERATORS.get(&Pair(holder, caller)).is_some()
}

fn shift(from: Party, to: Party, id: u64) {
    ensure!(holder(id) == from, "token {} is not that of {}", id, from);
    let caller = caller();
    let may = is_operator(from, caller) || APPROVED.get(&id) == Some(caller);
    ensure!(may, "{} may not move token {}", caller, id);
    APPROVED.delete(&id);
    HELD.delete(&Pair(from, id));
    match COUNTS.get(&from).unwrap_or(0) {
        0 | 1 => COUNTS.delete(&from),
        count => COUNTS.set(&from, &(count - 1)),
    }
    give(&to, id);
    event("Transfer", &object! { from, to, id });
}

fn give(to: &Party, id: u64) {
    HOLDERS.set(&id, to);
    HELD.set(&Pair(*to, id), &id);
    COUNTS.set(to, &(COUNTS.get(to).unwrap_or(0) + 1));
}
