//! Connects the cluster's log to the store's feature gate.
//!
//! Each member copies the log's level into its database, where a rollback checks it. A rollout never starts a release that
//! could not read the log.

use bowline_cluster::BASE_LEVEL;
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::features::{self, ClusterLog, Feature, NodeFeatureLevel, Release};

use crate::error::{Error, Result};
use crate::member::CoordinatorMember;
use crate::peers::CoordinatorRequest;
use crate::rollout::RolloutPlan;

impl CoordinatorMember {
    pub(crate) async fn record_level(&self, level: u32) -> Result<()> {
        Ok(features::record(&self.line.store.engine(), Feature::cluster(Release::for_level(level))).await?)
    }

    /// Fails if `version` is too old for the cluster's log.
    pub(crate) fn require_readable_by(&self, version: &str) -> Result<()> {
        let Release { name, level, .. } = Release::for_level(self.cluster.feature_level());
        if level == BASE_LEVEL || level_of(version) >= level {
            return Ok(());
        }
        Err(Error::conflict(format!(
            "the cluster is at feature level {level}, which needs version {name} or later, so {version} could not start"
        )))
    }
}

#[async_trait]
impl ClusterLog for CoordinatorMember {
    fn level(&self) -> u32 {
        self.cluster.feature_level()
    }

    async fn members(&self) -> Vec<NodeFeatureLevel> {
        let members = self.cluster.member_levels().await.into_iter();
        let describe = |name: String| {
            if self.cluster.is_reachable(&name) { name } else { format!("{name} (unreachable)") }
        };
        members.map(|(name, level)| NodeFeatureLevel { name: describe(name), level }).collect()
    }

    async fn raise(&self, feature: Feature) -> Result<(), StoreError> {
        let unavailable = |error: Error| {
            StoreError::Unavailable(format!("the cluster's feature level was not raised: {error}"))
        };
        // Check both versions of each step, because a failed rollout returns its nodes to their previous
        // release.
        let steps = self
            .plan()
            .map_err(unavailable)?
            .filter(RolloutPlan::is_active)
            .into_iter()
            .flat_map(|plan| plan.steps);
        let in_rollout = steps.map(|step| NodeFeatureLevel {
            name: format!("{} (in a rollout from {} to {})", step.node, step.from, step.to),
            level: Some(level_of(&step.from).min(level_of(&step.to))),
        });
        features::require_support(feature, in_rollout.collect(), BASE_LEVEL)?;
        // Record the level in the databases first, so that a member that stops now never appears safe to roll
        // back.
        if let Some(silent) = self.broadcast(CoordinatorRequest::RecordLevel(feature.level())).await.pop() {
            return Err(unavailable(Error::failed(format!("{}: {}", silent.node, silent.problem))));
        }
        self.cluster.raise_feature_level(feature.level()).await.map_err(|error| unavailable(error.into()))
    }
}

/// The highest known level that a version supports.
fn level_of(version: &str) -> u32 {
    let numbers = |text: &str| -> Vec<u64> {
        text.trim_start_matches('v')
            .split(['.', '-', '+'])
            .take(2)
            .map_while(|part| part.parse().ok())
            .collect()
    };
    let mut releases = [Release::CURRENT].into_iter().chain(Release::EARLIER);
    releases.find(|release| numbers(version) >= numbers(release.name)).unwrap_or(Release::OLDEST).level
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(["v0.1.1", "v0.3.0", "v0.3.12", "v0.4.0-rc1", "0.4"].map(level_of), [1, 2, 2, 3, 3]);
        assert_eq!(["v0.4.9", "v0.5.0"].map(level_of), [3, 4]);
        assert_eq!(["v0.100.0", "v9"].map(level_of), [Release::CURRENT.level; 2]);
    }
}
