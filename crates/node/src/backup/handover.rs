//! Lets a command obtain the subsystems' files from the node that holds their data folder, over a socket in
//! that folder.
//!
//! Only the process that has a subsystem's files open can copy them. Any user with access to the folder may
//! request a fresh copy within it, and nothing else. The copy is removed when the connection closes. Only one
//! copy exists at a time, and only if the disk has space for it. A node that cannot listen on the socket logs
//! that and runs without it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{ShutdownSignal, TaskError};
use bowline_subsystem::Subsystem;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::files::{StoreSnapshotFuture, SubsystemFileCopies, copy_into};
use super::{BackupError, SubsystemBackupStatus};
use crate::disk::free_bytes;

/// The socket in the data folder. The node sends one byte once its subsystems are paused, and the client replies
/// with one byte once the store's snapshot is open.
const SOCKET: &str = "backup.sock";
/// The folder for copies in the data folder.
const COPIES_FOLDER: &str = "copies";
const PAUSED_SIGNAL: u8 = b'.';
/// The longest socket path that works on every system.
const PATH_BYTES_MAX: usize = 100;
/// The delay before retrying to listen or to accept a connection.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The node's response to a connection, sent as one line.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum FileCopyResponse {
    /// The copies are in this subfolder of the data folder.
    Copied { folder: String, parts: Vec<SubsystemBackupStatus> },
    /// No copy was made, for the given reason.
    Refused(String),
}

/// Serves copies of the files of this process's subsystems.
#[derive(Debug)]
pub(crate) struct FileCopyServer {
    parts: Arc<Vec<Box<dyn Subsystem>>>,
    data: PathBuf,
    /// The number of bytes that must remain free on the disk.
    free_bytes_min: u64,
}

impl FileCopyServer {
    /// Creates the server for a data folder that this process has locked.
    pub(crate) fn new(parts: Arc<Vec<Box<dyn Subsystem>>>, data: PathBuf, free_min: u64) -> Self {
        Self { parts, data, free_bytes_min: free_min }
    }

    /// Serves requests until shutdown begins.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), TaskError> {
        let Some(listener) = self.listen(&shutdown).await else { return Ok(()) };
        let mut copying: FuturesUnordered<BoxFuture<'_, ()>> = FuturesUnordered::new();
        loop {
            tokio::select! {
                // Handle the end of a copy before the next connection, which would otherwise be rejected as
                // busy.
                biased;
                () = shutdown.begun() => break,
                Some(()) = copying.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) if copying.is_empty() => {
                        copying.push(Box::pin(self.serve_copy(stream)));
                    }
                    Ok((mut stream, _)) => {
                        let busy = "another copy is in use; try again later".to_owned();
                        write_response(&mut stream, &FileCopyResponse::Refused(busy)).await;
                    }
                    Err(error) => {
                        tracing::warn!(component = "backup", %error, "A connection for copying subsystem files was lost");
                        drop(timeout(RETRY_DELAY, shutdown.begun()).await);
                    }
                },
            }
        }
        // A socket that cannot be removed is replaced at the next start.
        self.remove_socket();
        Ok(())
    }

    fn remove_socket(&self) {
        drop(fs::remove_file(self.data.join(SOCKET)));
    }

    /// Binds the socket, retrying until that succeeds. Returns `None` if shutdown begins first.
    async fn listen(&self, shutdown: &ShutdownSignal) -> Option<UnixListener> {
        let mut is_logged = false;
        loop {
            // Copies left by a killed process are useless, and only this process holds the folder.
            drop(fs::remove_dir_all(self.data.join(COPIES_FOLDER)));
            self.remove_socket();
            match with_socket_path(&self.data, UnixListener::bind) {
                Ok(listener) => return Some(listener),
                Err(error) if !is_logged => {
                    is_logged = true;
                    let problem = "`bowline backup` cannot request subsystem files from this node";
                    tracing::warn!(component = "backup", %error, "{problem}");
                }
                Err(_) => {}
            }
            if timeout(RETRY_DELAY, shutdown.begun()).await.is_ok() {
                return None;
            }
        }
    }

    /// Makes a copy and keeps it until the client disconnects.
    async fn serve_copy(&self, mut stream: UnixStream) {
        let cut = Box::pin(async {
            stream.write_u8(PAUSED_SIGNAL).await.map_err(BackupError::io(SOCKET))?;
            stream.read_u8().await.map_err(BackupError::io(SOCKET))?;
            Ok(())
        });
        let (response, copy) = match self.copy(cut).await {
            Ok((folder, parts)) => {
                let name = folder.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
                (FileCopyResponse::Copied { folder: format!("{COPIES_FOLDER}/{name}"), parts }, Some(folder))
            }
            Err(error) => (FileCopyResponse::Refused(error.to_string()), None),
        };
        write_response(&mut stream, &response).await;
        // The client sends nothing more, so this read ends when it disconnects.
        let _ = stream.read(&mut [0]).await;
        drop(copy);
    }

    async fn copy(
        &self,
        cut: StoreSnapshotFuture<'_>,
    ) -> Result<(TempDir, Vec<SubsystemBackupStatus>), BackupError> {
        self.require_free_space()?;
        let copies = self.data.join(COPIES_FOLDER);
        fs::create_dir_all(&copies).map_err(BackupError::io(&copies))?;
        let folder = tempfile::tempdir_in(&copies).map_err(BackupError::io(&copies))?;
        let marks = copy_into(&self.parts, &self.data, folder.path(), cut).await?;
        Ok((folder, marks))
    }

    /// Fails unless the disk has space for a copy. Only the files directly in a subsystem's folder are
    /// counted, which include its database. Files in subfolders are small, linked or not copied.
    fn require_free_space(&self) -> Result<(), BackupError> {
        let parts = self.parts.iter().filter_map(|part| Some((part.name(), part.backup_files()?)));
        let entries = parts.flat_map(|(name, files)| {
            let entries = fs::read_dir(self.data.join(name)).into_iter().flatten().flatten();
            entries
                .filter(move |entry| !files.unarchived_files().iter().any(|name| entry.file_name() == *name))
        });
        let files = entries.filter_map(|entry| entry.metadata().ok().filter(fs::Metadata::is_file));
        let needed: u64 = files.map(|file| file.len()).sum();
        let free = free_bytes(&self.data).map_err(BackupError::io(&self.data))?;
        if free >= needed.saturating_add(self.free_bytes_min) {
            return Ok(());
        }
        let problem = format!(
            "{free} bytes are free, but a copy needs {needed} and {} must remain free",
            self.free_bytes_min
        );
        Err(BackupError::io(&self.data)(io::Error::new(ErrorKind::StorageFull, problem)))
    }
}

/// Requests copies of the subsystems' files from the node that holds a data folder.
pub(super) async fn request_file_copies(
    data: &Path,
    cut: StoreSnapshotFuture<'_>,
) -> Result<SubsystemFileCopies, BackupError> {
    let handover_error = |problem: String| BackupError::NotHandedOver { data: data.to_owned(), problem };
    let connected = with_socket_path(data, std::os::unix::net::UnixStream::connect).and_then(|stream| {
        stream.set_nonblocking(true)?;
        UnixStream::from_std(stream)
    });
    let mut stream = BufReader::new(connected.map_err(|error| handover_error(error.to_string()))?);
    // A node that makes no copy responds without the signal.
    if stream.fill_buf().await.map_err(|error| handover_error(error.to_string()))?.first()
        == Some(&PAUSED_SIGNAL)
    {
        stream.consume(1);
        cut.await?;
        stream.write_u8(PAUSED_SIGNAL).await.map_err(|error| handover_error(error.to_string()))?;
    }
    let mut line = String::new();
    stream.read_line(&mut line).await.map_err(|error| handover_error(error.to_string()))?;
    if line.is_empty() {
        return Err(handover_error("it exited before the copy was complete".to_owned()));
    }
    let response: FileCopyResponse =
        serde_json::from_str(&line).map_err(|error| handover_error(error.to_string()))?;
    match response {
        FileCopyResponse::Copied { folder, parts } => Ok(SubsystemFileCopies {
            folder: data.join(folder),
            statuses: parts,
            _node: Some(stream.into_inner()),
        }),
        FileCopyResponse::Refused(problem) => Err(handover_error(problem)),
    }
}

/// Writes a response, ignoring errors because the client may have disconnected.
async fn write_response(stream: &mut UnixStream, response: &FileCopyResponse) {
    let line = serde_json::to_string(response).unwrap_or_default() + "\n";
    drop(stream.write_all(line.as_bytes()).await);
}

/// Runs `work` with the socket's path. Systems limit its length, so a long path is given relative to the open folder.
fn with_socket_path<T>(data: &Path, work: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = data.join(SOCKET);
    if path.as_os_str().len() <= PATH_BYTES_MAX {
        return work(path);
    }
    let folder = File::open(data)?;
    work(PathBuf::from(format!("/proc/self/fd/{}/{SOCKET}", folder.as_raw_fd())))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::config::Config;
    use crate::subsystem_list;

    const DEADLINE: Duration = Duration::from_secs(30);

    #[tokio::test]
    async fn backup_copy_is_kept_until_client_disconnects_even_with_long_data_path() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path().join("x".repeat(PATH_BYTES_MAX));
        fs::create_dir(&data).unwrap();
        let config = Config { data: data.clone(), ..Config::default() };
        let node = Arc::new(subsystem_list::configured_subsystems(&config));
        let shutdown = ShutdownSignal::new();
        let running = tokio::spawn(FileCopyServer::new(node, data.clone(), 0).run(shutdown.clone()));
        let client = async {
            loop {
                match request_file_copies(&data, Box::pin(async { Ok(()) })).await {
                    Ok(fetched) => break fetched,
                    Err(_) => tokio::task::yield_now().await,
                }
            }
        };
        let fetched = timeout(DEADLINE, client).await.unwrap();
        let copy = fetched.folder.clone();
        assert!(copy.is_dir());
        for mark in &fetched.statuses {
            let mode = fs::metadata(copy.join(&mark.part)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{}", mark.part);
        }
        let Err(busy) = request_file_copies(&data, Box::pin(async { Ok(()) })).await else {
            panic!("two copies at a time")
        };
        assert!(busy.to_string().contains("another copy is in use"), "{busy}");
        drop(fetched);
        let removed = async {
            while copy.exists() {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, removed).await.unwrap();
        shutdown.begin();
        running.await.unwrap().unwrap();
        assert!(!data.join(SOCKET).exists());
    }
}
