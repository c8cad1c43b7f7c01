//! The response bodies of the approvals API, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::caller::AllowedTransition;
pub use crate::instance::Intent;
pub use crate::listener::approval::{Approval, CurrentWorkflowState, PendingVote};
pub use crate::listener::auth::{CurrentCallerResponse, SignInSessionResponse};
pub use crate::listener::passkeys::{EnrolledPasskey, PasskeyList};
pub use crate::listener::users::{
    BasicPersonProfile, FullPersonProfile, InvitationResponse, PersonProfileResponse,
};
pub use crate::listener::workflows::{WorkflowResponse, WorkflowValidationResponse};
pub use crate::registration::ShownRegistration;
pub use crate::service::PeopleImportReport;
