//! The response bodies of the cluster routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use bowline_cluster::{ClusterEventLevel, NodeClusterStatus, PeerHealth};

pub use crate::model::{
    AdminOperation, AdminOperationOutcome as OperationResult, AgentMoveResponse, ClusterEventResponse,
    ClusterStatusReport, EventLogStatus, MemberPingResult, MemberStatus, NetworkPartition, NodeDiagnostics,
    RejectedConnection, ReplicaCheckResponse, UnresponsiveNode,
};
pub use crate::rollout::plan::{
    RolloutPlan, RolloutPlanKind, RolloutPlanPhase, RolloutStep, RolloutStepState,
};
pub use crate::routes::maintenance::SigningRequests;
pub use crate::routes::observation::{DiagnosticsList, EventList, PingList};
