//! Tells the other members that this one cannot use its database, and moves its agents to those that can.
//!
//! The report is a registry entry, because the format of gossip is fixed. If every member has lost the database, nothing moves.

use std::time::{Duration, Instant};

use bowline_cluster::{ClusterEventLevel, PeerHealth};
use bowline_store::StoreError;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::member::CoordinatorMember;

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIME_MAX: Duration = Duration::from_secs(5);
/// A shorter interruption is not reported.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// How long another member must have been ready, while this one is not, before agents are moved. Members
/// notice the start and the end of a shared outage at different times, and that must not move any agents.
const EVACUATION_DELAY: Duration = Duration::from_secs(10);

/// The current database outage.
struct DatabaseOutage {
    began: Instant,
    peer_ready_since: Option<Instant>,
}

/// What a member has recorded about its database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MemberDatabaseHealth {
    pub(crate) problem: Option<String>,
    /// Whether the member has cordoned itself, and so must lift the cordon.
    pub(crate) has_cordoned: bool,
}

fn registry_key(node: &str) -> String {
    format!("database-report/{node}")
}

impl CoordinatorMember {
    /// A member that has recorded nothing counts as ready.
    pub(crate) fn database_report(&self, node: &str) -> Result<MemberDatabaseHealth> {
        Ok(self.read_registry(&registry_key(node))?.0.unwrap_or_default())
    }

    /// Probes the database periodically, until the future is dropped.
    pub(crate) async fn watch_database(&self) {
        let mut outage = None;
        let mut previous = Ok(());
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let problem = match tokio::time::timeout(PROBE_TIME_MAX, self.line.store.ping()).await {
                Ok(Ok(())) => None,
                Ok(Err(StoreError::BreakerOpen)) => Some("it cannot reach the database"),
                Ok(Err(StoreError::ReadOnly(_))) => Some("its database is read-only"),
                Ok(Err(StoreError::SchemaChanged)) => Some("it cannot use the database's schema"),
                Ok(Err(StoreError::Rewound)) => Some("its database has lost acknowledged data"),
                // A busy pool fails like this too. The store's own probe decides whether it is an outage.
                Ok(Err(_)) | Err(_) => continue,
            };
            let result = match problem {
                Some(problem) => {
                    let outage = outage.get_or_insert_with(|| DatabaseOutage {
                        began: Instant::now(),
                        peer_ready_since: None,
                    });
                    Box::pin(self.report_outage(problem, outage)).await
                }
                None => {
                    outage = None;
                    Box::pin(self.report_recovery()).await
                }
            };
            if let Err(error) = &result
                && result != previous
            {
                tracing::warn!(component = "cluster", %error, "Cannot act on the database's state; retrying");
            }
            previous = result;
        }
    }

    async fn report_outage(&self, problem: &str, outage: &mut DatabaseOutage) -> Result<()> {
        if self.has_majority() && self.has_ready_peer()? {
            outage.peer_ready_since.get_or_insert_with(Instant::now);
        } else {
            outage.peer_ready_since = None;
        }
        if !self.has_majority() || outage.began.elapsed() < REPORT_DELAY {
            return Ok(());
        }
        let name = self.cluster.name();
        let mut report = self.database_report(name)?;
        report.problem = Some(problem.to_owned());
        let must_evacuate = outage.peer_ready_since.is_some_and(|since| since.elapsed() >= EVACUATION_DELAY);
        let must_cordon = must_evacuate && !self.find_member(name)?.is_cordoned;
        // Record the cordon first, so that a restart cannot leave a cordon that nobody lifts.
        report.has_cordoned |= must_cordon;
        self.record_report(&report).await?;
        if must_cordon {
            self.cluster.cordon(name, true).await?;
            self.cluster
                .publish(ClusterEventLevel::Warn, format!("Node {name} gives up its agents: {problem}"));
        }
        if must_evacuate && self.workload.agents_by_node().get(name).is_some_and(|count| *count > 0) {
            let moves = self.workload.evacuate().await?;
            if let Some(problem) = moves.into_iter().find_map(|planned| planned.problem) {
                return Err(Error::failed(format!("an agent cannot leave {name}: {problem}")));
            }
        }
        Ok(())
    }

    async fn report_recovery(&self) -> Result<()> {
        if !self.has_majority() {
            return Ok(());
        }
        let name = self.cluster.name();
        if self.database_report(name)?.has_cordoned {
            self.cluster.cordon(name, false).await?;
            self.cluster.publish(ClusterEventLevel::Info, format!("Node {name} accepts agents again"));
        }
        self.record_report(&MemberDatabaseHealth::default()).await
    }

    async fn record_report(&self, report: &MemberDatabaseHealth) -> Result<()> {
        let change = |current: Option<MemberDatabaseHealth>| {
            Ok((current.unwrap_or_default() != *report).then(|| report.clone()))
        };
        self.update_registry(&registry_key(self.cluster.name()), change).await
    }

    fn has_ready_peer(&self) -> Result<bool> {
        for peer in self.cluster.view().members {
            let accepts_agents = peer.health == PeerHealth::Alive && peer.has_session && !peer.is_cordoned;
            if peer.name != self.cluster.name()
                && accepts_agents
                && self.database_report(&peer.name)?.problem.is_none()
            {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
