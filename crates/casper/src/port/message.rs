//! The messages of a node's binary port: a request with its id, an answer, and the frames around them.
//!
//! Types and their bytes are those of `casper-binary-port`. A frame is a length of four bytes, little-endian, and its payload.

use std::sync::Arc;

use casper_binary_port::{
    BinaryResponse, BinaryResponseAndRequest, Command, CommandHeader, CommandTag, ErrorCode,
};
use casper_types::GlobalStateIdentifier;
use casper_types::bytesrepr::{self, FromBytes, ToBytes};
use casper_types_7::Key;
use tokio_util::codec::LengthDelimitedCodec;

use super::PortError;
use super::payloads::Payload;

/// The place of the id in a request: behind the header's version and the command's tag.
const ID_BYTES: std::ops::Range<usize> = 3..5;
/// The place of the id in the request that an answer repeats, which begins with the length of its frame.
const REPEATED_ID_BYTES: std::ops::Range<usize> = 7..9;
/// The tags of `GetRequest::State` and `GlobalStateEntityQualifier::Item`.
const STATE_TAG: u8 = 2;
const ITEM_TAG: u8 = 0;
/// The largest undecodable payload that is passed on. A full batch of them, in hex, stays within the batch size limit.
const UNDECODED_BYTES_MAX: usize = 64 << 10;

/// The frames of the port; a longer one than `bytes_max` ends the connection.
pub(super) fn frames(bytes_max: usize) -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder()
        .little_endian()
        .length_field_type::<u32>()
        .max_frame_length(bytes_max)
        .new_codec()
}

/// A request with the id 0; equal requests have equal bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Request(Arc<[u8]>);

impl Request {
    pub(super) fn new(command: &Command) -> Result<Self, bytesrepr::Error> {
        let mut bytes = CommandHeader::new(command.tag(), 0).to_bytes()?;
        command.write_bytes(&mut bytes)?;
        Ok(Self(bytes.into()))
    }

    /// A query for a global state item. `Command` cannot express the keys that protocol 2.2 added.
    pub(super) fn item(
        at: Option<GlobalStateIdentifier>,
        key: Key,
        path: Vec<String>,
    ) -> Result<Self, PortError> {
        let mut bytes = (CommandHeader::new(CommandTag::Get, 0), STATE_TAG, at, ITEM_TAG).to_bytes()?;
        let item = casper_types_7::bytesrepr::serialize((key, path));
        bytes.extend(item.map_err(|error| PortError::Request(error.to_string()))?);
        Ok(Self(bytes.into()))
    }

    /// The request's payload with that id.
    pub(super) fn with_id(&self, id: u16) -> bytes::Bytes {
        let mut bytes = self.0.to_vec();
        bytes[ID_BYTES].copy_from_slice(&id.to_le_bytes());
        bytes.into()
    }
}

/// A node's answer to one request.
#[derive(Debug, Clone)]
pub(crate) struct Answer(Arc<BinaryResponse>);

impl Answer {
    /// The answer in a frame, and the id of its request.
    pub(super) fn parse(frame: &[u8]) -> Result<(u16, Self), bytesrepr::Error> {
        let (answer, rest) = BinaryResponseAndRequest::from_bytes(frame)?;
        if !rest.is_empty() {
            return Err(bytesrepr::Error::LeftOverBytes);
        }
        let id = answer.request().get(REPEATED_ID_BYTES).and_then(|id| id.try_into().ok());
        let id = id.map(u16::from_le_bytes).ok_or(bytesrepr::Error::EarlyEndOfStream)?;
        Ok((id, Self(Arc::new(answer.into()))))
    }

    /// The node's error, if it refused.
    pub(super) fn refusal(&self) -> Option<u16> {
        Some(self.0.error_code()).filter(|code| *code != ErrorCode::NoError as u16)
    }

    /// Whether it has a value. A node answers without one, and without an error, if it lacks a block or transaction.
    pub(super) fn has_value(&self) -> bool {
        self.0.returned_data_type_tag().is_some()
    }

    /// Whether its value is of that type.
    pub(crate) fn is<A: Payload>(&self) -> bool {
        self.0.returned_data_type_tag() == Some(A::TYPE as u8)
    }

    /// Its value; none if the node has none.
    pub(crate) fn value<A: Payload>(&self) -> Result<Option<A>, PortError> {
        let Some(tag) = self.0.returned_data_type_tag() else { return Ok(None) };
        if !self.is::<A>() {
            return Err(self.undecodable(format!("it has the type {tag}, not {}", A::TYPE)));
        }
        A::decode(self.payload()).map(Some).map_err(|cause| self.undecodable(cause))
    }

    /// The error for a payload that this version cannot decode.
    pub(crate) fn undecodable(&self, cause: String) -> PortError {
        let payload = (self.payload().len() <= UNDECODED_BYTES_MAX).then(|| hex::encode(self.payload()));
        PortError::Undecodable { cause, response_type: self.0.returned_data_type_tag(), payload }
    }

    /// The bytes of its value.
    pub(crate) fn payload(&self) -> &[u8] {
        self.0.payload()
    }
}

/// The node's own description of its error.
pub(super) fn describe(code: u16) -> String {
    ErrorCode::try_from(code).map_or_else(|_| "unknown to this version".to_owned(), |code| code.to_string())
}
