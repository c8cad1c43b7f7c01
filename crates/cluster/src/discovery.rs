//! The requests that nodes exchange before they are members of the same cluster.
//!
//! Nodes with identical settings must form exactly one cluster. The first seed therefore bootstraps it only
//! when every other seed confirms that it belongs to no cluster: an unreachable seed may be a member, and
//! this node may have lost its disk.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::identity::MembershipPhase;
use crate::join::SEED_BACKOFF;
use crate::net::client::{DialOptions, PeerConnection};
use crate::net::tls::ClusterTlsContext;
use crate::net::wire::{ClusterRequest, ClusterResponse, ConnectionLane, HandshakeHello, PeerReply};
use crate::node::LocalMember;
use crate::settings::{DEFAULT_PORT, with_port};
use crate::{
    AdmissionRejectionReason, ClusterError, ClusterEventLevel, ClusterSettings, ClusterStartMode, blocking,
    lock,
};

/// The names of the discovery services.
pub(crate) const DESCRIPTION_SERVICE: &str = "description";
pub(crate) const FILES_SERVICE: &str = "shared files";
const REQUEST_TIME_MAX: Duration = Duration::from_secs(3);
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct SeedNodeStatus {
    database: String,
    is_member: bool,
    /// Whether the node belongs to no cluster, and will not bootstrap one unless it is the first seed.
    is_waiting: bool,
}

/// The [`ClusterSettings::shared_files`] of a seed, by file name.
pub async fn fetch_shared_files(
    settings: &ClusterSettings,
    seeds: &[String],
) -> Result<BTreeMap<String, String>, ClusterError> {
    let tls = ClusterTlsContext::load(&settings.tls, &settings.name).map_err(ClusterError::Invalid)?;
    let hello = HandshakeHello::anonymous(ConnectionLane::Admission);
    let start = Instant::now();
    for seed in seeds.iter().cycle() {
        let address = with_port(seed, DEFAULT_PORT).map_err(ClusterError::Invalid)?;
        let dial = DialOptions {
            connector: tls.connector(),
            source: settings.bind.ip(),
            address,
            storage_level: settings.storage_level,
            hello: hello.clone(),
        };
        let fetch = async {
            let connection = PeerConnection::open(dial, CancellationToken::new()).await?;
            call_service(&connection, FILES_SERVICE, settings.database.clone().into()).await
        };
        match Box::pin(fetch).await {
            Err(error) if error.is_transient() && start.elapsed() < settings.join_timeout => {
                sleep(SEED_BACKOFF).await
            }
            files => return files,
        }
    }
    Ok(BTreeMap::new())
}

impl LocalMember {
    pub(crate) fn describe_self(&self) -> PeerReply {
        let is_waiting = lock(&self.identity).phase == MembershipPhase::New
            && self.settings.start != ClusterStartMode::Bootstrap;
        respond(&SeedNodeStatus {
            database: self.settings.database.clone(),
            is_member: self.cluster_id().is_some(),
            is_waiting,
        })
    }

    pub(crate) async fn share_files(&self, database: &[u8]) -> PeerReply {
        self.require_database(&String::from_utf8_lossy(database))?;
        let paths = self.settings.shared_files.clone();
        let read = move || {
            let mut files = BTreeMap::new();
            for path in paths.iter().filter(|path| path.exists()) {
                files.insert(
                    path.file_name().unwrap_or_default().display().to_string(),
                    fs::read_to_string(path)?,
                );
            }
            Ok(files)
        };
        respond(&blocking(read).await.map_err(ClusterError::failed)?)
    }

    pub(crate) async fn check_applicant_database(
        &self,
        applicant: &PeerConnection,
    ) -> Result<(), ClusterError> {
        let description =
            call_service::<SeedNodeStatus>(applicant, DESCRIPTION_SERVICE, Bytes::new()).await?;
        self.require_database(&description.database)
    }

    fn require_database(&self, theirs: &str) -> Result<(), ClusterError> {
        let ours = &self.settings.database;
        if theirs == ours {
            return Ok(());
        }
        Err(AdmissionRejectionReason::OtherCluster.into_error(format!(
            "the joining node uses another database ({theirs:.64}) than the cluster ({ours}); give all members the same DATABASE_URL"
        )))
    }

    /// Whether an empty node that was told to bootstrap finds a cluster at its seeds.
    pub(crate) async fn seeds_have_cluster(&self) -> bool {
        let seeds = join_all(self.settings.seeds.iter().map(|seed| self.describe_seed(seed))).await;
        // A seed of another storage level does not describe itself, and may be a member.
        let has_member = seeds.into_iter().any(|seed| match seed {
            Ok(seed) => seed.is_member,
            Err(ClusterError::Refused(rejection)) => rejection.reason == AdmissionRejectionReason::Version,
            Err(_) => false,
        });
        has_member && self.require_empty().await.is_ok()
    }

    /// Waits until all other seeds are known to have no cluster, or until one may have a cluster.
    pub(crate) async fn should_bootstrap(&self) -> Result<bool, ClusterError> {
        let mut previous = None;
        loop {
            let mut failure = None;
            let mut is_unanimous = true;
            for seed in self.settings.seeds.iter().skip(1) {
                match self.describe_seed(seed).await {
                    Ok(description) => is_unanimous &= description.is_waiting,
                    Err(error) if error.is_transient() => failure = Some(error),
                    Err(error) => return Err(error),
                }
            }
            if !is_unanimous {
                return Ok(false);
            }
            let Some(error) = failure else { return Ok(true) };
            if previous.as_ref() != Some(&error) {
                self.publish(
                    ClusterEventLevel::Info,
                    format!("Waiting for all seeds before founding a cluster: {error}"),
                );
            }
            previous = Some(error);
            sleep(SEED_BACKOFF).await;
        }
    }

    /// Members that all change their addresses at once can find each other only through the seeds. A seed is
    /// only an additional address hint, which is dropped once the peer responds at another address.
    pub(crate) async fn search_seeds(self: Arc<Self>) {
        loop {
            sleep(SEARCH_INTERVAL).await;
            if self.member_peers().iter().all(|peer| peer.is_reachable()) {
                continue;
            }
            for seed in &self.settings.seeds {
                if let Ok(address) = with_port(seed, DEFAULT_PORT)
                    && let Ok(connection) = self.connect(&address, None, ConnectionLane::Admission).await
                    && let Some(peer) = self.peers.get(&connection.name)
                {
                    peer.suggest_address(&address);
                }
            }
        }
    }

    async fn describe_seed(&self, seed: &str) -> Result<SeedNodeStatus, ClusterError> {
        let address = with_port(seed, DEFAULT_PORT).map_err(ClusterError::Invalid)?;
        let connection = self.connect(&address, None, ConnectionLane::Admission).await?;
        call_service(&connection, DESCRIPTION_SERVICE, Bytes::new()).await
    }
}

/// Calls a discovery service on a peer.
async fn call_service<T: DeserializeOwned>(
    connection: &PeerConnection,
    service: &str,
    body: Bytes,
) -> Result<T, ClusterError> {
    let request = ClusterRequest::Call { service: service.to_owned(), body };
    let reply = connection.request(&request, REQUEST_TIME_MAX).await?;
    serde_json::from_slice(&reply.into_body()?).map_err(ClusterError::failed)
}

fn respond(value: &impl Serialize) -> PeerReply {
    Ok(ClusterResponse::Body(serde_json::to_vec(value).map_err(ClusterError::failed)?.into()))
}
