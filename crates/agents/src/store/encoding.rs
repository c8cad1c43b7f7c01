//! Encodes records as a format number, a checksum and the value.
//!
//! Nearly all writes are messages, so they have a compact binary encoding: the envelope takes a third as many
//! bytes as JSON, and IDs and times need no parsing. Timers and dead letters use the same encoding. All other
//! records are rare and are stored as JSON, which allows new fields without a new format. A record that does
//! not match its checksum is rejected.

use std::sync::Arc;

use bowline_types::{AgentId, EventId, TenantId, Timestamp};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use super::records::{AgentDeadLetterRecord, StoreChange, TimerRecord};
use crate::model::{
    DeliveryGuarantee, FailureReason, KeyValueChange, Message, MessageId, MessageParty, MessagePriority,
    Performative,
};

/// The format of new records. A build that introduces a new format MUST still read the previous ones.
const FORMAT: u8 = 1;

/// The size of the header, which holds the format number and the checksum.
const HEADER_BYTES: usize = 9;

/// The typical size of a message without its content, in bytes.
const ENVELOPE_BYTES: usize = 256;

/// The reason that a record cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordDecodeError {
    #[error("its checksum does not match")]
    Checksum,
    #[error("its format {0} is unknown")]
    Format(u8),
    #[error("it is truncated")]
    Short,
    #[error("{0}")]
    Value(String),
}

impl RecordDecodeError {
    fn value(problem: impl ToString) -> Self {
        Self::Value(problem.to_string())
    }
}

/// Encodes the record that a change writes. It is empty if the change only removes data.
pub(super) fn encode_change(change: &StoreChange) -> serde_json::Result<Vec<u8>> {
    Ok(match change {
        StoreChange::Message(message) => {
            seal_record(ENVELOPE_BYTES + message.content.as_str().len(), |out| write_message(out, message))
        }
        StoreChange::Key { change: KeyValueChange { value: Some(value), .. }, .. } => seal_bytes(value),
        StoreChange::State { state: Some(state), .. } => seal_bytes(state),
        StoreChange::Timer(timer) => seal_record(16, |out| {
            out.extend_from_slice(&timer.due_at.micros().to_le_bytes());
            // Stored records may end here.
            out.push(u8::from(timer.slot.is_some()));
            out.extend(timer.slot.into_iter().flat_map(u16::to_le_bytes));
            if let Some((event_id, hash)) = timer.causal_root {
                out.extend_from_slice(event_id.as_bytes());
                out.extend_from_slice(hash.as_bytes());
            }
        }),
        StoreChange::ToolCall(call) => {
            seal_record(ENVELOPE_BYTES + call.cause.content.as_str().len(), |out| {
                write_text(out, &call.tool);
                write_message(out, &call.cause);
            })
        }
        StoreChange::DeadLetter(letter) | StoreChange::Undeliverable(letter) => {
            let address = letter.address.as_ref().map(serde_json::to_vec).transpose()?;
            seal_record(2 * ENVELOPE_BYTES + letter.message.content.as_str().len(), |out| {
                write_dead_letter(out, letter);
                out.extend(address.unwrap_or_default());
            })
        }
        StoreChange::Agent(agent) => seal_json(agent)?,
        StoreChange::Notice(notice) => seal_json(notice)?,
        StoreChange::Deployment(deployment) => seal_json(deployment)?,
        StoreChange::Switches(switches) => seal_json(switches)?,
        StoreChange::Code(code) => seal_bytes(code),
        StoreChange::Cluster(change) => seal_json(change)?,
        StoreChange::AgentGone(_)
        | StoreChange::MessageGone(..)
        | StoreChange::Attempts { .. }
        | StoreChange::Key { .. }
        | StoreChange::State { .. }
        | StoreChange::TimerGone { .. }
        | StoreChange::ToolCallGone { .. }
        | StoreChange::DeadLetterGone(_)
        | StoreChange::NoticeGone(_)
        | StoreChange::DeploymentGone(_) => Vec::new(),
    })
}

/// Builds a checksummed record from the value that `write` appends. `bytes` is the value's estimated size.
pub(super) fn seal_record(bytes: usize, write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut record = Vec::with_capacity(HEADER_BYTES + bytes);
    record.resize(HEADER_BYTES, 0);
    write(&mut record);
    let sum = checksum(FORMAT, &record[HEADER_BYTES..]);
    record[0] = FORMAT;
    record[1..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
    record
}

/// Verifies a record's checksum and format, and returns its value.
pub(super) fn unseal_record(record: &[u8]) -> Result<&[u8], RecordDecodeError> {
    let (head, value) = record.split_first_chunk::<HEADER_BYTES>().ok_or(RecordDecodeError::Short)?;
    let [format, sum @ ..] = *head;
    if checksum(format, value) != u64::from_le_bytes(sum) {
        return Err(RecordDecodeError::Checksum);
    }
    if format != FORMAT {
        return Err(RecordDecodeError::Format(format));
    }
    Ok(value)
}

pub(super) fn read_json<T: DeserializeOwned>(record: &[u8]) -> Result<T, RecordDecodeError> {
    serde_json::from_slice(unseal_record(record)?).map_err(RecordDecodeError::value)
}

/// Like [`read_json`], for records in other files.
pub(crate) fn read_json_record<T: DeserializeOwned>(record: &[u8]) -> Result<T, redb::Error> {
    Ok(read_json(record)?)
}

pub(super) fn read_timer(agent: AgentId, id: u64, record: &[u8]) -> Result<TimerRecord, RecordDecodeError> {
    let mut reader = RecordValueReader(unseal_record(record)?);
    let mut timer = TimerRecord {
        agent,
        id,
        due_at: reader.time()?,
        slot: Some(TimerRecord::UNKNOWN_SLOT),
        causal_root: None,
    };
    if !reader.0.is_empty() {
        timer.slot = reader.optional(RecordValueReader::array)?.map(u16::from_le_bytes);
    }
    if !reader.0.is_empty() {
        timer.causal_root =
            Some((EventId::from_bytes(reader.array()?), bowline_ves::Hash::new(reader.array()?)));
    }
    Ok(timer)
}

pub(super) fn read_message(record: &[u8]) -> Result<Message, RecordDecodeError> {
    RecordValueReader(unseal_record(record)?).message()
}

/// Decodes the message that [`write_message`] wrote at the start of these bytes.
pub(crate) fn decode_message(bytes: &[u8]) -> Option<Message> {
    RecordValueReader(bytes).message().ok()
}

pub(super) fn read_dead_letter(record: &[u8]) -> Result<AgentDeadLetterRecord, RecordDecodeError> {
    let mut reader = RecordValueReader(unseal_record(record)?);
    Ok(AgentDeadLetterRecord {
        dead_lettered_at: reader.time()?,
        attempts: reader.count()?,
        reason: reader.named_variant(&FailureReason::ALL, |reason| reason.as_str())?,
        problem: reader.text()?.to_owned(),
        message: Arc::new(reader.message()?),
        address: (!reader.0.is_empty())
            .then(|| serde_json::from_slice(reader.0))
            .transpose()
            .map_err(RecordDecodeError::value)?,
    })
}

/// Decodes the name of the tool that was called, and the message that caused the call.
pub(super) fn read_tool_call(record: &[u8]) -> Result<(String, Arc<Message>), RecordDecodeError> {
    let mut reader = RecordValueReader(unseal_record(record)?);
    Ok((reader.owned_text()?, Arc::new(reader.message()?)))
}

fn seal_bytes(value: &[u8]) -> Vec<u8> {
    seal_record(value.len(), |out| out.extend_from_slice(value))
}

pub(crate) fn seal_json(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(value).map(|json| seal_bytes(&json))
}

/// Computes a record's checksum. Each step is invertible, so changing one word always changes the
/// checksum. It costs one multiplication per eight bytes.
fn checksum(format: u8, value: &[u8]) -> u64 {
    let step = |sum: u64, word: u64| {
        let product = (sum ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        product ^ (product >> 32)
    };
    let (words, rest) = value.as_chunks::<8>();
    let mut last = [0; 8];
    last[..rest.len()].copy_from_slice(rest);
    let initial = step(u64::from(format) + 1, value.len() as u64);
    let sum = words.iter().fold(initial, |sum, word| step(sum, u64::from_le_bytes(*word)));
    step(sum, u64::from_le_bytes(last))
}

fn write_dead_letter(out: &mut Vec<u8>, letter: &AgentDeadLetterRecord) {
    out.extend_from_slice(&letter.dead_lettered_at.micros().to_le_bytes());
    write_varint(out, u64::from(letter.attempts));
    write_text(out, letter.reason.as_str());
    write_text(out, &letter.problem);
    write_message(out, &letter.message);
}

/// Appends a message without a format number or checksum.
pub(crate) fn write_message(out: &mut Vec<u8>, message: &Message) {
    out.extend_from_slice(message.id.uuid().as_bytes());
    out.extend_from_slice(message.tenant_id.as_bytes());
    write_text(out, message.conversation_id.as_str());
    write_text(out, message.performative.as_str());
    write_party(out, &message.sender);
    write_party(out, &message.receiver);
    write_text(out, message.content.as_str());
    let texts =
        [&message.reply_with, &message.in_reply_to, &message.protocol, &message.language, &message.ontology];
    for text in texts {
        out.push(u8::from(text.is_some()));
        if let Some(text) = text {
            write_text(out, text);
        }
    }
    out.push(u8::from(message.reply_by.is_some()));
    if let Some(time) = message.reply_by {
        out.extend_from_slice(&time.micros().to_le_bytes());
    }
    out.push(u8::from(message.cause.is_some()));
    if let Some(cause) = message.cause {
        out.extend_from_slice(cause.uuid().as_bytes());
    }
    out.push(delivery_code(message.delivery));
    out.push(priority_code(message.priority));
    out.extend_from_slice(&message.created_at.micros().to_le_bytes());
    write_varint(out, u64::from(message.depth));
    out.push(u8::from(message.is_audited));
}

fn write_party(out: &mut Vec<u8>, party: &MessageParty) {
    match party {
        MessageParty::Agent(id) => {
            out.push(0);
            out.extend_from_slice(id.as_bytes());
        }
        MessageParty::Client(name) => {
            out.push(1);
            write_text(out, name);
        }
        MessageParty::Tool(name) => {
            out.push(2);
            write_text(out, name);
        }
        MessageParty::Router => out.push(3),
    }
}

fn write_text(out: &mut Vec<u8>, text: &str) {
    write_varint(out, text.len() as u64);
    out.extend_from_slice(text.as_bytes());
}

/// Writes a varint: seven bits per byte, least significant first, with the top bit clear in the last byte.
fn write_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

const fn delivery_code(delivery: DeliveryGuarantee) -> u8 {
    match delivery {
        DeliveryGuarantee::AtMostOnce => 0,
        DeliveryGuarantee::AtLeastOnce => 1,
        DeliveryGuarantee::ExactlyOnce => 2,
    }
}

const fn priority_code(priority: MessagePriority) -> u8 {
    match priority {
        MessagePriority::Low => 0,
        MessagePriority::Normal => 1,
        MessagePriority::High => 2,
        MessagePriority::Critical => 3,
    }
}

/// The unread remainder of a value.
struct RecordValueReader<'r>(&'r [u8]);

impl<'r> RecordValueReader<'r> {
    /// Reads a message. The fields must be listed in the order in which they were written.
    fn message(&mut self) -> Result<Message, RecordDecodeError> {
        Ok(Message {
            id: MessageId::new(self.uuid()?),
            tenant_id: TenantId::new(self.uuid()?),
            conversation_id: self.text()?.parse().map_err(RecordDecodeError::value)?,
            performative: self.named_variant(&Performative::ALL, |performative| performative.as_str())?,
            sender: self.party()?,
            receiver: self.party()?,
            content: serde_json::from_str(self.text()?).map_err(RecordDecodeError::value)?,
            reply_with: self.optional(Self::owned_text)?,
            in_reply_to: self.optional(Self::owned_text)?,
            protocol: self.optional(Self::owned_text)?,
            language: self.optional(Self::owned_text)?,
            ontology: self.optional(Self::owned_text)?,
            reply_by: self.optional(Self::time)?,
            cause: self.optional(Self::uuid)?.map(MessageId::new),
            delivery: self.coded_variant(
                &[
                    DeliveryGuarantee::AtMostOnce,
                    DeliveryGuarantee::AtLeastOnce,
                    DeliveryGuarantee::ExactlyOnce,
                ],
                delivery_code,
            )?,
            priority: self.coded_variant(&MessagePriority::ALL, priority_code)?,
            created_at: self.time()?,
            depth: self.count()?,
            is_audited: self.byte()? != 0,
        })
    }

    fn party(&mut self) -> Result<MessageParty, RecordDecodeError> {
        match self.byte()? {
            0 => Ok(MessageParty::Agent(AgentId::new(self.uuid()?))),
            1 => Ok(MessageParty::Client(self.text()?.into())),
            2 => Ok(MessageParty::Tool(self.text()?.into())),
            3 => Ok(MessageParty::Router),
            other => Err(RecordDecodeError::Value(format!("it has an unknown participant kind {other}"))),
        }
    }

    fn optional<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, RecordDecodeError>,
    ) -> Result<Option<T>, RecordDecodeError> {
        if self.byte()? == 0 { Ok(None) } else { read(self).map(Some) }
    }

    /// Reads a name and returns the matching element of `all`.
    fn named_variant<T: Copy>(
        &mut self,
        all: &[T],
        word: impl Fn(T) -> &'static str,
    ) -> Result<T, RecordDecodeError> {
        let text = self.text()?;
        let known = all.iter().copied().find(|one| word(*one) == text);
        known.ok_or_else(|| RecordDecodeError::Value(format!("it has the unknown value `{text}`")))
    }

    /// Reads a one-byte code and returns the matching element of `all`.
    fn coded_variant<T: Copy>(&mut self, all: &[T], code: impl Fn(T) -> u8) -> Result<T, RecordDecodeError> {
        let found = self.byte()?;
        let known = all.iter().copied().find(|one| code(*one) == found);
        known.ok_or_else(|| RecordDecodeError::Value(format!("it has the unknown code {found}")))
    }

    fn time(&mut self) -> Result<Timestamp, RecordDecodeError> {
        self.array().map(i64::from_le_bytes).map(Timestamp::from_micros)
    }

    fn uuid(&mut self) -> Result<Uuid, RecordDecodeError> {
        self.array().map(Uuid::from_bytes)
    }

    fn owned_text(&mut self) -> Result<String, RecordDecodeError> {
        self.text().map(str::to_owned)
    }

    fn text(&mut self) -> Result<&'r str, RecordDecodeError> {
        let length = usize::try_from(self.varint()?).map_err(RecordDecodeError::value)?;
        let (text, rest) = self.0.split_at_checked(length).ok_or(RecordDecodeError::Short)?;
        self.0 = rest;
        str::from_utf8(text).map_err(RecordDecodeError::value)
    }

    fn count(&mut self) -> Result<u32, RecordDecodeError> {
        u32::try_from(self.varint()?).map_err(RecordDecodeError::value)
    }

    fn varint(&mut self) -> Result<u64, RecordDecodeError> {
        let mut number = 0;
        for shift in [0_u32, 7, 14, 21, 28, 35, 42, 49, 56, 63] {
            let byte = self.byte()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(RecordDecodeError::Value("it has an unterminated number".to_owned()))
    }

    fn byte(&mut self) -> Result<u8, RecordDecodeError> {
        self.array::<1>().map(|[byte]| byte)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordDecodeError> {
        let (array, rest) = self.0.split_first_chunk::<N>().ok_or(RecordDecodeError::Short)?;
        self.0 = rest;
        Ok(*array)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::{ConversationId, MessageContent};

    fn message() -> Message {
        Message {
            id: MessageId::random(),
            tenant_id: TenantId::random(),
            conversation_id: ConversationId::random(),
            performative: Performative::AcceptProposal,
            sender: MessageParty::Client("web".into()),
            receiver: MessageParty::Agent(AgentId::random()),
            content: MessageContent::of(&serde_json::json!({"ä": [1, 2.50, null]})).unwrap(),
            reply_with: Some("r-1".to_owned()),
            in_reply_to: None,
            reply_by: Some(Timestamp::from_micros(-7)),
            protocol: None,
            language: Some(String::new()),
            ontology: None,
            delivery: DeliveryGuarantee::ExactlyOnce,
            priority: MessagePriority::High,
            created_at: Timestamp::from_micros(1_766_000_000_123_456),
            cause: Some(MessageId::random()),
            depth: 300,
            is_audited: true,
        }
    }

    #[test]
    fn message_round_trips_and_corruption_is_detected() {
        let message = Arc::new(message());
        let mut record = encode_change(&StoreChange::Message(Arc::clone(&message))).unwrap();
        assert_eq!(read_message(&record).unwrap(), *message);
        assert!(3 * record.len() < 2 * serde_json::to_vec(&*message).unwrap().len());
        for at in 0..record.len() {
            record[at] ^= 0x10;
            assert!(read_message(&record).is_err(), "byte {at}");
            record[at] ^= 0x10;
        }
    }

    #[test]
    fn dead_letter_record_round_trips() {
        let letter = AgentDeadLetterRecord {
            message: Arc::new(Message { cause: None, sender: MessageParty::Router, ..message() }),
            reason: FailureReason::HandlerFailed,
            problem: "x".repeat(200),
            attempts: 3,
            dead_lettered_at: Timestamp::from_micros(5),
            address: Some(crate::store::DeadLetterAddress::Name("echo".to_owned())),
        };
        let record = encode_change(&StoreChange::DeadLetter(Box::new(letter.clone()))).unwrap();
        assert_eq!(read_dead_letter(&record).unwrap(), letter);
    }

    proptest! {
        #[test]
        fn varint_encoding_round_trips_any_number(number: u64) {
            let mut bytes = Vec::new();
            write_varint(&mut bytes, number);
            prop_assert_eq!(RecordValueReader(&bytes).varint(), Ok(number));
        }

        #[test]
        fn reader_never_panics_on_arbitrary_bytes(bytes: Vec<u8>) {
            let record = seal_bytes(&bytes);
            let _ = (read_message(&record), read_dead_letter(&record), read_timer(AgentId::from_bytes([0; 16]), 1, &record), read_message(&bytes));
        }
    }
}
