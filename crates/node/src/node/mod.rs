//! A node's lifecycle: it is built in order, runs, and shuts down in reverse order.
//!
//! This module only starts and stops subsystems. Each subsystem is responsible for its own behaviour and
//! failures.

mod assembly;
mod build;
mod error;
mod examiner;
mod identity;
mod keyring;
mod maintenance;
mod rotation;
mod running;
mod shared_keys;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{ShutdownSignal, TaskError, TaskSupervisor};

pub use self::assembly::{NodeCore, NodeCoreResources};
pub use self::error::Error;
pub use self::keyring::local_sequencer_keys;
pub(crate) use self::keyring::rotated_secrets_keys;
use self::rotation::NodeKeyRotator;
pub use self::running::RunningNode;
use crate::backup::FileCopyServer;
use crate::config::ProcessRoles;
use crate::continuity::ContinuityMonitor;
use crate::data::DataFolder;
use crate::disk::DiskMonitor;
use crate::process::ProcessMetrics;
use crate::traces::TraceExporter;

/// The interval between updates of the process metrics.
const PROCESS_METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// A node that is ready to run.
#[derive(Debug)]
pub struct Node {
    data: DataFolder,
    assembly: NodeCore,
    gateway: bowline_gateway::GatewayService,
    background_tasks: NodeBackgroundTasks,
    restart: ShutdownSignal,
    drain_time: Duration,
}

/// The tasks that watch the machine and the process, export traces, follow key rotations, and hand files to backups.
#[derive(Debug)]
struct NodeBackgroundTasks {
    disk: DiskMonitor,
    traces: Option<TraceExporter>,
    process: ProcessMetrics,
    file_copy_server: FileCopyServer,
    schedule: Option<crate::backup::BackupSchedule>,
    rotator: Arc<NodeKeyRotator>,
    continuity: ContinuityMonitor,
}

impl Node {
    /// Returns the gateway's address. A process without the gateway role serves its health checks there.
    pub fn address(&self) -> SocketAddr {
        self.gateway.address()
    }

    /// The roles of this process.
    pub fn roles(&self) -> ProcessRoles {
        self.assembly.roles()
    }

    /// Returns a signal that fires when the cluster or a rewind requires a restart. The caller then stops the
    /// node and restarts the program.
    pub fn restart_request(&self) -> ShutdownSignal {
        self.restart.clone()
    }

    /// Returns the event log's handle, for callers in the same process.
    pub fn line(&self) -> &bowline_event_log::EventLogHandle {
        self.assembly.line()
    }

    /// Serves until `stop` resolves or a task fails, and then shuts down in order:
    /// - The gateway completes its in-flight requests, while the followers of the event log and of chains
    ///   finish their current step.
    /// - The event log writes its pending events.
    /// - The store closes.
    ///
    /// # Errors
    /// A task failed, or connections did not close in time.
    pub async fn run(self, stop: impl Future<Output = ()> + Send) -> Result<(), Error> {
        let Self { data, assembly, gateway, background_tasks: watches, drain_time, .. } = self;
        let last_sync = watches.continuity.final_sync();
        watches.spawn(assembly.tasks());
        // The future is boxed because it holds the gateway and all tasks.
        let ended = Box::pin(assembly.run(move |closing| gateway.run(closing, drain_time), stop)).await;
        last_sync.await;
        drop(data);
        ended?;
        tracing::info!(component = "node", "Stopped");
        Ok(())
    }
}

impl NodeBackgroundTasks {
    fn spawn(self, tasks: &TaskSupervisor) {
        let Self { disk, traces, process, file_copy_server: handover, schedule, rotator, continuity } = self;
        tasks.spawn("rewind detection", continuity.run(tasks.shutdown().clone()));
        tasks.spawn("key rotations", rotator.follow_rotations(tasks.shutdown().clone()));
        tasks.spawn("disk", disk.run(tasks.shutdown().clone()));
        tasks.spawn("files of parts", handover.run(tasks.shutdown().clone()));
        if let Some(schedule) = schedule {
            tasks.spawn("scheduled backups", schedule.run(tasks.shutdown().clone()));
        }
        if let Some(traces) = traces {
            tasks.spawn("traces", traces.run(tasks.shutdown().clone()));
        }
        tasks.spawn("metrics", update_process_metrics(process, tasks.shutdown().clone()));
    }
}

async fn update_process_metrics(process: ProcessMetrics, shutdown: ShutdownSignal) -> Result<(), TaskError> {
    while !shutdown.has_begun() {
        tokio::select! {
            () = tokio::time::sleep(PROCESS_METRICS_INTERVAL) => process.update(),
            () = shutdown.begun() => {}
        }
    }
    Ok(())
}
