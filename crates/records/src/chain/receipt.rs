//! Transaction receipts: gas, fee, return data or failure, events, and bridge operations.
//!
//! A block header commits to each receipt's hash. The hash covers everything except a failure's message, so
//! node versions that word a failure differently still agree. A receipt does not record which block contains
//! it. That is tracked in the state.

use bowline_ves::Hash;

use super::code::ChainCode;
use super::encoding::{DecodeError, Reader, Writer, hash};
use super::limits::{
    EVENT_DATA_BYTES_MAX, EVENT_TYPE_BYTES_MAX, EVENTS_MAX, FAILURE_MESSAGE_BYTES_MAX,
    OPERATION_DATA_BYTES_MAX, OPERATIONS_MAX, RETURN_BYTES_MAX,
};
use super::names::{Address, TxId};

const VERSION: u8 = 1;

/// The record of one executed transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    /// The transaction.
    pub id: TxId,
    /// The transaction's zero-based position in the block.
    pub index: u32,
    /// The gas that the transaction used.
    pub gas_used: u64,
    /// The fee paid, in the smallest unit of the fee token.
    pub fee: u64,
    /// The return data, or the failure. A failed transaction changes only its sender's balance and nonce.
    pub outcome: Result<Vec<u8>, Failure>,
    /// The events that contracts emitted, in order. Empty if the transaction failed.
    pub events: Vec<ContractEvent>,
    /// The bridge operations, in order. Empty if the transaction failed.
    pub operations: Vec<BridgeOperation>,
}

/// Why a transaction failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {message}")]
pub struct Failure {
    /// The machine-readable error code.
    pub code: ChainCode,
    /// The human-readable message. It is truncated to 1,024 bytes when encoded.
    pub message: String,
}

/// An event that a contract emits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContractEvent {
    /// The contract that emitted the event.
    pub contract: Address,
    /// The contract's name for this kind of event.
    pub event_type: String,
    /// The event's data, which is defined by the contract.
    pub data: Vec<u8>,
}

/// An operation on the external ledger that a contract requests within its scope.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BridgeOperation {
    /// Append an entry to a data account.
    WriteData {
        /// The requesting contract.
        contract: Address,
        /// The data account.
        account: Address,
        /// The entry.
        data: Vec<u8>,
    },
    /// Move tokens.
    SendTokens {
        /// The requesting contract.
        contract: Address,
        /// The paying token account.
        from: Address,
        /// The receiving token account.
        to: Address,
        /// The amount, in the token's smallest unit.
        amount: u64,
    },
    /// Give an authority to an account.
    UpdateAuth {
        /// The requesting contract.
        contract: Address,
        /// The account.
        account: Address,
        /// The key book that is granted authority.
        authority: Address,
    },
}

impl Receipt {
    /// Encodes the receipt as it is stored in the state.
    pub fn encode(&self) -> Vec<u8> {
        let message = self.outcome.as_ref().err().map_or("", |failure| failure.bounded_message());
        self.encode_with(message)
    }

    /// Decodes the output of [`Self::encode`], rejecting non-canonical input.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes, "receipt", VERSION)?;
        let id = TxId(reader.hash()?);
        let index = reader.u32()?;
        let gas_used = reader.u64()?;
        let fee = reader.u64()?;
        let outcome = read_outcome(&mut reader)?;
        let mut events = Vec::new();
        for _ in 0..reader.count("events", EVENTS_MAX)? {
            events.push(ContractEvent::read(&mut reader)?);
        }
        let mut operations = Vec::new();
        for _ in 0..reader.count("operations", OPERATIONS_MAX)? {
            operations.push(BridgeOperation::read(&mut reader)?);
        }
        reader.finish()?;
        Ok(Self { id, index, gas_used, fee, outcome, events, operations })
    }

    /// Returns the content hash of this receipt's leaf under a header's receipts root.
    pub fn hash(&self) -> Hash {
        hash("BOWLINE_CHAIN_RECEIPT_V1", &[&self.encode_with("")])
    }

    fn encode_with(&self, message: &str) -> Vec<u8> {
        let mut out = Writer::new(VERSION);
        out.raw(self.id.0.as_bytes());
        out.u32(self.index);
        out.u64(self.gas_used);
        out.u64(self.fee);
        match &self.outcome {
            Ok(returned) => {
                out.flag(true);
                out.bytes(returned);
            }
            Err(failure) => {
                out.flag(false);
                out.i32(failure.code.number());
                out.bytes(message.as_bytes());
            }
        }
        out.count(self.events.len());
        for event in &self.events {
            event.contract.write(&mut out);
            out.bytes(event.event_type.as_bytes());
            out.bytes(&event.data);
        }
        out.count(self.operations.len());
        for operation in &self.operations {
            operation.write(&mut out);
        }
        out.finish()
    }
}

fn read_outcome(reader: &mut Reader<'_>) -> Result<Result<Vec<u8>, Failure>, DecodeError> {
    if reader.flag("outcome")? {
        return Ok(Ok(reader.bytes("returned bytes", RETURN_BYTES_MAX)?.to_vec()));
    }
    let number = reader.i32()?;
    let code = ChainCode::of_number(number)
        .ok_or_else(|| DecodeError::invalid("failure", format_args!("unknown error code {number}")))?;
    let message = reader.text("message in bytes", FAILURE_MESSAGE_BYTES_MAX)?.to_owned();
    Ok(Err(Failure { code, message }))
}

impl Failure {
    /// Creates a failure from a code and a message.
    pub fn new(code: ChainCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Returns the message truncated to its limit, at a character boundary.
    fn bounded_message(&self) -> &str {
        &self.message[..self.message.floor_char_boundary(FAILURE_MESSAGE_BYTES_MAX)]
    }
}

impl ContractEvent {
    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            contract: Address::read(reader)?,
            event_type: reader.text("event type in bytes", EVENT_TYPE_BYTES_MAX)?.to_owned(),
            data: reader.bytes("event data in bytes", EVENT_DATA_BYTES_MAX)?.to_vec(),
        })
    }
}

impl BridgeOperation {
    /// Returns the contract that requested the operation.
    pub fn contract(&self) -> &Address {
        match self {
            Self::WriteData { contract, .. }
            | Self::SendTokens { contract, .. }
            | Self::UpdateAuth { contract, .. } => contract,
        }
    }

    fn write(&self, out: &mut Writer) {
        match self {
            Self::WriteData { contract, account, data } => {
                out.u8(0);
                contract.write(out);
                account.write(out);
                out.bytes(data);
            }
            Self::SendTokens { contract, from, to, amount } => {
                out.u8(1);
                contract.write(out);
                from.write(out);
                to.write(out);
                out.u64(*amount);
            }
            Self::UpdateAuth { contract, account, authority } => {
                out.u8(2);
                contract.write(out);
                account.write(out);
                authority.write(out);
            }
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let kind = reader.u8()?;
        let contract = Address::read(reader)?;
        match kind {
            0 => Ok(Self::WriteData {
                contract,
                account: Address::read(reader)?,
                data: reader.bytes("entry in bytes", OPERATION_DATA_BYTES_MAX)?.to_vec(),
            }),
            1 => Ok(Self::SendTokens {
                contract,
                from: Address::read(reader)?,
                to: Address::read(reader)?,
                amount: reader.u64()?,
            }),
            2 => Ok(Self::UpdateAuth {
                contract,
                account: Address::read(reader)?,
                authority: Address::read(reader)?,
            }),
            other => Err(DecodeError::invalid("operation", format_args!("unknown operation type {other}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(message: String) -> Receipt {
        Receipt {
            id: TxId(Hash::new([1; 32])),
            index: 3,
            gas_used: 10,
            fee: 20,
            outcome: Err(Failure::new(ChainCode::Gas, message)),
            events: Vec::new(),
            operations: Vec::new(),
        }
    }

    #[test]
    fn failure_message_is_stored_but_not_hashed() {
        let one = failed("out of gas".to_owned());
        let other = failed("the gas is used up".to_owned());
        assert_eq!(Receipt::decode(&one.encode()), Ok(one.clone()));
        assert_ne!(one.encode(), other.encode());
        assert_eq!(one.hash(), other.hash());
    }

    #[test]
    fn long_message_is_truncated_at_char_boundary() {
        let kept = Receipt::decode(&failed("ä".repeat(600)).encode()).unwrap().outcome.unwrap_err().message;
        assert_eq!(kept, "ä".repeat(512));
        let kept = Receipt::decode(&failed(format!("x{}", "ä".repeat(600))).encode()).unwrap();
        assert_eq!(kept.outcome.unwrap_err().message.len(), 1023);
    }
}
