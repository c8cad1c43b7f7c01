//! Settings of what a chain is followed for beside the logs of its contracts: transfers, intervals, reads and factories.
//!
//! They hold what an operator writes; what it means is decided where each of them is carried out.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Transfers of the chain's own currency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransferConfig {
    /// The value of `registry` in their events.
    pub name: String,
    /// Accounts that send or receive; any if absent.
    #[serde(default)]
    pub accounts: Vec<String>,
    /// The least value that counts, in wei, as a text of digits. Without accounts it must not be 0.
    #[serde(default)]
    pub min_wei: String,
}

/// An event each so many blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IntervalConfig {
    /// The value of `registry` in its events.
    pub name: String,
    /// Each block whose number is a multiple of this one has an event.
    pub every_blocks: u64,
}

/// A function of a contract that is asked again and again, and changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadConfig {
    /// The value of `registry` in its events.
    pub name: String,
    /// The contract.
    pub address: String,
    /// The function with its types, such as `balanceOf(address) returns (uint256)`.
    pub function: String,
    /// Its arguments as texts, such as an address, or a list as `[1,2]`.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// Which of the returned values counts, from 0.
    #[serde(default)]
    pub output: usize,
    /// Blocks between two questions.
    pub every_blocks: u64,
    /// A number, as a text of digits: there is an event when the value falls below it or is no longer below it. Without one there is
    /// an event whenever the value changes.
    #[serde(default)]
    pub bound: Option<String>,
}

/// A contract that makes others, whose logs are followed too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FactoryConfig {
    /// The value of `registry` in the events of the contracts that are made.
    pub name: String,
    /// The name of the contract that makes them, as it stands in `contracts`.
    pub contract: String,
    /// Its event that tells of a new one.
    pub event: String,
    /// The event's field with the address of the new one.
    pub field: String,
    /// The ABI of those that are made, as in `contracts`.
    pub abi: Value,
}
