//! Detects members that have lost entries that they acknowledged, for example after a VM snapshot was
//! restored.
//!
//! A leader knows what each follower acknowledged, and tells a reverted one to stop. If a reverted member has
//! already helped to elect a leader, every member that knows of a lost commit rejects that leader and keeps
//! its own data. Both kinds of member report damage until they are rebuilt, even across restarts.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use bowline_runtime::ErrorReasonCode;

use crate::codec::{corruption_error, seal, unseal};
use crate::engine::ConsensusEngine;
use crate::net::raft::RaftPeerLink;
use crate::net::wire::{ClusterRequest, ClusterResponse, PeerReply};
use crate::node::LocalMember;
use crate::types::{LogId, MemberId, Vote};
use crate::{AdmissionRejectionReason, ClusterError, blocking, lock};

pub(crate) const SERVICE: &str = "reversion";
pub(crate) const COMMIT_FILE: &str = "committed";
pub(crate) const REVERSION_REPORT_FILE: &str = "reversion";
const REVERTED: &str = "its log lacks entries that it acknowledged, as after a return to a disk snapshot";
const NOTICE_TIME_MAX: Duration = Duration::from_secs(3);

/// The last entry that this member knows to be committed. The state is synced only once per second, so the
/// mark has its own file. That file is never synced: it survives a process crash, and an older mark is still
/// correct.
pub(crate) struct CommittedLogIdFile {
    file: File,
    /// The member that wrote the mark. The mark of a previous member in this folder does not apply.
    member: MemberId,
    last: Mutex<Option<LogId>>,
}

impl CommittedLogIdFile {
    /// Opens the mark. Fails if an earlier process has recorded a reversion.
    pub(crate) fn open(dir: &Path, member: MemberId, applied: Option<LogId>) -> io::Result<Self> {
        if dir.join(REVERSION_REPORT_FILE).try_exists()? {
            return Err(corruption_error(fs::read_to_string(dir.join(REVERSION_REPORT_FILE))?));
        }
        let path = dir.join(COMMIT_FILE);
        let mut file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
        let mut record = Vec::new();
        file.read_to_end(&mut record)?;
        let saved = unseal::<(MemberId, LogId)>(&record).ok().filter(|saved| saved.0 == member);
        if saved.is_none() {
            file.set_len(0)?;
        }
        Ok(Self { file, member, last: Mutex::new(saved.map(|saved| saved.1).max(applied)) })
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        *lock(&self.last)
    }

    pub(crate) fn advance(&self, id: LogId) {
        let mut last = lock(&self.last);
        if Some(id) > *last {
            *last = Some(id);
            // The error is ignored, because the log reports a failing disk.
            let _ = seal(&(self.member, id)).and_then(|record| self.file.write_all_at(&record, 0));
        }
    }
}

/// Whether the two entries cannot be in the same log, in which leader IDs never decrease as indexes grow.
fn contradicts(committed: LogId, other: LogId) -> bool {
    (other.index <= committed.index && other.leader_id > committed.leader_id)
        || (other.index >= committed.index && other.leader_id < committed.leader_id)
}

impl LocalMember {
    /// Rejects a later leader whose log, which contains `ids`, cannot contain this member's last commit.
    pub(crate) async fn require_same_history(
        &self,
        engine: &ConsensusEngine,
        vote: Vote,
        ids: impl IntoIterator<Item = LogId>,
    ) -> Result<(), ClusterError> {
        let Some(committed) = engine.commit_mark.last() else { return Ok(()) };
        if vote.leader_id <= committed.leader_id || !ids.into_iter().any(|id| contradicts(committed, id)) {
            return Ok(());
        }
        let problem = ErrorReasonCode::LostWrites.with_message(&format!(
            "the majority has lost acknowledged writes up to log index {}, because a member returned to an older copy \
             of its data; {} still has them",
            committed.index, self.settings.name
        ));
        // The state is synced first, because a damaged member no longer syncs it.
        self.applier.run(|worker| worker.sync()).await.map_err(ClusterError::failed)?;
        self.record_reversion(problem.clone()).await?;
        Err(ClusterError::Failed(problem))
    }

    /// Handles the leader's notice, which names the member ID that it is about.
    pub(crate) async fn accept_reversion(&self, id: &[u8]) -> PeerReply {
        if id == self.id().to_be_bytes() {
            self.record_reversion(REVERTED.to_owned()).await?;
        }
        Ok(ClusterResponse::Done)
    }

    async fn record_reversion(&self, problem: String) -> Result<(), ClusterError> {
        self.replica.faults.set_damage(problem.clone());
        self.replica.session.end();
        let dir = self.settings.dir.clone();
        let save = move || {
            bowline_durable::write_file(&dir.join(REVERSION_REPORT_FILE), problem.as_bytes())?;
            bowline_durable::sync_folder(&dir)
        };
        blocking(save).await.map_err(ClusterError::failed)
    }
}

impl RaftPeerLink {
    /// The last entry that the peer has acknowledged to the leader with this vote.
    pub(crate) fn acknowledged(&self, vote: Vote) -> Option<LogId> {
        self.node.engine().ok()?.metrics(|metrics| {
            if metrics.vote != vote {
                return None;
            }
            *metrics.replication.as_ref()?.get(&self.route.to)?
        })
    }

    pub(crate) async fn report_reversion(&self) -> ClusterError {
        let error = AdmissionRejectionReason::WipedMember
            .into_error(format!("{} must be rebuilt: {REVERTED}", self.name));
        let body = self.route.to.to_be_bytes().to_vec().into();
        let notice = ClusterRequest::Call { service: SERVICE.to_owned(), body };
        // A member that misses the notice cannot report its own damage.
        if self.node.send(&self.node.peers.get_or_insert(&self.name), &notice, NOTICE_TIME_MAX).await.is_err()
        {
            self.node.replica.events.record_rejection(&self.name, &error);
        }
        error
    }
}
