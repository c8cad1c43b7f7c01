//! The genesis of a chain: block 0, the accounts that it funds, the namespaces that it reserves, and the
//! rules that all nodes share.
//!
//! The sequencer creates it once and signs its header like any other; followers fetch it from their peers.
//! The same encoding is used in the event log and between nodes. The accounts and namespaces come from the
//! settings.

use bowline_ves::{Hash, SecretKey};

use crate::config::{ChainRules, GENESIS_ACCOUNTS_MAX};
use crate::execution;
use crate::model::limits::{NAMESPACE_BYTES_MAX, NAMESPACES_MAX};
use crate::model::{
    Account, Block, ChainId, DecodeError, Header, Namespace, Reader, SignedHeader, Writer, receipts_root,
    transactions_root,
};
use crate::state::StateWrites;

const VERSION: u8 = 1;

/// The first sequencer's epoch; each promotion adds one.
pub(crate) const FIRST_EPOCH: u64 = 1;

/// Maximum size of an encoded signed header, in bytes.
const HEADER_BYTES_MAX: usize = 1_024;

/// Maximum size of an encoded genesis, in bytes.
pub(crate) const GENESIS_BYTES_MAX: usize =
    2_048 + 40 * GENESIS_ACCOUNTS_MAX + (36 + NAMESPACE_BYTES_MAX) * NAMESPACES_MAX;

/// A chain's initial state and block 0.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Genesis {
    /// The chain ID.
    pub chain: ChainId,
    /// The settings that all of its nodes must share.
    pub rules: ChainRules,
    /// The initial balances.
    pub accounts: Vec<(Account, u64)>,
    /// Reserved namespaces, with the only account that may deploy contracts there.
    pub namespaces: Vec<(Namespace, Account)>,
    /// The header of block 0. Its state root covers the accounts and namespaces.
    pub header: SignedHeader,
}

/// The header fields of block 0 that the sequencer computes.
pub(crate) struct GenesisHeaderFields {
    pub(crate) state_root: Hash,
    pub(crate) schedule: u32,
    pub(crate) time_ns: i64,
}

impl Genesis {
    /// Signs block 0. `state_root` must be the root of a state that has only these accounts and namespaces.
    pub(crate) fn sign(
        chain: ChainId,
        rules: ChainRules,
        accounts: Vec<(Account, u64)>,
        namespaces: Vec<(Namespace, Account)>,
        fields: GenesisHeaderFields,
        key: &SecretKey,
    ) -> Self {
        let GenesisHeaderFields { state_root, schedule, time_ns } = fields;
        let header = Header {
            chain: chain.clone(),
            height: 0,
            previous: Hash::ZERO,
            transactions_root: transactions_root(&[]),
            receipts_root: receipts_root(&[]),
            state_root,
            schedule,
            time_ns,
            epoch: FIRST_EPOCH,
            sequencer: Account(key.public().to_bytes()),
            transactions: 0,
            gas_used: 0,
        };
        Self { chain, rules, accounts, namespaces, header: SignedHeader::sign(header, key) }
    }

    /// The writes that turn an empty state into the state of block 0.
    ///
    /// # Errors
    /// An account or a namespace is listed twice, or the total of the balances overflows.
    pub fn writes(&self) -> Result<StateWrites, DecodeError> {
        execution::genesis(&self.accounts, &self.namespaces)
    }

    /// Block 0, which has no transactions.
    pub fn block(&self) -> Block {
        Block { header: self.header.clone(), transactions: Vec::new() }
    }

    /// Encodes the genesis for the event log and for transfer between nodes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Writer::new(VERSION);
        self.chain.write(&mut out);
        out.u32(self.rules.pages_max);
        out.flag(self.rules.unsigned);
        out.bytes(&self.header.encode());
        out.count(self.accounts.len());
        for (account, balance) in &self.accounts {
            out.raw(&account.0);
            out.u64(*balance);
        }
        out.count(self.namespaces.len());
        for (name, account) in &self.namespaces {
            name.write(&mut out);
            out.raw(&account.0);
        }
        out.finish()
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// The bytes are not a valid genesis, or the header is not that of block 0.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "genesis", VERSION)?;
        let chain = ChainId::read(&mut reader)?;
        let rules = ChainRules { pages_max: reader.u32()?, unsigned: reader.flag("unsigned")? };
        let header = SignedHeader::decode(reader.bytes("header in bytes", HEADER_BYTES_MAX)?)?;
        let mut accounts = Vec::new();
        for _ in 0..reader.count("genesis accounts", GENESIS_ACCOUNTS_MAX + 1)? {
            accounts.push((Account(reader.array()?), reader.u64()?));
        }
        let mut namespaces = Vec::new();
        for _ in 0..reader.count("reserved namespaces", NAMESPACES_MAX)? {
            namespaces.push((Namespace::read(&mut reader)?, Account(reader.array()?)));
        }
        reader.finish()?;
        if header.header.height != 0 || header.header.previous != Hash::ZERO || header.header.chain != chain {
            return Err(DecodeError::invalid("genesis", "its header is not that of the chain's block 0"));
        }
        Ok(Self { chain, rules, accounts, namespaces, header })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn genesis() -> Genesis {
        let rules = ChainRules { pages_max: 64, unsigned: false };
        let accounts = vec![(Account([1; 32]), 5), (Account([2; 32]), 7)];
        let namespaces = vec![("accumen".parse().unwrap(), Account([1; 32]))];
        let key = SecretKey::from_seed([3; 32]);
        let chain = "test".parse().unwrap();
        let fields = GenesisHeaderFields { state_root: Hash::new([4; 32]), schedule: 1, time_ns: 9 };
        Genesis::sign(chain, rules, accounts, namespaces, fields, &key)
    }

    #[test]
    fn genesis_round_trips_with_a_signed_header() {
        let genesis = genesis();
        assert_eq!(Genesis::decode(&genesis.encode()), Ok(genesis.clone()));
        assert!(genesis.header.verify());
        assert!(genesis.encode().len() <= GENESIS_BYTES_MAX);
        assert_eq!(genesis.writes().unwrap().len(), 3);
    }

    #[test]
    fn genesis_with_wrong_height_or_chain_is_rejected() {
        let mut later = genesis();
        let mut elsewhere = genesis();
        later.header.header.height = 1;
        elsewhere.chain = "other".parse().unwrap();
        for faulty in [later, elsewhere] {
            assert!(matches!(Genesis::decode(&faulty.encode()), Err(DecodeError::Invalid { .. })));
        }
    }
}
