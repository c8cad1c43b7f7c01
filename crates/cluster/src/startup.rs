//! Starts and stops a member.
//!
//! The identity, the state and the log must belong together. A mismatch that an operator caused fails the start and changes
//! nothing. Damage does not fail it, because only a running node can be rebuilt.

use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use tokio::net::TcpListener;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::apply::{ApplyThreadHandle, STAGING};
use crate::identity::{MemberIdentity, MembershipPhase};
use crate::net::server;
use crate::net::tls::ClusterTlsContext;
use crate::net::wire::LeaderRequest;
use crate::node::LocalMember;
use crate::peers::PeerTable;
use crate::replica::SharedReplicaState;
use crate::types::ClusterCommand;
use crate::{
    ClusterSettings, ClusterStartMode, NodeClusterStatus, OpenError, SavedMemberSettings, StateMachine, lock,
    poll_until, random_id,
};

/// The time limits for the steps of a shutdown, which add up to less than ten seconds.
const RESIGN_TIME_MAX: Duration = Duration::from_millis(2_500);
const LINGER_TIME_MAX: Duration = Duration::from_secs(4);
const HAND_OVER_TIME_MAX: Duration = Duration::from_secs(1);
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(10);

/// Binds the port and starts the threads. The node does nothing until [`LocalMember::start`].
pub(crate) fn launch(
    settings: ClusterSettings,
    machine: Box<dyn StateMachine>,
) -> Result<(Arc<LocalMember>, std::net::TcpListener), OpenError> {
    let saved = read_identity(&settings)?;
    let tls = Arc::new(ClusterTlsContext::load(&settings.tls, &settings.name).map_err(OpenError::Tls)?);
    let listener = bind(settings.bind, saved.as_ref())?.into_std()?;
    let address = listener.local_addr()?;
    let identity = current_identity(&settings, address, saved);
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&settings.dir)?;
    let _ = fs::remove_dir_all(settings.dir.join(STAGING));
    let replica = Arc::new(SharedReplicaState {
        hosts: Mutex::new(identity.hosts.clone()),
        supported_level: settings.storage_level,
        ..SharedReplicaState::default()
    });
    let applier = ApplyThreadHandle::spawn(settings.name.clone(), machine, replica.clone())?;
    let runtime = Builder::new_current_thread().enable_all().thread_name("cluster-disk").build()?;
    let node = Arc::new(LocalMember {
        settings,
        address,
        start_id: random_id(),
        tls,
        consensus: runtime.handle().clone(),
        application: Handle::current(),
        identity: Mutex::new(identity),
        engine: Mutex::default(),
        transition: Default::default(),
        applier,
        replica,
        peers: PeerTable::default(),
        services: Mutex::default(),
        status: Mutex::default(),
        standing: watch::Sender::new(NodeClusterStatus::Starting),
        stopping: CancellationToken::new(),
        stop: CancellationToken::new(),
        stopped: CancellationToken::new(),
    });
    let owner = node.clone();
    thread::Builder::new().name("cluster".to_owned()).spawn(move || {
        let _stopped = owner.stopped.clone().drop_guard();
        runtime.block_on(owner.close_when_stopped());
        runtime.shutdown_timeout(Duration::from_secs(1));
    })?;
    Ok((node, listener))
}

fn read_identity(settings: &ClusterSettings) -> Result<Option<MemberIdentity>, OpenError> {
    let mut problems = settings.problems();
    let saved = MemberIdentity::read(&settings.dir)?;
    let saved =
        saved.filter(|saved| saved.phase != MembershipPhase::New || saved.member.name == settings.name);
    if let Some(saved) = saved.as_ref().filter(|saved| saved.member.name != settings.name) {
        problems.push(format!(
            "the data folder belongs to the member {}, not {}",
            saved.member.name, settings.name
        ));
    }
    if problems.is_empty() { Ok(saved) } else { Err(OpenError::Settings(problems.join("; "))) }
}

fn bind(address: SocketAddr, saved: Option<&MemberIdentity>) -> Result<TcpListener, OpenError> {
    let previous = if address.port() == 0 { saved.map(|saved| saved.member.bind.port()) } else { None };
    match previous.map(|port| server::bind((address.ip(), port).into())) {
        Some(Ok(listener)) => Ok(listener),
        _ => server::bind(address).map_err(|error| OpenError::Bind(address, error)),
    }
}

fn current_identity(
    settings: &ClusterSettings,
    bind: SocketAddr,
    saved: Option<MemberIdentity>,
) -> MemberIdentity {
    let ClusterSettings { name, advertise, bootstrap_expect, tls, .. } = settings.clone();
    let member = SavedMemberSettings {
        name,
        cluster_id: None,
        bind,
        advertise,
        bootstrap_expect,
        tls,
        peers: Default::default(),
    };
    let Some(mut identity) = saved else { return MemberIdentity::new(member) };
    identity.member = SavedMemberSettings {
        cluster_id: identity.member.cluster_id,
        peers: identity.member.peers,
        ..member
    };
    identity
}

impl LocalMember {
    pub(crate) async fn start(self: Arc<Self>, listener: std::net::TcpListener) -> Result<(), OpenError> {
        let transition = self.transition.lock().await;
        let identity = lock(&self.identity).clone();
        if identity.member.cluster_id.is_some() {
            identity
                .member
                .peers
                .iter()
                .for_each(|(name, address)| self.peers.get_or_insert(name).prefer_address(address));
        }
        bowline_runtime::spawn(server::listen(
            TcpListener::from_std(listener)?,
            self.tls.clone(),
            self.clone(),
            self.stop.clone(),
        ));
        self.spawn_essential(&self.stop, Box::pin(self.clone().probe_peers()));
        self.spawn_essential(&self.stop, Box::pin(self.clone().track_standing()));
        self.spawn_essential(&self.stop, Box::pin(self.clone().supervise()));
        self.spawn_essential(&self.stop, Box::pin(self.clone().search_seeds()));
        let is_new = identity.member.cluster_id.is_none();
        match Box::pin(self.recover(identity)).await {
            Err(OpenError::Storage(error)) if !is_new && error.kind() == io::ErrorKind::InvalidData => {
                self.replica.faults.record(&error)
            }
            result => result?,
        }
        drop(transition);
        let is_sole_voter =
            self.replica.hosts().iter().all(|(name, host)| host.is_voter == (*name == self.settings.name));
        if is_new && self.engine().is_ok() {
            self.catch_up().await?;
        } else if is_sole_voter && self.engine().is_ok() {
            // Entries that are not applied yet may add voters, in which case the node ends up in a minority.
            let _ =
                self.standing.subscribe().wait_for(|standing| *standing != NodeClusterStatus::Starting).await;
        }
        self.update_standing();
        Ok(())
    }

    async fn recover(self: &Arc<Self>, identity: MemberIdentity) -> Result<(), OpenError> {
        if identity.phase == MembershipPhase::Resetting {
            self.discard_state().await?;
        }
        let stored = self.applier.run(|worker| worker.load()).await?;
        match (identity.phase, &self.settings.start) {
            (MembershipPhase::New, _) if stored.is_some() => return Err(OpenError::MissingIdentity),
            (MembershipPhase::New, ClusterStartMode::Bootstrap) if self.seeds_have_cluster().await => {
                self.join(&self.settings.seeds).await?
            }
            (MembershipPhase::New, ClusterStartMode::Bootstrap) | (MembershipPhase::Founding, _) => {
                self.bootstrap().await?
            }
            (MembershipPhase::New, ClusterStartMode::Join(_))
                if self.settings.may_bootstrap && self.should_bootstrap().await? =>
            {
                self.bootstrap().await?
            }
            (MembershipPhase::New, ClusterStartMode::Join(seeds)) => self.join(seeds).await?,
            (MembershipPhase::New, ClusterStartMode::Wait) => self.require_empty().await?,
            _ if identity.member.cluster_id.is_none() => self.join(&identity.seeds).await?,
            (phase, _) => {
                let awaits_snapshot = phase != MembershipPhase::Member
                    && stored.is_none()
                    && self.require_empty().await.is_ok();
                if !awaits_snapshot && stored != identity.member.cluster_id {
                    return Err(OpenError::RestoredState);
                }
                self.save_identity(|_| ()).await?;
                self.start_engine(None).await?;
            }
        }
        Ok(())
    }

    async fn bootstrap(self: &Arc<Self>) -> io::Result<()> {
        self.save_identity(|identity| identity.phase = MembershipPhase::Founding).await?;
        self.remove_log().await?;
        let cluster_id = uuid::Uuid::new_v4();
        let id = self.id();
        let now = self.settings.clock.now();
        let vote = self.applier.run(move |worker| worker.bootstrap(cluster_id.to_string(), id, now)).await?;
        self.start_engine(Some(vote)).await?;
        self.save_identity(|identity| {
            (identity.phase, identity.member.cluster_id) =
                (MembershipPhase::Member, Some(cluster_id.to_string()))
        })
        .await
    }

    pub(crate) async fn shut_down(self: &Arc<Self>) {
        let start = Instant::now();
        if let Ok(engine) = self.engine()
            && self.require_quorum().is_ok()
        {
            let _ = timeout(RESIGN_TIME_MAX, self.resign()).await;
            self.refresh_reports().await;
            // Peers that are also stopping need this node for a quorum in order to save their agents.
            let is_needed = || {
                self.member_peers()
                    .iter()
                    .any(|peer| peer.last_report_matches(|report| report.is_stopping && report.has_session))
            };
            poll_until(LINGER_TIME_MAX, || !is_needed()).await;
            if self.is_leader(&engine) {
                let _ = timeout(HAND_OVER_TIME_MAX, self.hand_over_leadership(&engine, None)).await;
            }
        }
        self.stop.cancel();
        let _ = timeout(SHUTDOWN_TIME_MAX.saturating_sub(start.elapsed()), self.stopped.cancelled()).await;
    }

    async fn resign(self: &Arc<Self>) {
        let local = &self.replica.session;
        poll_until(RESIGN_TIME_MAX, || local.is_drained()).await;
        if let Some(session) = local.id()
            && self
                .send_to_leader(LeaderRequest::Commit(ClusterCommand::Resign { session }), RESIGN_TIME_MAX)
                .await
                .is_ok()
        {
            poll_until(RESIGN_TIME_MAX, || local.id().is_none()).await;
        }
    }

    async fn close_when_stopped(&self) {
        self.stop.cancelled().await;
        // A step that is in flight may still open the log or write the identity.
        let transition = timeout(Duration::from_secs(1), self.transition.lock()).await;
        if transition.is_ok() && self.engine().is_ok() {
            let _ = self.save_members().await;
        }
        self.stop_engine().await;
        self.update_standing();
        let services = std::mem::take(&mut *lock(&self.services));
        drop(services);
        self.applier.close().await;
    }
}
