//! The tables of actions, calls and settings.
//!
//! Nothing is cached, so a change takes effect at once in every process. Both engines accept every statement.

pub(crate) mod access;
pub(crate) mod actions;
pub(crate) mod calls;
pub(crate) mod documents;
pub(crate) mod groups;
pub(crate) mod lost_calls;
pub(crate) mod repetitions;
pub(crate) mod totals;

use bowline_store::{Migration, migrations};

pub(crate) const MIGRATIONS: &[Migration] = migrations![89 "0089_named_actions_min_75", 93 "0093_lost_calls_min_75", 95 "0095_call_totals_min_75", 97 "0097_call_reports_min_96"];
