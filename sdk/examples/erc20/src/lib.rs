//! A token whose units are all alike, with the functions and events of ERC-20.
//!
//! `init` makes its caller the owner, who alone can mint. Each holder and each allowance has a key of its own, so transfers between different
//! holders are executed at the same time. A balance can't exceed the supply, and the supply not a `u128`.
#![no_std]
#![allow(non_snake_case)] // The names are those of the ERC.

use accumen::context::caller;
use accumen::storage::{Item, Map};
use accumen::{ensure, event, export, object, Pair, Party};

const OWNER: Item<Party> = Item::new("owner");
const NAME: Item<&str> = Item::new("name");
const SYMBOL: Item<&str> = Item::new("symbol");
const DECIMALS: Item<u8> = Item::new("decimals");
const SUPPLY: Item<u128> = Item::new("supply");
const BALANCES: Map<Party, u128> = Map::new("balance/");
/// Of a holder and a spender.
const ALLOWANCES: Map<Pair<Party, Party>, u128> = Map::new("allowance/");

export! {
    /// The first call.
    fn init(name: &'static str, symbol: &'static str, decimals: u8) {
        ensure!(OWNER.get().is_none(), "the token has an owner already");
        OWNER.set(&caller());
        NAME.set(&name);
        SYMBOL.set(&symbol);
        DECIMALS.set(&decimals);
    }

    /// Makes new units.
    fn mint(to: Party, amount: u128) {
        ensure!(OWNER.get() == Some(caller()), "only the owner can mint");
        let supply = SUPPLY.get().unwrap_or(0).checked_add(amount);
        ensure!(supply.is_some(), "the supply would be too large");
        SUPPLY.set(&supply.unwrap_or_default());
        put(&to, balance(&to) + amount);
        event("Transfer", &object! { from: None::<Party>, to, amount });
    }

    /// Gives units of the caller away.
    fn transfer(to: Party, amount: u128) -> bool {
        shift(&caller(), &to, amount);
        true
    }

    /// Lets a spender take so many units of the caller, in the place of what it could take before.
    fn approve(spender: Party, amount: u128) -> bool {
        let owner = caller();
        allow(&Pair(owner, spender), amount);
        event("Approval", &object! { owner, spender, amount });
        true
    }

    /// Gives units of a holder away that approved the caller.
    fn transferFrom(from: Party, to: Party, amount: u128) -> bool {
        let pair = Pair(from, caller());
        let allowance = ALLOWANCES.get(&pair).unwrap_or(0);
        ensure!(allowance >= amount, "{} may take {} units of {}, not {}", pair.1, allowance, from, amount);
        allow(&pair, allowance - amount);
        shift(&from, &to, amount);
        true
    }

    /// What an account or a contract has.
    fn balanceOf(account: Party) -> u128 {
        balance(&account)
    }

    /// What a spender may still take.
    fn allowance(owner: Party, spender: Party) -> u128 {
        ALLOWANCES.get(&Pair(owner, spender)).unwrap_or(0)
    }

    /// All units that there are.
    fn totalSupply() -> u128 {
        SUPPLY.get().unwrap_or(0)
    }

    /// Who can mint.
    fn owner() -> Option<Party> {
        OWNER.get()
    }

    /// The token's name.
    fn name() -> Option<&'static str> {
        NAME.get()
    }

    /// The short form of its name.
    fn symbol() -> Option<&'static str> {
        SYMBOL.get()
    }

    /// How many digits of an amount are shown behind the point.
    fn decimals() -> Option<u8> {
        DECIMALS.get()
    }
}

fn balance(holder: &Party) -> u128 {
    BALANCES.get(holder).unwrap_or(0)
}

/// A holder without units needs no key.
fn put(holder: &Party, balance: u128) {
    match balance {
        0 => BALANCES.delete(holder),
        balance => BALANCES.set(holder, &balance),
    }
}

fn allow(pair: &Pair<Party, Party>, amount: u128) {
    match amount {
        0 => ALLOWANCES.delete(pair),
        amount => ALLOWANCES.set(pair, &amount),
    }
}

fn shift(from: &Party, to: &Party, amount: u128) {
    let available = balance(from);
    ensure!(available >= amount, "{} has {} units, not {}", from, available, amount);
    put(from, available - amount);
    // Read after the write, since both may be the same.
    put(to, balance(to) + amount);
    event("Transfer", &object! { from, to, amount });
}
