//! The `archive` check: whether this node can read the archive, and whether archival keeps up.
//!
//! It samples files. `bowline archive verify` reads all of them.

use std::collections::BTreeMap;
use std::time::Duration;

use bowline_event_log::authorship::is_node_store;
use bowline_runtime::{CheckFinding, Fact, HealthCheck};
use bowline_store::StoreError;
use bowline_store::archive::{self, ArchivalPolicy, ArchivedStream};
use bowline_types::StreamId;

use crate::Archiver;
use crate::responses::ArchiveHealth;

const SAMPLED_STREAMS_MAX: usize = 8;
const LISTED_STREAMS_MAX: usize = 3;
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) const CHECKS: &[HealthCheck<Fact<ArchiveHealth>>] =
    &[HealthCheck { name: "archive", about: "archived events are readable and archival keeps up", evaluate }];

fn evaluate(facts: &Fact<ArchiveHealth>) -> CheckFinding {
    let finding = match facts {
        Err(reason) => return CheckFinding::skipped(reason),
        Ok(ArchiveHealth { streams: 0, growth, .. }) => {
            return CheckFinding::not_applicable(
                growth.as_deref().unwrap_or("no stream has an archival policy"),
            );
        }
        Ok(ArchiveHealth { problem: Some(problem), .. }) => CheckFinding::fail(
            problem,
            "restore access to archive.destination, then run `bowline archive verify`",
        ),
        Ok(ArchiveHealth { delay: Some(delay), .. }) => CheckFinding::warn(delay, "bowline archive status"),
        Ok(ArchiveHealth { growth: Some(growth), .. }) => {
            CheckFinding::ok(format!("the sampled archive files are available; {growth}"))
        }
        Ok(_) => CheckFinding::ok("the sampled archive files are available"),
    };
    finding.with_evidence("archived_events", facts.as_ref().map_or(0, |health| health.archived_events))
}

impl Archiver {
    pub(crate) async fn health(&self) -> Result<ArchiveHealth, StoreError> {
        let mut entries = self.entries().await?;
        let growth = self.describe_streams_without_policy(&entries).await?;
        let streams = entries.len() as u64;
        let archived_events = entries.iter().map(|entry| entry.archived_through).sum();
        entries.sort_by_key(|entry| std::cmp::Reverse(entry.archived_through));
        entries.truncate(SAMPLED_STREAMS_MAX);
        let problem = match tokio::time::timeout(PROBE_TIMEOUT, self.probe(&entries)).await {
            Ok(Ok(())) => {
                self.failures().first_key_value().map(|(_, error)| format!("archival failed: {error}"))
            }
            Ok(Err(error @ StoreError::ArchiveUnavailable(_))) => Some(error.to_string()),
            Ok(Err(error)) => return Err(error),
            Err(_) => Some(format!("the archive did not respond within {} s", PROBE_TIMEOUT.as_secs())),
        };
        let mut delay = None;
        for entry in &entries {
            let plan = self.plan(entry).await?;
            let count = plan.due_through - plan.ready_through;
            if count >= self.config.segment_events as u64
                && let Some(cause) = plan.blocked_by
            {
                delay = Some(format!("{count} events of stream {} are waiting for {cause}", entry.stream));
            }
        }
        Ok(ArchiveHealth { streams, archived_events, problem, delay, growth })
    }

    /// Describes the streams that have no archival policy, naming the largest ones.
    async fn describe_streams_without_policy(
        &self,
        entries: &[ArchivedStream],
    ) -> Result<Option<String>, StoreError> {
        let entries: BTreeMap<_, _> = entries.iter().map(|entry| (entry.stream, entry)).collect();
        let mut growing: Vec<(u64, StreamId)> = Vec::new();
        for head in self.line.store.streams().await? {
            let entry = entries.get(&head.stream);
            if entry.is_none_or(|entry| entry.policy == ArchivalPolicy::default()) {
                growing.push((
                    head.head.saturating_sub(entry.map_or(0, |entry| entry.archived_through)),
                    head.stream,
                ));
            }
        }
        growing.sort_unstable_by(|one, other| other.cmp(one));
        let named = growing.iter().take(LISTED_STREAMS_MAX).map(|(events, stream)| {
            let owner = if is_node_store(stream.store_id) { ", internal" } else { "" };
            format!("{stream} ({events}{owner})")
        });
        let streams = growing.len();
        let events = growing.iter().map(|(events, _)| events).sum::<u64>();
        let named = named.collect::<Vec<_>>().join(", ");
        Ok((streams > 0).then(|| {
            format!(
                "streams without a policy keep growing: {streams}, with {events} events; largest: {named}"
            )
        }))
    }

    /// Checks that each stream's oldest and newest files exist, and downloads one to test the decryption
    /// identity.
    async fn probe(&self, entries: &[ArchivedStream]) -> Result<(), StoreError> {
        let engine = self.engine();
        for (index, entry) in entries.iter().enumerate() {
            let files = archive::files(&engine)?;
            for number in [entry.archived_through.min(1), entry.archived_through] {
                let Some(segment) = archive::segment_at(&engine, entry.stream, number).await? else {
                    continue;
                };
                let found = match (index, number == entry.archived_through) {
                    (0, true) => files.get(&segment.name).await.map(drop),
                    _ => files.probe(&segment.name).await,
                };
                found.map_err(|problem| segment.unavailable_error(problem))?;
            }
        }
        Ok(())
    }
}
