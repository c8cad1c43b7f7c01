//! The response bodies of the gateway's routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use bowline_http::schemas::Commitment as CommitmentResponse;
pub use bowline_http::{QuotaDemand, WriteCheck};
use bowline_types::{SchemaId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

pub use crate::response_schemas::{EventLifecycleStep, StreamHead};
pub use crate::routes::audit_log::{AuditLogPage, RecordedAction};
pub use crate::routes::corrections::CommitmentCheck;
pub use crate::routes::dead_letters::{
    DeadLetterBulkRetryResponse, DeadLetterPage, DeadLetterResponse, DeadLetterRetryResponse,
};
pub use crate::routes::explain::EventExplanation;
pub use crate::routes::health::ProcessStatus;
pub use crate::routes::node_keys::{NodeKeyRotation, NodeKeyState, NodeKeys};
pub use crate::routes::rewinds::{LogEpoch, LostEvents, RewindStatus};
pub use crate::routes::schemas::{PayloadValidationResponse, SchemaList, ValidateError};
pub use crate::routes::upgrade::{UpgradeNode, UpgradeStatus};

/// One version of an event type's schema.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = SchemaAnswer)]
pub struct SchemaResponse {
    /// The schema ID.
    #[schema(value_type = String, format = "uuid")]
    pub id: SchemaId,
    /// The tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The event type that it validates.
    pub event_type: String,
    /// Its version, from 1.
    pub version: u32,
    /// The schema as submitted.
    #[schema(value_type = serde_json::Value)]
    pub schema_json: Box<RawValue>,
    /// `active`, `deprecated` or `archived`.
    pub status: String,
    /// `backward`, `forward`, `full` or `none`.
    pub compatibility: String,
    /// Its description.
    pub description: Option<String>,
    /// When it was registered.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// When it last changed.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
    /// Who registered it.
    pub created_by: Option<String>,
}
