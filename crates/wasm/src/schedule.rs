//! The gas prices of a guest's operations.
//!
//! One unit is about the time of one instruction, a nanosecond. A byte that all nodes keep costs
//! [`Schedule::storage_byte`], and one that is kept several times costs it as often. A schedule never changes after a
//! release, since old blocks are executed again with the prices of their time. New prices are a new version.

use crate::rules::Rules;

/// One schedule of prices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The number that a block names.
    pub version: u32,
    /// An instruction; a division costs eight of them.
    pub instruction: u64,
    /// A call of a function in the module.
    pub call: u64,
    /// A local variable of a function, at each call.
    pub local: u64,
    /// 64 KiB of memory: those of a new instance, and those by which it grows.
    pub memory_page: u64,
    /// 64 bytes begun that an instruction fills or copies, or one element of a table.
    pub bulk_byte: u64,
    /// The overhead of calling a host function, on top of the function's own price.
    pub host_call: u64,
    /// A byte that a host's function reads from the guest's memory or writes to it.
    pub host_byte: u64,
    /// A byte of a transaction. Every node keeps it on its line, a third longer in base64 and without an index, and
    /// sends it on.
    pub transaction_byte: u64,
    /// A key that is read from storage.
    pub storage_read: u64,
    /// A key that is written to storage or deleted.
    pub storage_write: u64,
    /// A byte of a key or a value in storage, or of a receipt without its events.
    pub storage_byte: u64,
    /// An event. Without data it takes a kilobyte on the line of every node: its envelope with signature and hashes,
    /// the block and the transaction in its payload, three indexes, a leaf. That equals 1,000 bytes of storage, and
    /// signing and writing it takes as long as 20,000 instructions.
    pub event: u64,
    /// A byte of an event. The line has it twice, since data is in hex there, and a third time if it is JSON; the
    /// receipt has it, too.
    pub event_byte: u64,
    /// A byte of a log line.
    pub log_byte: u64,
    /// A byte that the host hashes.
    pub hash_byte: u64,
    /// A signature that the host checks.
    pub verify_signature: u64,
    /// A call of another contract: its instance.
    pub contract_call: u64,
    /// A byte of a module that is called: it may have to come from the disk each time.
    pub load_byte: u64,
    /// A byte of a deployed module in the state, in addition to the transaction's byte. With both prices, the largest
    /// module fits into the gas of one transaction. Its compilation takes longer than this gas, but is bounded by the
    /// bytes of a block.
    pub deploy_byte: u64,
    /// A transaction: its signature, its place in a block, its receipt.
    pub transaction: u64,
}

impl Schedule {
    /// The first schedule.
    pub const V1: Self = Self {
        version: 1,
        instruction: 1,
        call: 5,
        local: 1,
        memory_page: 2_000,
        bulk_byte: 4,
        host_call: 50,
        host_byte: 1,
        transaction_byte: 11,
        storage_read: 1_000,
        storage_write: 5_000,
        storage_byte: 10,
        event: 30_000,
        event_byte: 40,
        log_byte: 1,
        hash_byte: 3,
        verify_signature: 50_000,
        contract_call: 20_000,
        load_byte: 1,
        deploy_byte: 10,
        transaction: 20_000,
    };

    /// The second rules version. It keeps the prices of the first.
    pub const V2: Self = Self { version: 2, ..Self::V1 };

    /// The newest version that this build knows.
    pub const LATEST: &'static Self = Rules::ALL[Rules::ALL.len() - 1].schedule;

    /// The schedule with this version, if there is one.
    pub fn of_version(version: u32) -> Option<&'static Self> {
        Rules::of_version(version).map(|rules| rules.schedule)
    }

    /// The rules of this version. A host's custom schedule with an unlisted version has the first rules.
    pub const fn rules(&self) -> &'static Rules {
        let index = self.version.wrapping_sub(1) as usize;
        &Rules::ALL[if index < Rules::ALL.len() { index } else { 0 }]
    }
}
