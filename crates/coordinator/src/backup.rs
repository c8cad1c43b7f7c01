//! The cluster's contribution to a backup: the other members' databases and the default organization.
//!
//! The agents subsystem contributes the replicated state. Neither the member's identity nor the cluster's log
//! is included, so a restored node always bootstraps a new cluster. A member whose database is unavailable is
//! recorded by name, and does not fail the backup.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bowline_cluster::{MemberResetMode, PeerCallHandler, reset_member};
use bowline_runtime::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;
use uuid::Uuid;

use crate::error::{Error, Result};
use crate::member::{CoordinatorMember, ORGANIZATION};
use crate::peers::CoordinatorRequest;
use crate::{NAME, files, saved_member, standby};

pub(crate) const SERVICE: &str = "line-copies";
const DATABASES_FOLDER: &str = "lines";
/// The file that names the member whose database is the backup's main database.
const ORIGIN_FILE: &str = "origin";
/// Names the member that held the event log.
const HOLDER_FILE: &str = "lines/holder";
const CHUNK_BYTES: usize = 4 << 20;
const COPIES_MAX: usize = 4;
const IDLE_TIME_MAX: Duration = Duration::from_secs(120);

/// Unlinked copies of this node's database that peers are reading, each with the time of its last use.
#[derive(Debug, Clone, Default)]
pub(crate) struct DatabaseCopyRegistry {
    ready: Arc<Mutex<ReadyDatabaseCopies>>,
    in_progress: Arc<Mutex<InProgressDatabaseCopies>>,
}

type InProgressDatabaseCopies = HashMap<Uuid, (tokio::task::JoinHandle<Result<Uuid>>, Instant)>;
type ReadyDatabaseCopies = HashMap<Uuid, (File, Instant)>;

impl DatabaseCopyRegistry {
    fn lock(&self) -> MutexGuard<'_, ReadyDatabaseCopies> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_in_progress(&self) -> MutexGuard<'_, InProgressDatabaseCopies> {
        self.in_progress.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) async fn finish(&self, ticket: Uuid) -> Result<Uuid> {
        let (copying, _) =
            self.lock_in_progress().remove(&ticket).ok_or_else(|| Error::failed("the copy has expired"))?;
        copying.await.map_err(Error::failed)?
    }

    pub(crate) fn expire(&self) {
        self.lock_in_progress().retain(|_, (_, began)| began.elapsed() < IDLE_TIME_MAX);
        self.lock().retain(|_, (_, used)| used.elapsed() < IDLE_TIME_MAX);
    }

    /// Reads a chunk of a copy for a peer. An empty chunk marks the end, and releases the copy.
    fn read(&self, request: &[u8]) -> Result<Bytes> {
        let (id, offset): (Uuid, u64) = serde_json::from_slice(request)?;
        let (file, _) = self.lock().remove(&id).ok_or_else(|| Error::failed("the copy has expired"))?;
        let mut chunk = vec![0; CHUNK_BYTES];
        let size = file.read_at(&mut chunk, offset)?;
        chunk.truncate(size);
        if size > 0 {
            self.lock().insert(id, (file, Instant::now()));
        }
        Ok(chunk.into())
    }
}

#[async_trait]
impl PeerCallHandler for DatabaseCopyRegistry {
    async fn call(&self, _: &str, request: Bytes) -> Result<Bytes, String> {
        let copies = self.clone();
        let chunk = bowline_runtime::spawn_blocking(move || copies.read(&request)).await;
        chunk.map_err(Error::failed).flatten().map_err(|error| error.to_string())
    }
}

impl CoordinatorMember {
    /// Pins the point in time at which the peers' databases are copied, and returns their tickets.
    pub(crate) async fn begin_database_copies(&self) -> HashMap<String, Uuid> {
        let mut peers = self.cluster.peers();
        peers.retain(|node| self.unshared_store().is_some() && self.cluster.is_reachable(node));
        self.call_peers(peers, &CoordinatorRequest::BeginEventLogCopy).await.0.into_iter().collect()
    }

    pub(crate) async fn begin_database_copy(self: &Arc<Self>) -> Result<Uuid> {
        let member = Arc::clone(self);
        let ticket = Uuid::new_v4();
        let (fixed, waiting) = oneshot::channel();
        let copying = bowline_runtime::spawn(async move { member.copy_database(Some(fixed)).await });
        self.copies.lock_in_progress().insert(ticket, (copying, Instant::now()));
        // Wait until the copy's point in time is fixed, which the task signals by dropping the sender.
        let _ = waiting.await;
        Ok(ticket)
    }

    pub(crate) async fn copy_database(&self, fixed: Option<oneshot::Sender<()>>) -> Result<Uuid> {
        if self.copies.lock().len() >= COPIES_MAX {
            return Err(Error::conflict("too many backups are in progress"));
        }
        // The node empties this folder when it starts.
        let scratch = self.data.join("copies");
        fs::create_dir_all(&scratch)?;
        let folder = tempfile::tempdir_in(scratch)?;
        let id = Uuid::new_v4();
        let path = folder.path().join("line.db");
        self.dependencies.services.copy_database(&path, fixed).await?;
        self.copies.lock().insert(id, (File::open(path)?, Instant::now()));
        Ok(id)
    }

    async fn fetch_database(&self, node: &str, ticket: Option<Uuid>, to: &Path) -> Result<()> {
        if ticket.is_none() {
            tracing::warn!(
                component = "cluster",
                node,
                "A member's event log is copied later than the agents"
            );
        }
        let id: Uuid = self
            .call_peer(
                node,
                &ticket.map_or(CoordinatorRequest::CopyEventLog, CoordinatorRequest::FinishEventLogCopy),
            )
            .await?;
        let mut file = tokio::fs::File::create(to).await?;
        let mut offset = 0;
        loop {
            let request = serde_json::to_vec(&(id, offset))?;
            let chunk = self.cluster.call(node, SERVICE, request.into(), IDLE_TIME_MAX).await?;
            if chunk.is_empty() {
                return Ok(file.flush().await?);
            }
            file.write_all(&chunk).await?;
            offset += chunk.len() as u64;
        }
    }
}

/// Fills a backup's cluster folder. Returns `false` for an unclustered node.
pub(crate) async fn archive(
    data: &Path,
    running: Option<&CoordinatorMember>,
    tickets: &HashMap<String, Uuid>,
    folder: &Path,
) -> Result<bool> {
    let Some(saved) = saved_member(data)? else { return Ok(false) };
    fs::write(folder.join(ORIGIN_FILE), &saved.name)?;
    if let Some(organization) = files::read(&data.join(NAME).join(ORGANIZATION))? {
        fs::write(folder.join(ORGANIZATION), organization)?;
    }
    let peers = match running {
        Some(member) if member.unshared_store().is_some() => member.cluster.peers(),
        None if data.join("bowline.db").exists() => saved.peers.into_keys().collect(),
        _ => Vec::new(),
    };
    fs::create_dir(folder.join(DATABASES_FOLDER))?;
    if let Some(holder) = running.and_then(CoordinatorMember::log_holder) {
        fs::write(folder.join(HOLDER_FILE), holder)?;
    }
    let fetches = peers.into_iter().map(|node: String| async move {
        let path = database_file(folder, &node);
        let fetched = match running {
            Some(member) => member.fetch_database(&node, tickets.get(&node).copied(), &path).await,
            None => {
                Err(Error::failed("the backup was made from a stopped member, so each member needs its own"))
            }
        };
        (node, path, fetched)
    });
    for (node, path, fetched) in join_all(fetches).await {
        if let Err(error) = fetched {
            tracing::warn!(component = "cluster", node, %error, "The backup lacks a member's event log");
            files::remove(&path)?;
            fs::write(path.with_extension("missing"), error.to_string())?;
        }
    }
    Ok(true)
}

fn database_file(folder: &Path, node: &str) -> PathBuf {
    folder.join(DATABASES_FOLDER).join(format!("of-{node}.db"))
}

/// Given the path of a file in a backup's cluster folder, returns the member whose database the file
/// describes, and whether that database is included.
pub fn parse_database_path(path: &str) -> Option<(&str, bool)> {
    let (node, extension) = path.strip_prefix(DATABASES_FOLDER)?.strip_prefix("/of-")?.rsplit_once('.')?;
    Some((node, extension == "db"))
}

/// The unpacked database that replaces the backup's main one: that of `node`, of the member in `data`, or of
/// the event log holder.
///
/// # Errors
/// The backup has no database of `node`.
pub fn restored_database(data: &Path, staged: &Path, node: Option<&str>) -> Result<Option<PathBuf>> {
    let folder = staged.join(NAME);
    let existing = |node: &str| Some(database_file(&folder, node)).filter(|path| path.is_file());
    match node {
        Some(node) if files::read(&folder.join(ORIGIN_FILE))?.as_deref() == Some(node) => Ok(None),
        Some(node) => existing(node)
            .map(Some)
            .ok_or_else(|| Error::invalid(format!("the backup has no line of `{node}`"))),
        None => {
            let member = saved_member(data).ok().flatten().map(|member| member.name);
            Ok(member.or(files::read(&folder.join(HOLDER_FILE))?).and_then(|node| existing(&node)))
        }
    }
}

/// Completes the unpacked files of a restore, so that the member in `data` bootstraps a new cluster with
/// them.
///
/// # Errors
/// `staged` cannot be written.
pub fn prepare_restore(data: &Path, staged: &Path) -> Result<()> {
    let folder = staged.join(NAME);
    if folder.join(DATABASES_FOLDER).exists() {
        fs::remove_dir_all(folder.join(DATABASES_FOLDER))?;
    }
    files::remove(&folder.join(ORIGIN_FILE))?;
    if staged.join("agents").exists() {
        files::replace(&staged.join(crate::hosting::RESTORED_FILE), "")?;
    }
    if !data.join(NAME).exists() || !(folder.exists() || staged.join("agents").exists()) {
        return Ok(());
    }
    fs::create_dir_all(&folder)?;
    // A damaged identity is set aside with the rest, and the node's flags decide how it starts.
    let Ok(Some(member)) = saved_member(data) else { return Ok(()) };
    reset_member(&folder, &member, MemberResetMode::Found)?;
    if member.peers.is_empty() { Ok(()) } else { standby::mark_restored(staged) }
}
