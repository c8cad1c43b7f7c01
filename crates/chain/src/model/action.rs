//! A transaction's action: one closed list, and its encoding.
//!
//! Each action is a kind byte and its fields. This file refuses to judge whether an action is allowed or makes sense: execution
//! does, against the state.

use std::sync::Arc;

use serde_json::Value;

use super::binding::Binding;
use super::encoding::{DecodeError, Reader, Writer};
use super::limits::{CODE_BYTES_MAX, ENTRY_BYTES_MAX, INPUT_BYTES_MAX, ORIGINAL_NONCE_BYTES_MAX};
use super::names::{Account, Address};
use super::original;

/// The action that a transaction requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Call a contract.
    Call {
        /// The contract.
        contract: Address,
        /// The exported function.
        entry: String,
        /// Bytes that the contract reads.
        input: Vec<u8>,
        /// Tokens sent to the contract, in the smallest unit of the fee token.
        value: u64,
    },
    /// Create a contract.
    Deploy {
        /// Its address, which must be free.
        contract: Address,
        /// Its WASM module.
        code: Arc<[u8]>,
        /// A function with its input that is called once in the same step.
        init: Option<(String, Vec<u8>)>,
    },
    /// Give a contract a new version.
    Upgrade {
        /// The contract.
        contract: Address,
        /// The new version's WASM module.
        code: Arc<[u8]>,
        /// A function of the new version with its input that moves the storage over; with it the version becomes active at once.
        migrate: Option<(String, Vec<u8>)>,
    },
    /// Choose the version that answers calls.
    Activate {
        /// The contract.
        contract: Address,
        /// Counted from 1.
        version: u32,
    },
    /// Bind a contract to an identity of the outside ledger.
    Bind {
        /// The contract.
        contract: Address,
        /// Its authority there.
        binding: Binding,
    },
    /// Stop a contract's calls, or let them go on.
    Pause {
        /// The contract.
        contract: Address,
        /// Whether calls are refused from now on.
        paused: bool,
    },
    /// Move the fee token.
    Transfer {
        /// The receiver.
        to: Account,
        /// In the token's smallest unit.
        amount: u64,
    },
    /// The original's unsigned form, only where `chain.unsigned` is set. Its id follows the original's rule.
    Original {
        /// The contract.
        contract: Address,
        /// The exported function.
        entry: String,
        /// An object, or null.
        args: Value,
        /// Bytes that make the id unique.
        nonce: Vec<u8>,
        /// When it was made, in nanoseconds since 1970.
        timestamp_ns: i64,
    },
}

impl Action {
    /// The contract that it is about; none for a transfer.
    pub fn contract(&self) -> Option<&Address> {
        match self {
            Self::Call { contract, .. }
            | Self::Deploy { contract, .. }
            | Self::Upgrade { contract, .. }
            | Self::Activate { contract, .. }
            | Self::Bind { contract, .. }
            | Self::Pause { contract, .. }
            | Self::Original { contract, .. } => Some(contract),
            Self::Transfer { .. } => None,
        }
    }

    pub(crate) fn write(&self, out: &mut Writer) {
        match self {
            Self::Call { contract, entry, input, value } => {
                out.u8(0);
                contract.write(out);
                out.bytes(entry.as_bytes());
                out.bytes(input);
                out.u64(*value);
            }
            Self::Deploy { contract, code, init } => {
                out.u8(1);
                contract.write(out);
                out.bytes(code);
                write_call(out, init.as_ref());
            }
            Self::Upgrade { contract, code, migrate } => {
                out.u8(2);
                contract.write(out);
                out.bytes(code);
                write_call(out, migrate.as_ref());
            }
            Self::Activate { contract, version } => {
                out.u8(3);
                contract.write(out);
                out.u32(*version);
            }
            Self::Bind { contract, binding } => {
                out.u8(4);
                contract.write(out);
                binding.write(out);
            }
            Self::Pause { contract, paused } => {
                out.u8(5);
                contract.write(out);
                out.flag(*paused);
            }
            Self::Transfer { to, amount } => {
                out.u8(6);
                out.raw(&to.0);
                out.u64(*amount);
            }
            Self::Original { contract, entry, args, nonce, timestamp_ns } => {
                out.u8(7);
                contract.write(out);
                out.bytes(entry.as_bytes());
                out.bytes(&original::encode_args(args));
                out.bytes(nonce);
                out.i64(*timestamp_ns);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        match reader.u8()? {
            0 => Ok(Self::Call {
                contract: Address::read(reader)?,
                entry: read_entry(reader)?,
                input: read_input(reader)?,
                value: reader.u64()?,
            }),
            1 => Ok(Self::Deploy {
                contract: Address::read(reader)?,
                code: reader.bytes("code in bytes", CODE_BYTES_MAX)?.into(),
                init: read_call(reader)?,
            }),
            2 => Ok(Self::Upgrade {
                contract: Address::read(reader)?,
                code: reader.bytes("code in bytes", CODE_BYTES_MAX)?.into(),
                migrate: read_call(reader)?,
            }),
            3 => Ok(Self::Activate { contract: Address::read(reader)?, version: reader.u32()? }),
            4 => Ok(Self::Bind { contract: Address::read(reader)?, binding: Binding::read(reader)? }),
            5 => Ok(Self::Pause { contract: Address::read(reader)?, paused: reader.flag("pause")? }),
            6 => Ok(Self::Transfer { to: Account(reader.array()?), amount: reader.u64()? }),
            7 => Ok(Self::Original {
                contract: Address::read(reader)?,
                entry: read_entry(reader)?,
                args: original::decode_args(reader.bytes("arguments in bytes", INPUT_BYTES_MAX)?)?,
                nonce: reader.bytes("nonce in bytes", ORIGINAL_NONCE_BYTES_MAX)?.to_vec(),
                timestamp_ns: reader.i64()?,
            }),
            other => Err(DecodeError::invalid("action", format_args!("unknown action type {other}"))),
        }
    }
}

fn write_call(out: &mut Writer, call: Option<&(String, Vec<u8>)>) {
    out.flag(call.is_some());
    if let Some((entry, input)) = call {
        out.bytes(entry.as_bytes());
        out.bytes(input);
    }
}

fn read_call(reader: &mut Reader<'_>) -> Result<Option<(String, Vec<u8>)>, DecodeError> {
    if !reader.flag("call of a function")? {
        return Ok(None);
    }
    Ok(Some((read_entry(reader)?, read_input(reader)?)))
}

fn read_entry(reader: &mut Reader<'_>) -> Result<String, DecodeError> {
    let entry = reader.text("entry in bytes", ENTRY_BYTES_MAX)?;
    if entry.is_empty() {
        return Err(DecodeError::invalid("entry", "a function has a name"));
    }
    Ok(entry.to_owned())
}

fn read_input(reader: &mut Reader<'_>) -> Result<Vec<u8>, DecodeError> {
    Ok(reader.bytes("input in bytes", INPUT_BYTES_MAX)?.to_vec())
}
