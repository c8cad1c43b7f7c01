//! Named actions as a part of the node.
//!
//! Every process can accept and dispatch calls. Gateways also serve the routes and run the reconciler.

use std::path::PathBuf;
use std::sync::Arc;

use axum::Router;
use bowline_causation::ActionKind;
use bowline_causation::calls::{ActionCallService, EvmFinality};
use bowline_deliveries::dispatch::CallDispatcher;
use bowline_deliveries::{
    DeliveryHandles, DestinationSenderLookup, JobOwnerProvider, ReadApprovalRequiredActionsFn,
};
use bowline_http::LongPollLimit;
use bowline_http::openapi::OpenApiFragment;
use bowline_runtime::async_trait;
use bowline_store::continuity::RestoreRule;
use bowline_store::{EncodedColumn, Migration};
use bowline_subsystem::{BuiltSubsystem, Subsystem, SubsystemDependencies, SubsystemError, SubsystemTasks};

use crate::evidence::CallEvidence;
use crate::keyed_hash::KeyedHasher;
use crate::lifecycle::CallRecord;
use crate::owners::NamedActionJobOwnerLookup;
use crate::routes::{ActionRoutes, routes};
use crate::send_log::SendLog;
use crate::service::NamedActionService;
use crate::tables::actions::{self, StoredAction};

const NAME: &str = "actions";

/// Maximum number of concurrent requests that wait for a call to end.
const WAITING_MAX: usize = 1_024;

/// Maximum number of MCP servers whose tools are listed concurrently.
const LISTINGS_MAX: usize = 32;

/// The subsystem of named actions.
#[derive(Debug)]
pub struct ActionsSubsystem {
    continuity_folder: PathBuf,
}

impl ActionsSubsystem {
    /// The owners of calls' jobs.
    pub const OWNERS: JobOwnerProvider = JobOwnerProvider {
        open: |store| Arc::new(NamedActionJobOwnerLookup(Arc::clone(store))),
        count: |inspector| Box::pin(actions::count(inspector)),
    };

    /// The actions that protect their destinations, for the doctor.
    pub const PROTECTING: ReadApprovalRequiredActionsFn =
        |inspector| Box::pin(actions::inspect_protecting(inspector));

    /// Creates the subsystem. The send log is kept in `continuity_folder`, which no restore replaces.
    pub fn new(continuity_folder: PathBuf) -> Self {
        Self { continuity_folder }
    }
}

#[async_trait]
impl Subsystem for ActionsSubsystem {
    fn name(&self) -> &'static str {
        NAME
    }

    fn migrations(&self) -> &'static [Migration] {
        crate::tables::MIGRATIONS
    }

    fn restore_rules(&self) -> &'static [RestoreRule] {
        &[
            RestoreRule::Carried(
                &["named_actions", "organization_documents"],
                crate::tables::access::CARRIED_TABLES,
            ),
            // The send log and the replaced store supply the evidence of later calls.
            RestoreRule::Rewound(&[
                "action_calls",
                "lost_calls",
                "call_senders",
                "call_digests",
                "call_reports",
                "latest_calls",
                "keyless_calls",
                "call_totals",
                "counted_calls",
            ]),
        ]
    }

    fn encoded_columns(&self) -> &'static [EncodedColumn] {
        &[
            EncodedColumn {
                table: "named_actions",
                key: "action_id",
                column: "details",
                is_valid: |text| serde_json::from_str::<StoredAction>(text).is_ok(),
            },
            EncodedColumn {
                table: "action_calls",
                key: "call_id",
                column: "details",
                is_valid: |text| serde_json::from_str::<CallRecord>(text).is_ok(),
            },
            EncodedColumn {
                table: "lost_calls",
                key: "call_id",
                column: "details",
                is_valid: |text| serde_json::from_str::<CallEvidence>(text).is_ok(),
            },
        ]
    }

    fn openapi_fragment(&self) -> Option<OpenApiFragment> {
        Some(
            OpenApiFragment::embedded(NAME, include_str!("../openapi.json"))
                .with_tag(NAME, "Named actions and their calls."),
        )
    }

    async fn build(
        &self,
        dependencies: &SubsystemDependencies<'_>,
    ) -> Result<BuiltSubsystem, SubsystemError> {
        let automation = &dependencies.automation;
        let ports = automation.ports();
        let deliveries = ports.resolve::<DeliveryHandles>(NAME)?.deliveries.clone();
        ports.require::<dyn EvmFinality>(NAME);
        let send_log = SendLog::in_folder(&self.continuity_folder);
        let hasher = KeyedHasher(deliveries.secrets_key());
        let service = Arc::new(NamedActionService::new(
            automation.clone(),
            deliveries.named_action_rules(),
            hasher,
            send_log,
        ));
        ports.provide::<dyn CallDispatcher>(Arc::clone(&service) as _);
        ports.provide::<dyn ActionCallService>(Arc::clone(&service) as _);
        automation.register_eraser(Arc::clone(&service) as _);
        automation.register(ActionKind::Named, Arc::clone(&service) as _);
        let stopping = bowline_runtime::ShutdownSignal::new();
        let state = ActionRoutes {
            service: Arc::clone(&service),
            destination_users: ports.resolve::<dyn DestinationSenderLookup>(NAME)?,
            waiting: LongPollLimit::new(WAITING_MAX),
            listings: LongPollLimit::new(LISTINGS_MAX),
            shutdown: stopping.clone(),
        };
        let sender = Arc::clone(&service);
        Ok(BuiltSubsystem {
            routes: Some(Router::from(routes()).with_state(state)),
            carry_over: Some(Arc::clone(&service) as _),
            sealed_columns: vec![actions::sealed_secrets(deliveries.secrets_key())],
            start_without_role: Box::new(move |tasks| spawn_send_log(sender, tasks)),
            start: Box::new(move |tasks| {
                spawn_send_log(Arc::clone(&service), tasks);
                let shutdown = tasks.followers.shutdown().clone();
                tasks.followers.spawn(NAME, async move {
                    tokio::select! {
                        biased;
                        () = shutdown.begun() => stopping.begin(),
                        () = service.run_reconciler() => {}
                    }
                    Ok::<_, SubsystemError>(())
                });
            }),
            ..BuiltSubsystem::default()
        })
    }
}

/// Spawns the task that maintains the send log. It outlives the workers, which run as follower tasks.
fn spawn_send_log(service: Arc<NamedActionService>, tasks: &SubsystemTasks) {
    let shutdown = tasks.request_tasks.shutdown().clone();
    tasks.request_tasks.spawn("actions send log", async move {
        Box::pin(service.maintain_send_log(shutdown)).await;
        Ok::<_, SubsystemError>(())
    });
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current("openapi.json", &super::routes().into_openapi());
    }
}
