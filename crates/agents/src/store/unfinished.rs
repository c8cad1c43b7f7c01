//! Reads the durable messages, tool calls and dead letters in one snapshot.
//!
//! One write turns each into the next, so a run is never missed between two of the tables.

use bowline_types::AgentId;
use redb::ReadableTable as _;
use uuid::Uuid;

use super::encoding::{read_letter, read_message, read_tool_call};
use super::tables::{LETTERS, MESSAGES, TOOL_CALLS};
use super::{LetterRecord, Store, StoreFault, ToolCallRecord};
use crate::model::Message;

pub(crate) enum UnfinishedRecord {
    Message(Box<Message>),
    ToolCall(ToolCallRecord),
    Letter(LetterRecord),
}

impl Store {
    /// Collects what `select` returns for each record. Damaged records are left to the store's own checks. Reads the disk.
    pub(crate) fn unfinished<T>(
        &self,
        select: impl Fn(UnfinishedRecord) -> Option<T>,
    ) -> Result<Vec<T>, StoreFault> {
        self.0.file.read(|file| {
            let mut found = Vec::new();
            for row in file.open_table(MESSAGES)?.iter()? {
                found.extend(
                    read_message(row?.1.value())
                        .ok()
                        .map(Box::new)
                        .map(UnfinishedRecord::Message)
                        .and_then(&select),
                );
            }
            for row in file.open_table(TOOL_CALLS)?.iter()? {
                let (key, record) = row?;
                let ((agent, id), Ok((tool, cause))) = (key.value(), read_tool_call(record.value())) else {
                    continue;
                };
                let (agent, id) = (AgentId::new(Uuid::from_u128(agent)), id.to_owned());
                found.extend(select(UnfinishedRecord::ToolCall(ToolCallRecord { agent, id, tool, cause })));
            }
            for row in file.open_table(LETTERS)?.iter()? {
                found.extend(
                    read_letter(row?.1.value().2).ok().map(UnfinishedRecord::Letter).and_then(&select),
                );
            }
            Ok(found)
        })
    }
}
