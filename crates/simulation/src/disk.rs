//! A disk in memory: what was written is there until the power fails, and what was synced is there after that.
//!
//! A file has its bytes as readers see them, the bytes that are durable, and the changes since the last sync in their order.
//! When the power fails, each of these changes is kept, lost or torn at a sector, as the seed says. Faults come on command:
//! calls that fail, a sync that loses what it was to keep (as Linux does: what failed to be written once is not written
//! again), a full disk, and power that fails after so many calls. A name that was deleted is deleted for good.

mod files;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sha2::{Digest, Sha256};

use self::files::Stored;
pub(crate) use self::files::{Level, OpenFile, Span, delete, look, open};
use crate::foreign::SharedPage;
use crate::rng::Rng;

/// Bytes that reach the disk together or not at all.
const SECTOR_BYTES: usize = 512;

/// Why a call failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskError {
    /// Reading.
    Read,
    /// The file ends before what was to be read; the rest is zeros.
    ShortRead,
    /// Writing, or anything once the power is off.
    Write,
    /// Making durable.
    Sync,
    /// There is no room.
    Full,
    /// Another connection holds a lock.
    Busy,
    /// There is no such file.
    NoFile,
}

/// Calls that a fault may strike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Call {
    /// Reading.
    Read,
    /// Writing and cutting off.
    Write,
    /// Making durable.
    Sync,
    /// A sync of the main database file, which ends a checkpoint. Faults of `Sync` strike it, too.
    CheckpointSync,
}

/// The fault to cause.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// After so many calls of that kind so many fail.
    Failing {
        /// Which calls.
        call: Call,
        /// Calls that go well before.
        after: u64,
        /// Calls that fail.
        times: u64,
    },
    /// No file grows.
    Full,
    /// After so many writes and syncs everything fails until the disk is started again.
    PowerCut {
        /// Calls that go well before.
        after: u64,
    },
}

#[derive(Debug)]
struct State {
    files: BTreeMap<String, Stored>,
    rng: Rng,
    /// Grows with each start; a file that was opened before is of no more use.
    life: u64,
    is_powered: bool,
    faults: Vec<Fault>,
    handles: u64,
    /// Memory of lives that are over: a connection that is being dropped may still look at it.
    retired: Vec<SharedPage>,
}

/// A disk; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Disk {
    number: u64,
    state: Arc<Mutex<State>>,
}

/// All disks of the process, by the number in their files' paths.
static DISKS: Mutex<BTreeMap<u64, Disk>> = Mutex::new(BTreeMap::new());

/// The disk that a path names.
fn disk_of(path: &str) -> Option<Disk> {
    let number = path.strip_prefix("/disk-")?.split('/').next()?.parse().ok()?;
    DISKS.lock().unwrap_or_else(PoisonError::into_inner).get(&number).cloned()
}

impl Disk {
    /// An empty disk.
    pub(crate) fn new(rng: Rng) -> Self {
        Self::holding(BTreeMap::new(), rng)
    }

    fn holding(files: BTreeMap<String, Stored>, rng: Rng) -> Self {
        static NUMBERS: AtomicU64 = AtomicU64::new(1);
        let number = NUMBERS.fetch_add(1, Ordering::SeqCst);
        let state = State {
            files,
            rng,
            life: 1,
            is_powered: true,
            faults: Vec::new(),
            handles: 0,
            retired: Vec::new(),
        };
        let disk = Self { number, state: Arc::new(Mutex::new(state)) };
        DISKS.lock().unwrap_or_else(PoisonError::into_inner).insert(number, disk.clone());
        disk
    }

    /// A file's path for SQLite.
    pub(crate) fn path(&self, file: &str) -> String {
        format!("/disk-{}/{file}", self.number)
    }

    /// Arms a fault.
    pub(crate) fn arm(&self, fault: Fault) {
        self.lock().faults.push(fault);
    }

    /// Nothing more goes wrong that has not gone wrong yet.
    pub(crate) fn heal(&self) {
        self.lock().faults.clear();
    }

    /// Whether a fault has cut the power.
    pub(crate) fn is_powered(&self) -> bool {
        self.lock().is_powered
    }

    /// From now on every call fails.
    pub(crate) fn cut_power(&self) {
        self.lock().is_powered = false;
    }

    /// Starts again after the power failed: files hold what is durable, and of the rest what the seed says.
    pub(crate) fn restart(&self) {
        let mut state = self.lock();
        let State { files, rng, .. } = &mut *state;
        // One power failure keeps all, nothing, or some of what waited.
        let keep_percent = [0, 100, 30, 70][rng.index(4)];
        for file in files.values_mut() {
            file.lose(keep_percent, rng);
        }
        state.end_process();
        state.files.retain(|_, file| file.is_kept());
    }

    /// Starts again after only the process died: the cache keeps every write, including those that a failed sync dropped.
    pub(crate) fn restart_process(&self) {
        self.lock().end_process();
    }

    /// Another disk that holds what is durable of this one: what would be left if the power failed now, at the worst.
    pub(crate) fn durable(&self) -> Self {
        let state = self.lock();
        let images = state.files.iter().map(|(name, file)| (name.clone(), file.durable_copy()));
        let images = images.filter(|(_, file)| file.is_kept()).collect();
        drop(state);
        Self::holding(images, Rng::new(0, 0))
    }

    /// A hash of all that is durable.
    pub(crate) fn digest(&self) -> String {
        let state = self.lock();
        let mut hash = Sha256::new();
        for (name, file) in &state.files {
            hash.update(name.as_bytes());
            hash.update(file.durable());
        }
        hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Disconnects the disk.
    pub(crate) fn remove(self) {
        DISKS.lock().unwrap_or_else(PoisonError::into_inner).remove(&self.number);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn end_process(&mut self) {
        for file in self.files.values_mut() {
            self.retired.append(&mut file.close_all());
        }
        self.life += 1;
        self.is_powered = true;
        self.faults.clear();
    }

    /// Whether a call fails now.
    fn strike(&mut self, call: Call) -> Option<DiskError> {
        if !self.is_powered {
            return Some(DiskError::Write);
        }
        let mut failed = None;
        for fault in &mut self.faults {
            match fault {
                Fault::Failing { call: struck, after, times }
                    if *struck == call || (*struck, call) == (Call::Sync, Call::CheckpointSync) =>
                {
                    if *after > 0 {
                        *after -= 1;
                    } else if *times > 0 {
                        *times -= 1;
                        failed = Some(match call {
                            Call::Read => DiskError::Read,
                            Call::Write => DiskError::Write,
                            Call::Sync | Call::CheckpointSync => DiskError::Sync,
                        });
                    }
                }
                Fault::PowerCut { after } if call != Call::Read => {
                    if *after == 0 {
                        self.is_powered = false;
                        return Some(DiskError::Write);
                    }
                    *after -= 1;
                }
                Fault::Failing { .. } | Fault::Full | Fault::PowerCut { .. } => {}
            }
        }
        failed
    }

    fn is_full(&self) -> bool {
        self.faults.contains(&Fault::Full)
    }
}
