//! Every limit of the chain's formats, in one place, each with its unit.
//!
//! Encoders, decoders, the executor and the pool use these names. They are not settings: an operator's limits
//! are in the configuration and never exceed these. Changing a value changes which blocks are valid.

/// Bytes of a chain's id.
pub const CHAIN_ID_BYTES_MAX: usize = 64;

/// Bytes of a contract's address, with its scheme.
pub const ADDRESS_BYTES_MAX: usize = 256;

/// Bytes of the name of an exported function.
pub const ENTRY_BYTES_MAX: usize = 128;

/// Bytes of a contract's module.
pub const CODE_BYTES_MAX: usize = 2 << 20;

/// Bytes of one call's input.
pub const INPUT_BYTES_MAX: usize = 1 << 20;

/// Bytes of the nonce of a transaction in the original's form.
pub const ORIGINAL_NONCE_BYTES_MAX: usize = 64;

/// Levels of objects and lists in the arguments of a transaction in the original's form.
pub const ORIGINAL_ARGS_DEPTH_MAX: usize = 64;

/// Objects in such arguments. Each takes two bytes of CBOR and 700 of memory; arguments in JSON reach their own limit before this one.
pub const ORIGINAL_ARGS_OBJECTS_MAX: usize = 50_000;

/// Bytes of an encoded transaction: code, input and everything around them.
pub const TRANSACTION_BYTES_MAX: usize = CODE_BYTES_MAX + INPUT_BYTES_MAX + 4096;

/// Transactions of one block.
pub const BLOCK_TRANSACTIONS_MAX: usize = 100_000;

/// Bytes of all encoded transactions of one block.
pub const BLOCK_BYTES_MAX: usize = 32 << 20;

/// Gas of one block. Each transaction's limit must fit into the gas that is left, so this bounds a follower's work
/// regardless of the sequencer's own limit.
pub const BLOCK_GAS_MAX: u64 = 1_000_000_000_000;

/// Bytes of a namespace's name.
pub const NAMESPACE_BYTES_MAX: usize = 64;

/// Namespaces that a chain reserves.
pub const NAMESPACES_MAX: usize = 64;

/// Rules of one kind in a contract's scope.
pub const SCOPE_RULES_MAX: usize = 64;

/// Bytes of a call's return data.
pub const RETURN_BYTES_MAX: usize = 1 << 20;

/// Events of one transaction.
pub const EVENTS_MAX: usize = 4096;

/// Bytes of an event's type.
pub const EVENT_TYPE_BYTES_MAX: usize = 128;

/// Bytes of an event's data.
pub const EVENT_DATA_BYTES_MAX: usize = 64 << 10;

/// Operations for the bridge in one transaction.
pub const OPERATIONS_MAX: usize = 64;

/// Bytes that one operation writes to an outside data account.
pub const OPERATION_DATA_BYTES_MAX: usize = 16 << 10;

/// Bytes of the message of a failed transaction; a longer one is cut.
pub const FAILURE_MESSAGE_BYTES_MAX: usize = 1024;

/// Bytes of a key in a contract's storage.
pub const STORAGE_KEY_BYTES_MAX: usize = 512;

/// Bytes of a value in a contract's storage.
pub const STORAGE_VALUE_BYTES_MAX: usize = 1 << 20;

/// Bytes of a key of the whole state: a storage key with its contract's address.
pub const STATE_KEY_BYTES_MAX: usize = 1024;

/// Bytes of a value of the whole state: the largest is a contract's module.
pub const STATE_VALUE_BYTES_MAX: usize = CODE_BYTES_MAX + 1024;
