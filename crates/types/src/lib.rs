//! Bowline's shared types: IDs, timestamps, limits and the fixed set of error codes.
//!
//! Every other crate uses these types. This crate has no I/O, no async code and no subsystem configuration.
//! Types that are specific to a subsystem belong in that subsystem.

mod chain;
mod code;
mod engine;
mod evm;
mod field_filter;
mod field_path;
mod ids;
mod json;
mod limits;
mod mismatch;
mod secret;
mod share;
mod source;
mod text;
mod timestamp;

pub use chain::{
    block_seconds, chain_agent, chain_source, chain_stream, public_tenant, source_agent, source_chain,
    source_stream,
};
pub use code::Code;
pub use engine::EngineKind;
pub use evm::{EvmAddress, EvmHash, ParseEvmError};
pub use field_filter::{FieldFilter, ParseFilterError};
pub use field_path::FieldPath;
pub use ids::{
    AgentId, BatchId, CommandId, EventId, LetterId, ParseIdError, SchemaId, StoreId, StreamId, TenantId,
};
pub use json::{
    JSON_TREE_BYTES_MAX, JsonUnfit, LiteralValue, check_json, json_tree_bytes, json_value, parse_foreign,
};
pub use limits::Limits;
pub use mismatch::describe_mismatch;
pub use secret::Secret;
pub use share::share_max;
pub use source::{ParseSourceError, SourceName};
pub use text::abbreviate;
pub use timestamp::{ParseTimestampError, Timestamp};
