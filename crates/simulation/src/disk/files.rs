//! Files of a simulated disk: their bytes, what of them is durable, and the locks that SQLite's connections take.
//!
//! Locks follow SQLite's documentation of `xLock` and `xShmLock`. They bind the connections of one process; there is no
//! other one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{Call, Disk, DiskError, SECTOR_BYTES, disk_of};
use crate::foreign::SharedPage;
use crate::rng::Rng;

/// Locks in a database's shared memory.
const SHARED_LOCKS: usize = 8;

/// How much of a file a connection has locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// Nothing.
    None,
    /// For reading.
    Shared,
    /// For reading, and for writing soon.
    Reserved,
    /// For writing as soon as the readers are gone.
    Pending,
    /// For writing.
    Exclusive,
}

/// Locks of the shared memory, side by side.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Span {
    pub(crate) first: usize,
    pub(crate) count: usize,
    pub(crate) is_exclusive: bool,
}

#[derive(Debug, Clone)]
enum Change {
    Write { at: usize, bytes: Vec<u8> },
    Truncate(usize),
}

impl Change {
    fn apply(&self, to: &mut Vec<u8>) {
        match self {
            Self::Write { at, bytes } => {
                let end = at + bytes.len();
                if to.len() < end {
                    to.resize(end, 0);
                }
                to[*at..end].copy_from_slice(bytes);
            }
            Self::Truncate(length) => to.truncate(*length),
        }
    }

    /// The change without some of the sectors that it touches.
    fn torn(&self, rng: &mut Rng) -> Vec<Self> {
        let Self::Write { at, bytes } = self else { return vec![self.clone()] };
        let mut kept = Vec::new();
        let (mut begin, end) = (*at, at + bytes.len());
        while begin < end {
            let next = ((begin / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
            if rng.percent(50) {
                kept.push(Self::Write { at: begin, bytes: bytes[begin - at..next - at].to_vec() });
            }
            begin = next;
        }
        kept
    }
}

/// A file. Images of the disk share its bytes until one of them is written to.
#[derive(Debug, Default)]
pub(super) struct Stored {
    now: Arc<Vec<u8>>,
    durable: Arc<Vec<u8>>,
    changes: Vec<Change>,
    /// Whether its name is durable: the first sync of a file also syncs its folder.
    is_named: bool,
    locks: BTreeMap<u64, Level>,
    pages: Vec<SharedPage>,
    users: BTreeSet<u64>,
    exclusive: [Option<u64>; SHARED_LOCKS],
    shared: [BTreeSet<u64>; SHARED_LOCKS],
}

impl Stored {
    /// Another file that holds what is durable of this one.
    pub(super) fn durable_copy(&self) -> Self {
        let [now, durable] = [(); 2].map(|()| Arc::clone(&self.durable));
        Self { now, durable, is_named: self.is_named, ..Self::default() }
    }

    /// The power fails: of what was not synced so much is kept.
    pub(super) fn lose(&mut self, keep_percent: u64, rng: &mut Rng) {
        let durable = Arc::make_mut(&mut self.durable);
        for change in std::mem::take(&mut self.changes) {
            if !rng.percent(keep_percent) {
                continue;
            }
            if keep_percent < 100 && rng.percent(25) {
                change.torn(rng).iter().for_each(|part| part.apply(durable));
            } else {
                change.apply(durable);
            }
            self.is_named = true;
        }
        self.now = Arc::clone(&self.durable);
    }

    pub(super) fn durable(&self) -> &[u8] {
        &self.durable
    }

    pub(super) fn is_kept(&self) -> bool {
        self.is_named
    }

    /// Releases all locks and returns the shared memory.
    pub(super) fn close_all(&mut self) -> Vec<SharedPage> {
        self.locks.clear();
        self.users.clear();
        (self.exclusive, self.shared) = Default::default();
        std::mem::take(&mut self.pages)
    }

    fn change(&mut self, change: Change) {
        change.apply(Arc::make_mut(&mut self.now));
        self.changes.push(change);
    }

    fn sync(&mut self) {
        let durable = Arc::make_mut(&mut self.durable);
        for change in std::mem::take(&mut self.changes) {
            change.apply(durable);
        }
        self.is_named = true;
    }
}

/// An open file of a connection.
#[derive(Debug)]
pub(crate) struct OpenFile {
    disk: Disk,
    name: String,
    id: u64,
    life: u64,
    is_temporary: bool,
}

/// Opens a file, and makes it if that is allowed; one without a name is gone when it is closed.
pub(crate) fn open(path: Option<String>, may_create: bool) -> Result<OpenFile, DiskError> {
    let is_temporary = path.is_none();
    let disk = match &path {
        Some(path) => disk_of(path).ok_or(DiskError::NoFile)?,
        None => Disk::new(Rng::new(0, 0)),
    };
    let mut state = disk.lock();
    if !state.is_powered {
        return Err(DiskError::NoFile);
    }
    state.handles += 1;
    let (id, life) = (state.handles, state.life);
    let name = key(&path.unwrap_or_default());
    if !may_create && !is_temporary && !state.files.contains_key(&name) {
        return Err(DiskError::NoFile);
    }
    state.files.entry(name.clone()).or_default();
    drop(state);
    Ok(OpenFile { disk, name, id, life, is_temporary })
}

/// The path within its disk: an image of a disk has the same files under another number.
fn key(path: &str) -> String {
    path.splitn(3, '/').nth(2).unwrap_or_default().to_owned()
}

/// Deletes a file.
pub(crate) fn delete(path: &str) -> Result<(), DiskError> {
    let disk = disk_of(path).ok_or(DiskError::NoFile)?;
    let mut state = disk.lock();
    if let Some(error) = state.strike(Call::Write) {
        return Err(error);
    }
    state.files.remove(&key(path)).map(drop).ok_or(DiskError::NoFile)
}

/// Whether a file is there, and whether it holds anything.
pub(crate) fn look(path: &str) -> (bool, bool) {
    let Some(disk) = disk_of(path) else { return (false, false) };
    let state = disk.lock();
    state.files.get(&key(path)).map_or((false, false), |file| (true, !file.now.is_empty()))
}

impl OpenFile {
    /// Runs a call on the file, unless the life in which it was opened is over.
    fn on<T>(
        &self,
        call: Option<Call>,
        work: impl FnOnce(&mut Stored, bool) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let mut state = self.disk.lock();
        if state.life != self.life || !state.is_powered {
            return Err(DiskError::Write);
        }
        let struck = call.and_then(|call| state.strike(call));
        let is_full = state.is_full();
        let half = state.rng.next();
        let file = state.files.get_mut(&self.name).ok_or(DiskError::Write)?;
        match struck {
            // What could not be written is not tried again, and readers still see it.
            Some(DiskError::Sync) => {
                let mut rng = Rng::new(half, 0);
                file.changes.retain(|_| rng.percent(50));
                Err(DiskError::Sync)
            }
            Some(error) => Err(error),
            None => work(file, is_full),
        }
    }

    pub(crate) fn read(&self, at: usize, into: &mut [u8]) -> Result<(), DiskError> {
        self.on(Some(Call::Read), |file, _| {
            let there = file.now.get(at..).unwrap_or_default();
            let count = there.len().min(into.len());
            into[..count].copy_from_slice(&there[..count]);
            into[count..].fill(0);
            if count < into.len() { Err(DiskError::ShortRead) } else { Ok(()) }
        })
    }

    pub(crate) fn write(&self, at: usize, from: &[u8]) -> Result<(), DiskError> {
        self.on(Some(Call::Write), |file, is_full| {
            if is_full && at + from.len() > file.now.len() {
                return Err(DiskError::Full);
            }
            file.change(Change::Write { at, bytes: from.to_vec() });
            Ok(())
        })
    }

    pub(crate) fn truncate(&self, length: usize) -> Result<(), DiskError> {
        self.on(Some(Call::Write), |file, _| {
            file.change(Change::Truncate(length));
            Ok(())
        })
    }

    pub(crate) fn sync(&self) -> Result<(), DiskError> {
        let call = if self.name.ends_with(".db") { Call::CheckpointSync } else { Call::Sync };
        self.on(Some(call), |file, _| {
            file.sync();
            Ok(())
        })
    }

    pub(crate) fn length(&self) -> Result<usize, DiskError> {
        self.on(None, |file, _| Ok(file.now.len()))
    }

    pub(crate) fn lock(&self, level: Level) -> Result<(), DiskError> {
        self.on(None, |file, _| {
            let of_others = file.locks.iter().filter(|(id, _)| **id != self.id).map(|(_, level)| *level);
            let highest = of_others.max().unwrap_or(Level::None);
            let own = file.locks.get(&self.id).copied().unwrap_or(Level::None);
            if own >= level {
                return Ok(());
            }
            let is_free = match level {
                Level::None => true,
                Level::Shared => highest < Level::Pending,
                Level::Reserved => highest < Level::Reserved,
                Level::Pending | Level::Exclusive => highest == Level::None,
            };
            if is_free {
                file.locks.insert(self.id, level);
                return Ok(());
            }
            if level == Level::Exclusive && highest == Level::Shared {
                // New readers wait; the present ones end.
                file.locks.insert(self.id, Level::Pending);
            }
            Err(DiskError::Busy)
        })
    }

    pub(crate) fn unlock(&self, level: Level) {
        let unlocked = self.on(None, |file, _| {
            if level == Level::None {
                file.locks.remove(&self.id)
            } else {
                file.locks.insert(self.id, level)
            };
            Ok(())
        });
        // The locks of a life that is over are gone.
        unlocked.ok();
    }

    pub(crate) fn is_reserved(&self) -> bool {
        let reserved =
            self.on(None, |file, _| Ok(file.locks.values().any(|level| *level >= Level::Reserved)));
        reserved.unwrap_or(false)
    }

    /// The address of a page of shared memory; none if there is no such page and none is to be made.
    pub(crate) fn shared_page<T>(
        &self,
        index: usize,
        extend: bool,
        address: impl FnOnce(&SharedPage) -> T,
    ) -> Result<Option<T>, DiskError> {
        self.on(None, |file, _| {
            file.users.insert(self.id);
            while extend && file.pages.len() <= index {
                file.pages.push(SharedPage::new());
            }
            Ok(file.pages.get(index).map(address))
        })
    }

    pub(crate) fn lock_shared(&self, span: Span) -> Result<(), DiskError> {
        self.on(None, |file, _| {
            let slots = span.first..span.first + span.count;
            for slot in slots.clone() {
                let is_taken = file.exclusive[slot].is_some_and(|holder| holder != self.id);
                let is_read = file.shared[slot].iter().any(|holder| *holder != self.id);
                if is_taken || (span.is_exclusive && is_read) {
                    return Err(DiskError::Busy);
                }
            }
            for slot in slots {
                if span.is_exclusive {
                    file.exclusive[slot] = Some(self.id);
                } else {
                    file.shared[slot].insert(self.id);
                }
            }
            Ok(())
        })
    }

    pub(crate) fn unlock_shared(&self, span: Span) {
        let unlocked = self.on(None, |file, _| {
            for slot in span.first..span.first + span.count {
                if file.exclusive[slot] == Some(self.id) {
                    file.exclusive[slot] = None;
                }
                file.shared[slot].remove(&self.id);
            }
            Ok(())
        });
        unlocked.ok();
    }

    /// The connection uses the shared memory no more; the last one takes it away.
    pub(crate) fn leave_shared(&self) {
        let left = self.on(None, |file, _| {
            file.users.remove(&self.id);
            file.exclusive
                .iter_mut()
                .filter(|holder| **holder == Some(self.id))
                .for_each(|holder| *holder = None);
            for holders in &mut file.shared {
                holders.remove(&self.id);
            }
            if file.users.is_empty() {
                file.pages.clear();
            }
            Ok(())
        });
        left.ok();
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.unlock(Level::None);
        if self.is_temporary {
            self.disk.clone().remove();
        }
    }
}
