//! Which message each thread has in hand, in a file that outlives the process.
//!
//! A module may kill the whole process. The next start finds its message here and counts extra attempts for it;
//! otherwise the node would die of it again and again. The file is never synced: it has to survive a killed process,
//! not a power failure, so a slot costs one copy into the system's cache.

use std::collections::HashSet;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use bowline_types::AgentId;
use uuid::Uuid;

use crate::model::MessageId;

/// Attempts that a death counts for. A message has three, so the second death is its last.
pub(crate) const DEATH_ATTEMPTS: u32 = 2;

/// Slots whose room is reserved from the beginning, so that they work on a full disk.
const SLOTS: usize = 256;

/// A byte that says whether there is a message, the agent's id, and the message's.
const SLOT_BYTES: usize = 33;

/// A slot for each thread that calls agents.
#[derive(Debug)]
pub(crate) struct CrashJournal {
    file: File,
    has_failed: AtomicBool,
}

impl CrashJournal {
    /// Opens or makes the file.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        if file.metadata()?.len() < (SLOTS * SLOT_BYTES) as u64 {
            file.write_all_at(&[0; SLOTS * SLOT_BYTES], 0)?;
        }
        Ok(Self { file, has_failed: AtomicBool::new(false) })
    }

    /// The message that a thread has in hand, or had when the process died.
    pub(crate) fn slot(&self, index: usize) -> Option<(AgentId, MessageId)> {
        let mut slot = [0; SLOT_BYTES];
        self.file.read_exact_at(&mut slot, (index * SLOT_BYTES) as u64).ok()?;
        let (agent, message) = slot[1..].split_first_chunk::<16>()?;
        let message = Uuid::from_slice(message).ok()?;
        (slot[0] == 1).then(|| (AgentId::from_bytes(*agent), MessageId::new(message)))
    }

    /// Notes the message that a thread takes in hand, or `None` when it is done.
    pub(crate) fn set(&self, index: usize, in_hand: Option<(AgentId, MessageId)>) {
        let mut slot = [0; SLOT_BYTES];
        if let Some((agent, message)) = in_hand {
            slot[0] = 1;
            slot[1..17].copy_from_slice(agent.as_bytes());
            slot[17..].copy_from_slice(message.uuid().as_bytes());
        }
        let written = self.file.write_all_at(&slot, (index * SLOT_BYTES) as u64);
        if let Err(error) = written
            && !self.has_failed.swap(true, Ordering::Relaxed)
        {
            let problem = "A message that kills the process can't be noted, and would be tried again";
            tracing::warn!(component = "agents", %error, "{problem}");
        }
    }

    /// All messages that were in hand when the process died.
    pub(super) fn all(&self) -> HashSet<(AgentId, MessageId)> {
        (0..SLOTS).filter_map(|index| self.slot(index)).collect()
    }

    /// Empties all slots.
    pub(super) fn clear(&self) -> io::Result<()> {
        self.file.write_all_at(&[0; SLOTS * SLOT_BYTES], 0)
    }
}
