//! The response bodies of the agent routes, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

pub use crate::deployments::DeploymentCheck;
pub use crate::model::deployment::{CandidateTotals, Deployment, DeploymentState};
pub use crate::model::records::LogLevel;
pub use crate::profile::{AgentCallProfile, CallStats};
pub use crate::router::task::{ContractNetTask, TaskProposal, TaskState};
pub use crate::routes::conversations::{
    AgentConversationResponse, ConversationDetailsResponse as ConversationDetails,
};
pub use crate::routes::dead_letters::{AffectedCountResponse, AgentDeadLetterPage, AgentDeadLetterResponse};
pub use crate::routes::logs::AgentLogLineResponse;
pub use crate::routes::messages::MessageSentResponse;
pub use crate::routes::node::{
    AgentNodeResponse, AgentStoreDiskStatus, LatencyDistribution, NodeAgentCounts, NodeBreakerStatus,
    NodeList, NodeMailboxUsage, NodeMemoryUsage, NodeMessageLatencies as NodeLatencies,
};
pub use crate::routes::operators::{AgentDrainResponse, MemoryCollectionResponse};
pub use crate::routes::socket::SocketEvent;
pub use crate::routes::traces::FailureCascadeResponse;
pub use crate::routes::unhealthy_agents::{AgentHealthProblem, UnhealthyAgent};
pub use crate::routes::views::{
    AgentCallLatencies as AgentLatencies, AgentDetailsResponse as AgentDetails, AgentMailboxUsage,
    AgentMessageResponse, AgentVersionResponse, CandidateVersionResponse, HostedAgentResponse,
    MessageHopResponse,
};
pub use crate::traces::analysis::MessageMatchCounts;
