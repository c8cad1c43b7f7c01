//! Monitors the data folder's disk. Closes the store's write gate before the disk is full, deletes the
//! ballast file when it is full, and reopens the gate when space is available.
//!
//! The ballast file only reserves space. Without it, a full disk would block essential writes: the final
//! write-ahead log checkpoint, a key revocation, or a restart. The store, not this module, decides which
//! writes are rejected while the gate is closed. An external database has no gate, so the disk is then only
//! measured.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bowline_runtime::{ShutdownSignal, TaskError};
use bowline_store::{DiskSpaceState, WriteGate};
use metrics::gauge;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;

use crate::config::DiskConfig;
use crate::data::DataFolder;
use crate::metrics::{DISK_BALLAST, DISK_FREE, READ_ONLY};

/// The interval between checks. A check also runs as soon as the store finds the disk full.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const MIB: u64 = 1 << 20;

/// The space needed to open the embedded database, for its write-ahead log index and a migration.
const START_BYTES: u64 = 4 * MIB;

/// Free space above the minimum that is required to reopen the gate, which prevents flapping.
const REOPEN_BYTES: u64 = MIB;

/// The monitor of one disk. It is cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DiskMonitor(Arc<DiskMonitorState>);

#[derive(Debug)]
struct DiskMonitorState {
    folder: PathBuf,
    ballast: PathBuf,
    free_bytes_min: u64,
    ballast_bytes: u64,
    gate: Option<WriteGate>,
    /// Whether the last attempt to create the ballast failed, so that the failure is logged only once.
    has_ballast_failed: AtomicBool,
}

/// One measurement of the disk.
#[derive(Debug, Clone, Copy)]
struct DiskMeasurement {
    space_state: DiskSpaceState,
    free_bytes: u64,
    ballast: u64,
}

/// The monitor's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskAction {
    Nothing,
    /// Close the gate because free space is low.
    Close,
    /// Delete the ballast because the disk is full.
    GiveUpBallast,
    /// Recreate the ballast and then open the gate, because there is enough space.
    Restore,
}

impl DiskMonitor {
    pub(crate) fn new(config: DiskConfig, data: &DataFolder, gate: Option<WriteGate>) -> Self {
        Self(Arc::new(DiskMonitorState {
            folder: data.path().to_owned(),
            ballast: data.ballast(),
            free_bytes_min: config.free_mib_min.saturating_mul(MIB),
            ballast_bytes: config.ballast_mib.saturating_mul(MIB),
            gate,
            has_ballast_failed: AtomicBool::new(false),
        }))
    }

    /// Deletes the ballast if the disk is too full for a node to start.
    pub(crate) fn free_space_for_startup(data: &DataFolder) {
        let full = free_bytes(data.path()).is_ok_and(|free| free < START_BYTES);
        if full && size(&data.ballast()) > 0 {
            release_ballast(&data.ballast());
        }
    }

    /// Checks the disk periodically until shutdown begins.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), TaskError> {
        let gate = self.0.gate.clone().unwrap_or_default();
        let mut space_state = gate.watch();
        while !shutdown.has_begun() {
            space_state.borrow_and_update();
            let watch = self.clone();
            if let Err(error) = bowline_runtime::spawn_blocking(move || watch.activate()).await {
                return Err(TaskError { task: "disk", cause: error.to_string() });
            }
            tokio::select! {
                _ = tokio::time::timeout(CHECK_INTERVAL, space_state.changed()) => {}
                () = shutdown.begun() => {}
            }
        }
        Ok(())
    }

    /// Checks the disk once and takes the required action.
    pub(crate) fn activate(&self) {
        self.0.activate();
    }
}

impl DiskMonitorState {
    fn activate(&self) {
        let free = match free_bytes(&self.folder) {
            Ok(free) => free,
            Err(error) => {
                tracing::warn!(component = "node", %error, "Failed to measure free disk space");
                return;
            }
        };
        gauge!(DISK_FREE).set(free as f64);
        let Some(gate) = &self.gate else { return };
        let measurement = DiskMeasurement {
            space_state: gate.disk_space(),
            free_bytes: free,
            ballast: size(&self.ballast),
        };
        match self.next_action(measurement) {
            DiskAction::Nothing => {}
            DiskAction::Close => {
                let free_min = self.free_bytes_min;
                gate.set(DiskSpaceState::Low);
                tracing::error!(
                    component = "node",
                    free,
                    free_min,
                    "Disk nearly full; events are rejected until space is freed"
                );
            }
            DiskAction::GiveUpBallast => release_ballast(&self.ballast),
            DiskAction::Restore => self.restore_ballast_and_gate(gate, measurement),
        }
        gauge!(READ_ONLY).set(if gate.disk_space() == DiskSpaceState::Enough { 0.0 } else { 1.0 });
        gauge!(DISK_BALLAST).set(size(&self.ballast) as f64);
    }

    fn next_action(&self, measurement: DiskMeasurement) -> DiskAction {
        let missing = self.ballast_bytes.saturating_sub(measurement.ballast);
        let enough = measurement.free_bytes
            >= self.free_bytes_min.saturating_add(missing).saturating_add(REOPEN_BYTES);
        match measurement.space_state {
            DiskSpaceState::Enough if measurement.free_bytes < self.free_bytes_min => DiskAction::Close,
            DiskSpaceState::Enough if measurement.ballast > self.ballast_bytes || missing > 0 && enough => {
                DiskAction::Restore
            }
            DiskSpaceState::Enough => DiskAction::Nothing,
            DiskSpaceState::Full if measurement.ballast > 0 && !enough => DiskAction::GiveUpBallast,
            DiskSpaceState::Low | DiskSpaceState::Full if enough => DiskAction::Restore,
            DiskSpaceState::Low | DiskSpaceState::Full => DiskAction::Nothing,
        }
    }

    /// Resizes the ballast to its configured size, and then opens the gate.
    fn restore_ballast_and_gate(&self, gate: &WriteGate, measurement: DiskMeasurement) {
        let has_ballast = measurement.ballast == self.ballast_bytes || self.resize_ballast();
        // A disk that reports free space but fails to allocate it, for example because of a quota, is treated
        // as full.
        if has_ballast && measurement.space_state != DiskSpaceState::Enough {
            gate.set(DiskSpaceState::Enough);
            tracing::info!(
                component = "node",
                free = measurement.free_bytes,
                "Disk has free space again; events are accepted"
            );
        }
    }

    /// Resizes the ballast to its configured size, and returns whether that succeeded.
    fn resize_ballast(&self) -> bool {
        let result = match self.ballast_bytes {
            0 => fs::remove_file(&self.ballast),
            bytes => allocate_file(&self.ballast, bytes),
        };
        let Err(error) = result else {
            self.has_ballast_failed.store(false, Ordering::Relaxed);
            return true;
        };
        if !self.has_ballast_failed.swap(true, Ordering::Relaxed) {
            tracing::warn!(component = "node", %error, "Failed to create the ballast file");
        }
        drop(fs::remove_file(&self.ballast));
        false
    }
}

fn release_ballast(ballast: &Path) {
    match fs::remove_file(ballast) {
        Ok(()) => tracing::warn!(component = "node", "Ballast file released"),
        Err(error) => tracing::error!(component = "node", %error, "Failed to release the ballast file"),
    }
}

/// Returns the space that is available to an unprivileged process.
pub(crate) fn free_bytes(folder: &Path) -> io::Result<u64> {
    let disk = statvfs(folder)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Returns the file's size, or 0 if it does not exist.
fn size(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |measurement| measurement.len())
}

/// Creates a file and allocates `bytes` of disk space for it.
fn allocate_file(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Ok(()) => Ok(()),
        Err(Errno::OPNOTSUPP) => write_zeros(&mut file, bytes),
        Err(error) => Err(error.into()),
    }
}

/// The fallback for file systems that do not support `fallocate`.
fn write_zeros(file: &mut File, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; MIB as usize];
    for _ in 0..bytes / MIB {
        file.write_all(&zeros)?;
    }
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(free_mib_min: u64, ballast_mib: u64) -> (tempfile::TempDir, DiskMonitorState) {
        let folder = tempfile::tempdir().unwrap();
        let gate = Some(WriteGate::default());
        let disk = DiskMonitorState {
            folder: folder.path().to_owned(),
            ballast: folder.path().join("ballast"),
            free_bytes_min: free_mib_min * MIB,
            ballast_bytes: ballast_mib * MIB,
            gate,
            has_ballast_failed: AtomicBool::new(false),
        };
        (folder, disk)
    }

    #[test]
    fn each_disk_state_selects_the_expected_action() {
        let (_folder, disk) = disk(10, 4);
        let cases = [
            (DiskSpaceState::Enough, 100, 4, DiskAction::Nothing),
            (DiskSpaceState::Enough, 10, 4, DiskAction::Nothing),
            (DiskSpaceState::Enough, 9, 4, DiskAction::Close),
            (DiskSpaceState::Enough, 9, 0, DiskAction::Close),
            // The ballast is created only if the minimum free space remains afterwards.
            (DiskSpaceState::Enough, 14, 0, DiskAction::Nothing),
            (DiskSpaceState::Enough, 15, 0, DiskAction::Restore),
            // The settings have changed.
            (DiskSpaceState::Enough, 100, 6, DiskAction::Restore),
            (DiskSpaceState::Low, 10, 4, DiskAction::Nothing),
            (DiskSpaceState::Low, 11, 4, DiskAction::Restore),
            (DiskSpaceState::Low, 0, 4, DiskAction::Nothing),
            (DiskSpaceState::Full, 0, 4, DiskAction::GiveUpBallast),
            (DiskSpaceState::Full, 4, 0, DiskAction::Nothing),
            (DiskSpaceState::Full, 14, 0, DiskAction::Nothing),
            (DiskSpaceState::Full, 15, 0, DiskAction::Restore),
            // Space was freed before the monitor's next check.
            (DiskSpaceState::Full, 11, 4, DiskAction::Restore),
        ];
        for (space_state, free, ballast, step) in cases {
            let measurement = DiskMeasurement { space_state, free_bytes: free * MIB, ballast: ballast * MIB };
            assert_eq!(disk.next_action(measurement), step, "{measurement:?}");
        }
        let (_folder, unwatched) = self::disk(0, 0);
        let measurement = |space_state, free| DiskMeasurement { space_state, free_bytes: free, ballast: 0 };
        assert_eq!(unwatched.next_action(measurement(DiskSpaceState::Enough, 0)), DiskAction::Nothing);
        assert_eq!(unwatched.next_action(measurement(DiskSpaceState::Full, 0)), DiskAction::Nothing);
        assert_eq!(unwatched.next_action(measurement(DiskSpaceState::Full, MIB)), DiskAction::Restore);
    }

    #[test]
    fn ballast_allocates_and_releases_disk_space() {
        use std::os::unix::fs::MetadataExt;
        let (_folder, disk) = disk(0, 2);
        disk.activate();
        let ballast_metadata = fs::metadata(&disk.ballast).unwrap();
        assert_eq!(ballast_metadata.len(), 2 * MIB);
        assert!(ballast_metadata.blocks() * 512 >= 2 * MIB, "a hole takes no room");
        write_zeros(&mut File::create(&disk.ballast).unwrap(), 2 * MIB).unwrap();
        assert_eq!(size(&disk.ballast), 2 * MIB);
        let gate = disk.gate.as_ref().unwrap();
        // Simulates a quota: a write failed although the disk reports plenty of space.
        gate.set(DiskSpaceState::Full);
        disk.activate();
        assert_eq!(gate.disk_space(), DiskSpaceState::Enough);
        let smaller = DiskMonitorState {
            folder: disk.folder.clone(),
            ballast: disk.ballast.clone(),
            free_bytes_min: 0,
            ballast_bytes: MIB,
            gate: Some(gate.clone()),
            has_ballast_failed: AtomicBool::new(false),
        };
        smaller.activate();
        assert_eq!(size(&disk.ballast), MIB);
        let none = DiskMonitorState { ballast_bytes: 0, ..smaller };
        none.activate();
        assert!(!none.ballast.exists());
        none.activate();
        disk.activate();
        release_ballast(&disk.ballast);
        assert_eq!(size(&disk.ballast), 0);
    }
}
