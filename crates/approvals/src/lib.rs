//! Approvals: workflows in which each action is a signed event on the organization's stream.
//!
//! The node builds [`ApprovalsSubsystem`]. [`ApprovalService`] is the service: it validates each action with [`Instance`], a
//! pure state machine, and writes it as an event signed with the person's key. [`ApprovalsProjection`] projects events
//! into tables for lists and deadlines, and [`proof`] exports an approval as one file and verifies it
//! offline. The only state that this crate keeps outside the event log is people, their sessions and the
//! content of documents.
#![cfg_attr(not(test), allow(unused_imports, reason = "used by OpenAPI annotations"))]

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod api_error;
mod archive;
mod attempts;
mod caller;
pub mod card;
mod casper;
mod checks;
mod config;
mod customer;
mod entity;
mod erasure;
mod explain;
mod listener;
mod messages;
mod metrics;
pub mod migration;
mod openid;
mod outcome_event;
mod passkeys;
mod passwords;
mod people;
mod personnel;
mod projection;
pub mod proof;
mod recording;
pub mod responses;
mod roster;
mod secrets;
mod service;
mod spreadsheet;
mod subsystem;
pub mod tables;
mod trail;
mod yaml;

pub use api_error::ApprovalApiError;
pub use archive::{DocumentArchive, DocumentArchiveOpener, DocumentsConfig};
use bowline_workflow::{
    condition, definition, fields, instance, objection, objects, passkey, record, registration, wallet,
};
pub use caller::Caller;
pub use casper::CasperConfig;
pub use condition::{Comparison, Condition};
pub use config::{Config, OrganizationName};
pub use definition::{Approvers, Definition, EXAMPLE, InferredOutcome, Outcome, Problem, State, Transition};
pub use entity::{NODE_AGENT, STORE_ID, Workflow, approvals_stream};
pub use fields::{Field, FieldType};
pub use instance::{Document, EventPosition, Instance, Named, Seat, SummaryLine, Vote};
pub use messages::{NewNotificationSender, NotificationPreferences, NotificationTopic};
pub use objection::Objection;
pub use openid::OpenIdConfig;
pub use passkey::{Assertion, Credential};
pub use people::{AffiliationChange, NewPerson, PersonChange, normalized};
pub use personnel::{PersonActivity, PersonEventPayload};
pub use projection::{ApprovalsProjection, FOLLOWER};
pub use record::{Absent, Action, Actor, Affiliation, Method, Publication, Record, ReviewedState, Roles};
pub use registration::{Registration, Sent, Settled};
pub use service::{
    ApprovalService, DecisionChallenge, ImportOptions, IssuedSession, NewApprovalInstance, NewPasskey,
    RebuildProgress, SignedChallenge, WalletChallengeResponse, WalletSignInChallenge,
};
pub use subsystem::{ApprovalsNodeSettings, ApprovalsSubsystem};
pub use tables::retention::shrink_archived;
pub use trail::{AuditTrailEntry, csv};
pub use wallet::WalletSignature;
pub use yaml::parse_yaml;
