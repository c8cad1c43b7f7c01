//! The writer's thread: while one group is on its way to the disk, the next one gathers.
//!
//! Each caller gets one answer, in the order of the calls, when its changes and all earlier ones are on the disk, or at
//! once if they may be repeated after a crash. While the disk is full, callers that wait are refused, and all other
//! changes wait until there is room. This file refuses to know what a change is.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use tokio::sync::oneshot;

use super::engine::{Engine, StoreFile};
use super::job::Job;
use super::records::{StoreFault, Written};

/// Jobs of one group, and the approximate bytes of their records.
const GROUP_MAX: usize = 4_096;
const GROUP_BYTES_MAX: usize = 32 << 20;

/// Changes that may wait for the next group before they are written alone.
const PUT_OFF_MAX: usize = 4_096;

/// After this time without a write, the file is put in order.
const REST: Duration = Duration::from_millis(200);

/// The pause between two attempts to write a group that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

enum Command {
    Write(Job),
    Close(oneshot::Sender<()>),
}

/// The handle of the thread. Dropping it writes waiting changes and closes the file.
pub(super) struct Writer {
    commands: Option<Sender<Command>>,
    thread: Option<JoinHandle<()>>,
    file: Arc<StoreFile>,
}

impl Writer {
    /// Starts the thread.
    pub(super) fn start(engine: Engine, file: Arc<StoreFile>) -> Result<Self, StoreFault> {
        let (commands, received) = channel();
        let worker = Worker { engine, commands: received, file: Arc::clone(&file), closed: None };
        let thread = thread::Builder::new()
            .name("agents-store".to_owned())
            .spawn(move || worker.run())
            .map_err(|error| StoreFault::Internal(error.to_string()))?;
        Ok(Self { commands: Some(commands), thread: Some(thread), file })
    }

    /// Hands a job to the thread. If that has ended, the caller gets an error at once.
    pub(super) fn send(&self, job: Job) {
        if let Some(commands) = &self.commands {
            drop(commands.send(Command::Write(job)));
        }
    }

    /// Ends the thread after all earlier jobs. Resolves once the file is closed.
    pub(super) async fn close(&self) {
        self.file.is_closing.store(true, Ordering::Release);
        let (closed, told) = oneshot::channel();
        if let Some(commands) = &self.commands
            && commands.send(Command::Close(closed)).is_ok()
        {
            // A thread that ends for another reason has closed the file, too.
            let _ = told.await;
        }
    }

    /// Whether the thread has ended.
    pub(super) fn is_closed(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.file.is_closing.store(true, Ordering::Release);
        self.commands = None;
        if let Some(thread) = self.thread.take()
            // A caller's callback runs on this thread, and may drop the last handle there.
            && thread.thread().id() != thread::current().id()
        {
            // A panic of the thread has been printed, and nothing is left to close.
            drop(thread.join());
        }
    }
}

/// The thread's state.
struct Worker {
    engine: Engine,
    commands: Receiver<Command>,
    file: Arc<StoreFile>,
    /// Gets a message when the store is closed. The thread ends once this is set.
    closed: Option<oneshot::Sender<()>>,
}

impl Worker {
    fn run(mut self) {
        self.serve();
        self.engine.close();
        // This answers the callers that are still in the queue.
        drop(self.commands);
        if let Some(closed) = self.closed {
            // The receiver may be gone.
            let _ = closed.send(());
        }
    }

    /// Works until the store closes.
    fn serve(&mut self) {
        while self.closed.is_none() {
            match self.receive() {
                Ok(Command::Write(job)) => {
                    let mut group = vec![job];
                    self.gather(&mut group, GROUP_MAX, GROUP_BYTES_MAX);
                    self.take(group);
                }
                Ok(Command::Close(closed)) => self.closed = Some(closed),
                Err(RecvTimeoutError::Timeout) => self.write(Vec::new(), true),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// The next command, or a timeout if it is time to put the file in order.
    fn receive(&self) -> Result<Command, RecvTimeoutError> {
        match self.engine.unrest() {
            Some(since) => self.commands.recv_timeout(REST.saturating_sub(since)),
            None => self.commands.recv().map_err(|_| RecvTimeoutError::Disconnected),
        }
    }

    /// Adds the jobs that came meanwhile, up to about these limits.
    fn gather(&mut self, group: &mut Vec<Job>, jobs_max: usize, bytes_max: usize) {
        let mut bytes: usize = group.iter().map(record_bytes).sum();
        while group.len() < jobs_max && bytes < bytes_max && self.closed.is_none() {
            match self.commands.try_recv() {
                Ok(Command::Write(job)) => {
                    bytes += record_bytes(&job);
                    group.push(job);
                }
                Ok(Command::Close(closed)) => self.closed = Some(closed),
                Err(_) => return,
            }
        }
    }

    /// Answers the first jobs if they need not wait for the disk, and writes the others.
    fn take(&mut self, mut group: Vec<Job>) {
        let ahead = group.iter().take_while(|job| self.engine.may_wait(&job.changes)).count();
        let others = group.split_off(ahead);
        let mut put_off = 0;
        for job in group {
            put_off = self.engine.put_off(job.changes);
            job.answer.give(Ok(Written::default()));
        }
        if !others.is_empty() || put_off >= PUT_OFF_MAX {
            self.write(others, false);
        }
    }

    /// Writes a group, however long it takes, and tells the callers.
    fn write(&mut self, mut group: Vec<Job>, is_rest: bool) {
        if let Err(problem) = self.engine.write(&group, is_rest) {
            let Some(kept) = self.insist(group, problem) else { return };
            group = kept;
        }
        for (job, written) in group.into_iter().zip(self.engine.take_written()) {
            job.answer.give(Ok(written));
        }
    }

    /// Retries a failed group until it is on the disk, and returns the jobs that were written; `None` if the store
    /// closes before.
    fn insist(&mut self, mut group: Vec<Job>, mut problem: String) -> Option<Vec<Job>> {
        tracing::error!(
            component = "agents",
            problem,
            "The agents' store can't write; messages wait until it can"
        );
        loop {
            self.file.set_stuck(Some(problem.clone()));
            let is_open = match self.engine.recover() {
                Ok(true) => break,
                Ok(false) => {
                    // Jobs that came before the store was marked as stuck are refused, too.
                    self.gather(&mut group, usize::MAX, usize::MAX);
                    group = refuse_awaited(group, &problem);
                    true
                }
                Err(again) => {
                    problem = again;
                    if self.file.sync_failure().is_some() {
                        // The file stays closed, so callers would wait until the node stops.
                        self.gather(&mut group, usize::MAX, usize::MAX);
                        group = refuse_awaited(group, &problem);
                    }
                    false
                }
            };
            if self.file.is_closing.load(Ordering::Acquire) {
                return None;
            }
            thread::sleep(RETRY_PAUSE);
            if is_open {
                match self.engine.probe(&group).and_then(|()| self.engine.write(&group, false)) {
                    Ok(()) => break,
                    Err(again) => problem = again,
                }
            }
        }
        self.file.set_stuck(None);
        tracing::info!(component = "agents", "The agents' store writes again");
        Some(group)
    }
}

/// Refuses the jobs of callers that wait, and returns the others.
fn refuse_awaited(group: Vec<Job>, problem: &str) -> Vec<Job> {
    let (awaited, kept): (Vec<Job>, Vec<Job>) = group.into_iter().partition(|job| job.is_awaited);
    awaited.into_iter().for_each(|job| job.answer.give(Err(StoreFault::Stuck(problem.to_owned()))));
    kept
}

fn record_bytes(job: &Job) -> usize {
    job.changes.iter().map(|entry| entry.record.len()).sum()
}
