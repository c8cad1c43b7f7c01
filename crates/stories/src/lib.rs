//! Stories: an event with its causes and effects across subsystems, and the bundle that proves them offline.
//!
//! Stories are read from the event log on demand, so this crate stores nothing. It also implements
//! `append_event`, the only native action that needs no other subsystem.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod append_event;
mod audit;
mod carry;
mod control;
mod dead_letters;
mod definitions;
mod list;
mod prove;
mod restores;
mod routes;
mod status;
mod story;
mod subsystem;

pub use control::{CancelledStory, RetriedStory};
pub use list::{StoryCall, StoryList, StorySummary};
pub use routes::{StoryDelivery, StoryStep, StoryView};
pub use status::{StoryProblem, StoryStatus};
pub use subsystem::StoriesSubsystem;
