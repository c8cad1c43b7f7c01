//! Stopped members, which have closed their stores and wait for `cluster start`.
//!
//! The state is a file, so a supervisor cannot restart a member into the middle of a restore. After a restore, every other
//! member is reset before any is started; an interrupted start can therefore be repeated.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_cluster::{
    ClusterError, MemberResetMode, PeerCallHandler, SavedMemberSettings, StandbyListener, call_direct,
    reset_member,
};
use bowline_runtime::{ShutdownSignal, async_trait};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::peers::encode;
use crate::{NAME, files, saved_member};

pub(crate) const SERVICE: &str = "standby";
const MARKER: &str = "stopped";
const RESTORED: &str = "restored";
const CALL_TIME_MAX: Duration = Duration::from_secs(10);

/// Locks a data folder until the result is dropped.
pub type FolderLockFn = fn(&Path) -> Result<Box<dyn Send>>;

/// Whether a member is running or on standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberRunState {
    /// The member is running, and its stores are open.
    Running,
    /// The member is on standby.
    Stopped,
    /// The member is on standby, and a backup has replaced its data.
    Restored,
    /// The member is on standby, and another process, such as a restore, has locked its data folder.
    Busy,
}

/// The result of [`start_all`].
#[derive(Debug, Default)]
pub struct ClusterStartOutcome {
    /// The members that are starting or were running.
    pub nodes: Vec<String>,
    /// The members that did not respond.
    pub silent: Vec<String>,
    /// The member from whose restored data the others rebuild.
    pub founder: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StandbyCommand {
    Report,
    RebuildFrom(String),
    Start,
}

/// Whether the member of a data folder must wait for `cluster start`.
pub fn is_stopped(data: &Path) -> bool {
    marker(data).exists()
}

pub(crate) fn mark_stopped(data: &Path) -> Result<()> {
    files::replace(&marker(data), "")
}

pub(crate) fn mark_restored(data: &Path) -> Result<()> {
    files::replace(&marker(data), RESTORED)
}

fn marker(data: &Path) -> PathBuf {
    data.join(NAME).join(MARKER)
}

/// Listens on the cluster port until a member starts this one. Returns at once if it is not stopped.
///
/// # Errors
/// The port, the identity or the certificate is unusable.
pub async fn wait(config: &crate::Config, data: &Path, lock: FolderLockFn) -> Result<()> {
    if !is_stopped(data) {
        return Ok(());
    }
    let member = saved_member(data)?.ok_or_else(|| Error::failed("the stopped member has no identity"))?;
    // The certificate may have expired while the cluster was stopped.
    crate::credentials::ensure_certificate(
        config,
        &crate::ClusterSettings::new(member.name.clone(), data.join(NAME), member.tls.clone()),
    )?;
    let started = ShutdownSignal::new();
    let service = StoppedMemberService {
        data: data.to_owned(),
        member: member.clone(),
        lock,
        started: started.clone(),
    };
    let listener = StandbyListener::listen(&member, SERVICE, Arc::new(service)).map_err(Error::failed)?;
    tracing::info!(
        component = "cluster",
        "This member is stopped; run `cluster start` on any member to start it"
    );
    started.begun().await;
    listener.close().await;
    Ok(())
}

/// Asks a member for its state, with the certificate of `member`.
///
/// # Errors
/// Its process is not running or is unreachable.
pub async fn state(member: &SavedMemberSettings, node: &str) -> Result<MemberRunState> {
    send(member, node, StandbyCommand::Report).await
}

/// Starts all stopped members. After a restore, all members must be on standby; with `force`, unreachable
/// ones are skipped.
///
/// # Errors
/// A member is in the wrong state, or did not respond to a command.
pub async fn start_all(member: &SavedMemberSettings, force: bool) -> Result<ClusterStartOutcome> {
    let names: Vec<&String> = [&member.name].into_iter().chain(member.peers.keys()).collect();
    let states = join_all(names.iter().map(|node| state(member, node))).await;
    let with = |wanted: Option<MemberRunState>| -> Vec<String> {
        let matching = names.iter().zip(&states).filter(|(_, state)| state.as_ref().ok() == wanted.as_ref());
        matching.map(|(node, _)| (*node).clone()).collect()
    };
    if let Some(node) = with(Some(MemberRunState::Busy)).first() {
        return Err(Error::conflict(format!(
            "the data folder of {node} is in use; wait for the restore or backup to finish"
        )));
    }
    let restored = with(Some(MemberRunState::Restored));
    let running = with(Some(MemberRunState::Running));
    let silent = with(None);
    let founder = restored.first().cloned();
    let stopped = [restored, with(Some(MemberRunState::Stopped))].concat();
    if let Some(founder) = &founder {
        if let Some(node) = running.first() {
            return Err(Error::conflict(format!(
                "{founder} was restored, but {node} is running; run `cluster stop --all` there first"
            )));
        }
        if !force && !silent.is_empty() {
            let silent = silent.join(", ");
            return Err(Error::conflict(format!(
                "{founder} was restored, but {silent} did not respond; start them, or leave them out with --force"
            )));
        }
        for node in &stopped[1..] {
            send(member, node, StandbyCommand::RebuildFrom(founder.clone())).await?;
        }
    }
    for node in &stopped {
        send(member, node, StandbyCommand::Start).await?;
    }
    Ok(ClusterStartOutcome { nodes: [stopped, running].concat(), silent, founder })
}

async fn send(member: &SavedMemberSettings, node: &str, command: StandbyCommand) -> Result<MemberRunState> {
    let call = call_direct(member, node, SERVICE, serde_json::to_vec(&command)?.into(), CALL_TIME_MAX);
    serde_json::from_slice(&Box::pin(call).await?)?
}

struct StoppedMemberService {
    data: PathBuf,
    member: SavedMemberSettings,
    lock: FolderLockFn,
    started: ShutdownSignal,
}

impl StoppedMemberService {
    fn execute(&self, command: StandbyCommand) -> Result<MemberRunState> {
        let _lock = match (self.lock)(&self.data) {
            Err(_) if matches!(command, StandbyCommand::Report) => return Ok(MemberRunState::Busy),
            lock => lock?,
        };
        match command {
            StandbyCommand::Report if files::read(&marker(&self.data))?.as_deref() == Some(RESTORED) => {
                Ok(MemberRunState::Restored)
            }
            StandbyCommand::Report => Ok(MemberRunState::Stopped),
            StandbyCommand::RebuildFrom(founder) => {
                let address = self.member.peers.get(&founder).ok_or(ClusterError::UnknownNode(founder))?;
                reset_member(
                    &self.data.join(NAME),
                    &self.member,
                    MemberResetMode::Join(vec![address.clone()]),
                )?;
                mark_stopped(&self.data).map(|()| MemberRunState::Stopped)
            }
            StandbyCommand::Start => files::remove(&marker(&self.data)).map(|()| MemberRunState::Running),
        }
    }
}

#[async_trait]
impl PeerCallHandler for StoppedMemberService {
    async fn call(&self, _: &str, request: Bytes) -> Result<Bytes, String> {
        let state = self.execute(serde_json::from_slice(&request).map_err(|error| error.to_string())?);
        if state == Ok(MemberRunState::Running) {
            self.started.begin();
        }
        encode(state)
    }
}

/// The standby service of a member that is not stopped.
pub(crate) struct RunningMemberService;

#[async_trait]
impl PeerCallHandler for RunningMemberService {
    async fn call(&self, _: &str, request: Bytes) -> Result<Bytes, String> {
        encode(match serde_json::from_slice(&request).map_err(|error| error.to_string())? {
            StandbyCommand::Report | StandbyCommand::Start => Ok(MemberRunState::Running),
            StandbyCommand::RebuildFrom(_) => {
                Err(Error::conflict("the member is running; run `cluster stop --all` first"))
            }
        })
    }
}
