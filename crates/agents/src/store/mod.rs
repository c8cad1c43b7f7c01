//! The records that survive a restart: agents, their keys and timers, waiting messages, dead letters, and notices for
//! the line.
//!
//! They are in one file, `agents.redb`, which one thread writes, with one `fsync` for all waiting changes. The changes
//! of one call are written together, and calls in their order. A durable message counts once under its id, even after
//! it was handled and after a restart. Callers learn of success when the disk has their changes, or at once if these
//! may be repeated after a crash. In a cluster, changes go through the replicated log instead (see `replica`).
//! This module refuses to decide who gets a message.

mod check;
mod code;
mod command;
mod copy;
mod crash_journal;
mod encoding;
mod engine;
mod handle;
mod ids;
mod indexes;
mod job;
mod letters;
mod private;
mod proposer;
mod quarantine;
mod quorum;
mod records;
mod replica;
mod tables;
#[cfg(test)]
mod tests;
mod unfinished;
mod waiting;
mod writer;

pub(crate) use self::check::faults;
pub(crate) use self::command::Fence;
pub(crate) use self::copy::archive_at_rest;
pub(crate) use self::crash_journal::DEATH_ATTEMPTS;
pub(crate) use self::encoding::{json as json_record, message_of, read_json_record, write_message};
pub(crate) use self::handle::Store;
pub(crate) use self::records::{
    AgentRecord, BreakerSwitch, Change, ClusterChange, Found, LetterAddress, LetterQuery, LetterRecord,
    Limits, NoticeRecord, StoreFault, StoreFigures, StoreSettings, Switches, TimerRecord, ToolCallRecord,
    VersionRecord,
};
pub(crate) use self::replica::{
    PlacedAgent, Placement, PlacementCause, Replica, ReplicaSettings, Unit, Update,
};
pub(crate) use self::unfinished::UnfinishedRecord;
