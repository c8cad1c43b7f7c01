//! A node: built in order, run, and taken down in the reverse order.
//!
//! It starts and stops; what a subsystem does, and whether it fails, is the subsystem's business.

mod assembly;
mod build;
mod error;
mod examiner;
mod identity;
mod keyring;
mod maintenance;
mod rotation;
mod shared_keys;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Shutdown, TaskError, Tasks};

pub use self::assembly::{Assembly, Host};
pub use self::error::Error;
pub(crate) use self::keyring::rotated_secrets_keys;
use self::rotation::Rotator;
use crate::backup::HandOver;
use crate::config::Roles;
use crate::continuity::ContinuityWatch;
use crate::data::DataFolder;
use crate::disk::DiskWatch;
use crate::process::ProcessMetrics;
use crate::traces::TraceExporter;

/// Between two looks at the process.
const PROCESS_PERIOD: Duration = Duration::from_secs(5);

/// A node that is ready to run.
#[derive(Debug)]
pub struct Node {
    data: DataFolder,
    assembly: Assembly,
    gateway: bowline_gateway::Service,
    watches: Watches,
    restart: Shutdown,
    drain_time: Duration,
}

/// The tasks that watch the machine and the process, export traces, follow key rotations, and hand files to backups.
#[derive(Debug)]
struct Watches {
    disk: DiskWatch,
    traces: Option<TraceExporter>,
    process: ProcessMetrics,
    handover: HandOver,
    schedule: Option<crate::backup::BackupSchedule>,
    rotator: Arc<Rotator>,
    continuity: ContinuityWatch,
}

impl Node {
    /// Where the gateway listens; a process without that role answers there whether it is well.
    pub fn address(&self) -> SocketAddr {
        self.gateway.address()
    }

    /// The roles of this process.
    pub fn roles(&self) -> Roles {
        self.assembly.roles()
    }

    /// Begins when the cluster or a rewind needs a restart. The caller then stops the node and starts the program again.
    pub fn restart_request(&self) -> Shutdown {
        self.restart.clone()
    }

    /// The line, for callers in the same process.
    pub fn line(&self) -> &bowline_line::Handle {
        self.assembly.line()
    }

    /// Serves until `stop` resolves or a task fails, then drains: the gateway answers what was begun, while what
    /// follows the line and the chains ends its present step; then the line writes what was handed over, then the
    /// store closes.
    ///
    /// # Errors
    /// A task that failed, or connections that did not end in time.
    pub async fn run(self, stop: impl Future<Output = ()> + Send) -> Result<(), Error> {
        let Self { data, assembly, gateway, watches, drain_time, .. } = self;
        let last_sync = watches.continuity.last_sync();
        watches.spawn(assembly.tasks());
        // On the heap, since it holds the gateway beside all tasks.
        let ended = Box::pin(assembly.run(move |closing| gateway.run(closing, drain_time), stop)).await;
        last_sync.await;
        drop(data);
        ended?;
        tracing::info!(component = "node", "Stopped");
        Ok(())
    }
}

impl Watches {
    fn spawn(self, tasks: &Tasks) {
        let Self { disk, traces, process, handover, schedule, rotator, continuity } = self;
        tasks.spawn("rewind detection", continuity.run(tasks.shutdown().clone()));
        tasks.spawn("key rotations", rotator.follow(tasks.shutdown().clone()));
        tasks.spawn("disk", disk.run(tasks.shutdown().clone()));
        tasks.spawn("files of parts", handover.run(tasks.shutdown().clone()));
        if let Some(schedule) = schedule {
            tasks.spawn("scheduled backups", schedule.run(tasks.shutdown().clone()));
        }
        if let Some(traces) = traces {
            tasks.spawn("traces", traces.run(tasks.shutdown().clone()));
        }
        tasks.spawn("metrics", watch_process(process, tasks.shutdown().clone()));
    }
}

async fn watch_process(process: ProcessMetrics, shutdown: Shutdown) -> Result<(), TaskError> {
    while !shutdown.has_begun() {
        tokio::select! {
            () = tokio::time::sleep(PROCESS_PERIOD) => process.look(),
            () = shutdown.begun() => {}
        }
    }
    Ok(())
}
