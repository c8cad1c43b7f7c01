//! The messages of a node's binary port: a request with its id, an answer, and the frames around them.
//!
//! Types and their bytes are those of `casper-binary-port`. A frame is a length of four bytes, little-endian, and its payload.

use std::sync::Arc;

use casper_binary_port::{
    BinaryResponse, BinaryResponseAndRequest, Command, CommandHeader, ErrorCode, PayloadEntity,
};
use casper_types::bytesrepr::{self, FromBytes, ToBytes};
use tokio_util::codec::LengthDelimitedCodec;

use super::PortError;

/// The place of the id in a request: behind the header's version and the command's tag.
const ID_BYTES: std::ops::Range<usize> = 3..5;
/// The place of the id in the request that an answer repeats, which begins with the length of its frame.
const REPEATED_ID_BYTES: std::ops::Range<usize> = 7..9;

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
    pub(crate) fn is<A: PayloadEntity>(&self) -> bool {
        self.0.returned_data_type_tag() == Some(A::RESPONSE_TYPE as u8)
    }

    /// Its value; none if the node has none.
    pub(crate) fn value<A: PayloadEntity + FromBytes>(&self) -> Result<Option<A>, PortError> {
        match self.0.returned_data_type_tag() {
            None => Ok(None),
            Some(_) if self.is::<A>() => {
                let value = bytesrepr::deserialize_from_slice(self.0.payload());
                Ok(Some(value.map_err(|error| PortError::Unreadable(error.to_string()))?))
            }
            Some(tag) => {
                Err(PortError::Unreadable(format!("it has the type {tag}, not {}", A::RESPONSE_TYPE)))
            }
        }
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
