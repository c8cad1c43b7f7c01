//! Membership, mutual TLS and a replicated log for several nodes, built on `openraft`.
//!
//! ```text
//! propose ─► session ─► leader ─► log (each member) ─► state ─► StateMachine
//! ```
//!
//! A member has three threads of its own: consensus and gossip, the log writer, and the apply thread. A busy application
//! therefore delays neither heartbeats nor lease renewals. The crate does not interpret commands, addresses nodes by name, and
//! exposes no `openraft` type. It tolerates crashes, partitions and damaged files, but trusts every holder of a node certificate.

mod admin;
mod apply;
mod cluster;
mod codec;
mod discovery;
mod engine;
mod error;
mod events;
mod gossip;
mod identity;
mod join;
mod leader;
mod level;
mod log;
mod machine;
mod membership;
mod net;
mod node;
mod peers;
mod proposer;
mod registry;
mod replica;
mod reversion;
mod session;
mod settings;
mod standby;
mod startup;
mod state;
mod supervisor;
mod types;
mod verify;
mod view;
mod workload;

#[cfg(test)]
extern crate self as bowline_cluster;
#[cfg(test)]
#[path = "../tests/it/toy.rs"]
mod toy;

use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

pub use cluster::{Cluster, PeerCallHandler};
pub use discovery::fetch_shared_files;
pub use error::{AdmissionRejection, AdmissionRejectionReason, CallError, ClusterError, OpenError};
pub use events::{ClusterEvent, ClusterEventLevel};
pub use identity::{MemberResetMode, SavedMemberSettings, reset_member, saved_member};
pub use level::find_other_levels;
pub use machine::*;
#[doc(hidden)]
pub use net::wire::check_decoders;
pub use registry::{RegistryEntry, RegistryWriteCondition};
pub use settings::{ClusterSettings, ClusterStartMode, DEFAULT_PORT, MEMBERS_MAX, TlsFiles};
pub use standby::{StandbyListener, call_direct};
pub use verify::{ReplicaCheck, ReplicaVerification};
pub use view::{
    ClusterView, MemberView, NodeClusterStatus, NodeGossipReport, PeerHealth, RejectedConnectionRecord,
};
pub use workload::*;

/// The polling interval for waits that are not on the path of a successful write.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn random_id() -> u64 {
    let (high, low) = uuid::Uuid::new_v4().as_u64_pair();
    high ^ low
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    bowline_runtime::spawn_blocking(work).await?
}

/// Returns whether the condition held within `time_max`.
async fn poll_until(time_max: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let start = Instant::now();
    while !condition() {
        if start.elapsed() >= time_max {
            return false;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    true
}
