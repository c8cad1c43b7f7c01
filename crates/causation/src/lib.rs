//! Native actions, and the signed links between events and their causes.
//!
//! Subsystems register what they can do with [`AutomationRegistry`]; triggers and agents request it there, through the [`gate`]. Every event that results
//! names its cause in its signed payload ([`Link`]), and the [`CausationJournal`] follows those links in both directions.
//! This crate knows the wire format of the links, and imports no subsystem.

mod action;
mod automation;
pub mod calls;
mod erased_approvals;
mod eraser;
mod evm_log;
pub mod gate;
mod imports;
mod joins;
mod journal;
mod key_history;
mod lineage;
mod ports;
pub mod restores;
mod retraction;
mod salt;
mod steps;
mod stop_marks;
pub mod work;

pub use action::{ActionError, ActionHandler, ActionKind, ActionRequest, parse_arguments};
pub use automation::{
    AgentSubscription, AgentSubscriptionService, AutomationRegistry, ContractChainFinality, DeliveryIndex,
    DeliveryStatus, InboundSigners, RegistryGuard,
};
pub use bowline_event_log::AppendedEvent;
pub use bowline_records::{CausedBy, EventRef, Initiator, Link, call, is_bookkeeping, names};
pub use eraser::ErasedPayloadCopyRemover;
pub use evm_log::EvmLog;
pub use gate::STORY_IS_CANCELLED;
pub use imports::{chain_history_record, is_imported_history};
pub use journal::{CausationJournal, NewJournalEvent};
pub use key_history::ApiKeyHistory;
pub use lineage::{Provenance, TIMER_INITIATOR};
pub use ports::{PortError, PortRegistry, RequiredPort};
pub use retraction::EVENT_RETRACTED;
pub use salt::payload_salt;
