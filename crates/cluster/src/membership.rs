//! Membership changes, which the leader makes one at a time.
//!
//! A node enters as a learner and votes once it has a session, which proves that it has caught up. No change
//! is made unless a majority of the resulting voters is live. A leader never removes itself; it transfers
//! leadership, and the request is retried.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::{ChangeMembers, Instant as _, ReadPolicy};
use tokio::sync::MutexGuard;

use crate::engine::ConsensusEngine;
use crate::leader::interrupted_error;
use crate::net::wire::{ClusterResponse, ConnectionLane, JoinAdmission, JoinApplicant, PeerReply};
use crate::node::LocalMember;
use crate::supervisor::TICK_INTERVAL;
use crate::types::{AdminChange, ClusterCommand, MemberId};
use crate::{AdmissionRejectionReason, ClusterError, MEMBERS_MAX, poll_until, random_id};

/// A member that may vote.
#[derive(Debug, Clone, Copy)]
struct VoterCandidate {
    id: MemberId,
    is_leader: bool,
    is_voter: bool,
    is_live: bool,
}

/// The number of voters for a cluster of this size. It is never four, because a fourth voter would enlarge
/// the majority without tolerating another failure.
pub(crate) fn voter_count(members: usize) -> usize {
    members.min(if members >= 5 { 5 } else { 3 })
}

/// Returns `None` if the voters would have no live majority.
fn choose_voters(mut candidates: Vec<VoterCandidate>) -> Option<BTreeSet<MemberId>> {
    candidates.retain(|candidate| candidate.is_voter || candidate.is_live);
    candidates.sort_by_key(|candidate| (!candidate.is_leader, !candidate.is_voter, !candidate.is_live));
    candidates.truncate(voter_count(candidates.len()));
    let live = candidates.iter().filter(|candidate| candidate.is_live).count();
    (live * 2 > candidates.len()).then(|| candidates.iter().map(|candidate| candidate.id).collect())
}

impl ConsensusEngine {
    /// Takes the lock for membership changes. Once this returns, the applied membership is the committed one.
    pub(crate) async fn begin_change(&self) -> Result<MutexGuard<'_, ()>, ClusterError> {
        let guard = self.changing.lock().await;
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(|_| ClusterError::NoQuorum)?;
        Ok(guard)
    }

    async fn change_membership(&self, change: ChangeMembers<MemberId, String>) -> Result<(), ClusterError> {
        Box::pin(self.raft.change_membership(change, true)).await.map(drop).map_err(interrupted_error)
    }

    fn has_voters(&self, voters: &BTreeSet<MemberId>) -> bool {
        self.metrics(|metrics| metrics.membership_config.get_joint_config().iter().eq([voters]))
    }
}

impl LocalMember {
    /// Promotes learners, and completes a change that a previous leader began.
    pub(crate) async fn reconcile_voters(self: Arc<Self>, engine: Arc<ConsensusEngine>) {
        let due = || self.plan_voters(&engine, None).filter(|voters| !engine.has_voters(voters));
        loop {
            tokio::time::sleep(TICK_INTERVAL).await;
            if self.is_leader(&engine)
                && due().is_some()
                && let Ok(_changing) = engine.begin_change().await
                && let Some(voters) = due()
            {
                let _ = engine.change_membership(ChangeMembers::ReplaceAllVoters(voters)).await;
            }
        }
    }

    pub(crate) async fn add_member(&self, engine: &ConsensusEngine, applicant: JoinApplicant) -> PeerReply {
        let JoinApplicant { name, id, address, .. } = &applicant;
        let _changing = engine.begin_change().await?;
        let previous = self.host(name).ok().map(|host| host.id);
        if previous != Some(*id) {
            self.check_applicant(&applicant, previous.is_some()).await?;
            if let Some(previous) = previous {
                self.demote(engine, previous).await?;
            }
            self.peers.get_or_insert(name).prefer_address(address);
            let retire = ChangeMembers::RemoveNodes(previous.into_iter().collect());
            engine
                .change_membership(ChangeMembers::Batch(vec![
                    retire,
                    ChangeMembers::AddNodes([(*id, name.clone())].into()),
                ]))
                .await?;
        }
        let cluster_id = self.cluster_id().ok_or(ClusterError::NoQuorum)?;
        Ok(ClusterResponse::Admitted(JoinAdmission {
            cluster_id,
            hosts: self.replica.hosts(),
            addresses: self.peer_addresses(),
        }))
    }

    async fn check_applicant(&self, applicant: &JoinApplicant, is_member: bool) -> Result<(), ClusterError> {
        let JoinApplicant { name, address, .. } = applicant;
        self.require_current_id(name, applicant.id)?;
        self.require_unique_name(name, applicant.start_id)?;
        // A node with a member's name and address has lost its disk. It gets a new ID, as in a rebuild.
        let has_same_address = self.peers.get(name).is_some_and(|peer| peer.has_address(address));
        if is_member && !applicant.is_rebuild && !has_same_address {
            return Err(AdmissionRejectionReason::WipedMember.into_error(format!("{name} is already a member, but this node does not have its data; if that data is lost, run `cluster remove --node {name} --force` and join again")));
        }
        if !is_member && self.replica.hosts().len() >= MEMBERS_MAX {
            return Err(ClusterError::Conflict(format!("a cluster has at most {MEMBERS_MAX} members")));
        }
        if *name == self.settings.name {
            return Ok(());
        }
        let connection = self.connect(address, Some(name), ConnectionLane::Admission).await.map_err(|error| {
            ClusterError::Conflict(format!(
                "the leader cannot connect to {name} ({error}); check the firewall and the advertised address"
            ))
        })?;
        self.check_applicant_database(&connection).await
    }

    pub(crate) async fn remove_member(
        &self,
        engine: &ConsensusEngine,
        id: MemberId,
    ) -> Result<(), ClusterError> {
        let _changing = engine.begin_change().await?;
        if self.replica.is_retired(id) {
            return Ok(());
        }
        self.demote(engine, id).await?;
        engine.change_membership(ChangeMembers::RemoveNodes([id].into())).await
    }

    pub(crate) async fn isolate_member(
        &self,
        engine: &ConsensusEngine,
        name: String,
    ) -> Result<(), ClusterError> {
        let _changing = engine.begin_change().await?;
        self.demote(engine, self.host(&name)?.id).await?;
        self.append_and_apply(
            engine,
            ClusterCommand::Change { request: random_id(), change: AdminChange::Isolate { name } },
        )
        .await
        .map(drop)
    }

    /// Transfers the leadership to `to`, or else to the live voter with the longest log.
    pub(crate) async fn hand_over_leadership(
        &self,
        engine: &ConsensusEngine,
        to: Option<&str>,
    ) -> Result<(), ClusterError> {
        let wanted = to.map(|name| self.host(name)).transpose()?;
        let eligible = self.candidates(engine).into_iter().filter(|candidate| {
            candidate.is_voter
                && candidate.is_live
                && !candidate.is_leader
                && wanted.is_none_or(|host| host.id == candidate.id)
        });
        let successor = eligible.max_by_key(|candidate| {
            engine.metrics(|metrics| *metrics.replication.as_ref()?.get(&candidate.id)?)
        });
        let successor = successor
            .ok_or_else(|| ClusterError::Conflict("the next leader must be another live voter".to_owned()))?;
        engine.raft.trigger().transfer_leader(successor.id).await.map_err(interrupted_error)?;
        let has_moved = || engine.metrics(|metrics| metrics.current_leader == Some(successor.id));
        poll_until(self.settings.election_timeout * 2, has_moved)
            .await
            .then_some(())
            .ok_or_else(|| interrupted_error("the successor was not elected"))
    }

    async fn demote(&self, engine: &ConsensusEngine, id: MemberId) -> Result<(), ClusterError> {
        // A new leader has not heard from every member yet.
        poll_until(self.settings.election_timeout, || self.plan_voters(engine, Some(id)).is_some()).await;
        let voters = self.plan_voters(engine, Some(id)).ok_or_else(|| {
            ClusterError::Conflict("the other voters would have no live majority; add a node, or repair or remove the failed ones first".to_owned())
        })?;
        if id == engine.id {
            self.hand_over_leadership(engine, None).await?;
            return Err(ClusterError::NoQuorum);
        }
        if engine.has_voters(&voters) {
            Ok(())
        } else {
            engine.change_membership(ChangeMembers::ReplaceAllVoters(voters)).await
        }
    }

    fn plan_voters(&self, engine: &ConsensusEngine, without: Option<MemberId>) -> Option<BTreeSet<MemberId>> {
        choose_voters(
            self.candidates(engine).into_iter().filter(|candidate| Some(candidate.id) != without).collect(),
        )
    }

    fn candidates(&self, engine: &ConsensusEngine) -> Vec<VoterCandidate> {
        let heartbeats = engine.metrics(|metrics| metrics.heartbeat.clone()).unwrap_or_default();
        let hosts = self.replica.hosts().into_iter().filter(|(_, host)| !host.is_isolated);
        let candidates = hosts.map(|(name, host)| {
            let heartbeat = heartbeats.get(&host.id).copied().flatten();
            let responds = heartbeat
                .is_some_and(|time| time.into_inner().elapsed() < self.settings.election_timeout * 2);
            let is_sound = self.peers.get(&name).is_some_and(|peer| {
                peer.running_start_id().is_some()
                    && peer.last_report_matches(|report| !report.is_stopping && report.damage.is_none())
            });
            let is_leader = host.id == engine.id;
            let is_live = is_leader || (responds && is_sound && (host.is_voter || host.session.is_some()));
            VoterCandidate { id: host.id, is_leader, is_voter: host.is_voter, is_live }
        });
        candidates.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `choose_voters` on a description in which `V` is a voter and `L` a learner, in lower case if it
    /// is down. The first member is the leader.
    fn chosen_voters(members: &str) -> Option<String> {
        let candidate = |(id, kind): (u64, char)| VoterCandidate {
            id,
            is_leader: id == 0,
            is_voter: "Vv".contains(kind),
            is_live: kind.is_uppercase(),
        };
        Some(
            choose_voters((0..).zip(members.chars()).map(candidate).collect())?
                .iter()
                .map(u64::to_string)
                .collect(),
        )
    }

    #[test]
    fn voter_set_is_bounded_and_has_live_majority() {
        for (members, voters) in [
            ("VL", "01"),
            ("Vl", "0"),
            ("VLVv", "023"),
            ("VVVLl", "012"),
            ("VVVLLL", "01234"),
            ("VvVV", "023"),
            ("VvL", "012"),
        ] {
            assert_eq!(chosen_voters(members).as_deref(), Some(voters), "{members}");
        }
        assert_eq!([chosen_voters(""), chosen_voters("Vv"), chosen_voters("Vvv")], [None, None, None]);
    }
}
