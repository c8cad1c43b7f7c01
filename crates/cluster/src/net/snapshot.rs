//! Streams a snapshot's files over a dedicated connection.
//!
//! The files are written only after the receiver has accepted the offer, and installed only after each has
//! matched its SHA-256 and been synced. A transfer has no overall deadline; it ends when the failure detector
//! gives up on the peer.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use bowline_runtime::spawn_blocking;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use tokio::sync::mpsc;

use super::raft::RaftPeerLink;
use super::wire::{self, ConnectionLane, PeerTlsStream, RaftRoute};
use crate::apply::{SnapshotData, StagingFolder};
use crate::codec::corruption_error;
use crate::node::LocalMember;
use crate::supervisor::free_bytes;
use crate::types::{CHUNK_BYTES, RaftSnapshot, SnapshotMeta, Vote};
use crate::{ClusterError, ClusterEventLevel};

const QUEUED_CHUNKS_MAX: usize = 4;
const DEPTH_MAX: usize = 2;
/// Writing a snapshot is expensive, so a storage error is not retried at once.
const FAILURE_BACKOFF: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
pub(super) enum SnapshotFrame {
    Offer { route: RaftRoute, vote: Vote, meta: SnapshotMeta },
    Ready,
    File { path: PathBuf, size: u64 },
    Data(Bytes),
    Checksum([u8; 32]),
    End,
    Installed(Vote),
}

impl RaftPeerLink {
    /// Sends a snapshot, and returns the receiver's vote.
    pub(super) async fn send_snapshot(
        &self,
        vote: Vote,
        snapshot: RaftSnapshot,
    ) -> Result<Vote, ClusterError> {
        let peer = self.node.peers.get_or_insert(&self.name);
        let dial = self.node.dial_options(&peer.address()?, Some(&self.name), ConnectionLane::Snapshot);
        let (mut stream, _) = dial.establish().await?;
        write(&mut stream, SnapshotFrame::Offer { route: self.route, vote, meta: snapshot.meta }).await?;
        let SnapshotFrame::Ready = peer.unless_failed(read(&mut stream)).await? else {
            return Err(ClusterError::unexpected_response());
        };
        let result = peer.unless_failed(self.stream_files(stream, snapshot.snapshot)).await;
        if let Err(error) = &result {
            self.node.publish(
                ClusterEventLevel::Warn,
                format!("Sending a snapshot to {} failed: {error}", self.name),
            );
            tokio::time::sleep(FAILURE_BACKOFF).await;
        }
        result
    }

    async fn stream_files(
        &self,
        mut stream: PeerTlsStream,
        data: SnapshotData,
    ) -> Result<Vote, ClusterError> {
        let (sender, mut frames) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let node = self.node.clone();
        let reader = spawn_blocking(move || {
            let folder = data.into_files(&node.settings.dir).inspect_err(|error| {
                if error.kind() == io::ErrorKind::InvalidData {
                    node.replica.faults.record(error);
                }
            })?;
            read_files(&folder.0, Path::new(""), &mut |frame| {
                sender.blocking_send(frame).map_err(|_| io::ErrorKind::BrokenPipe.into())
            })
        });
        while let Some(frame) = frames.recv().await {
            write(&mut stream, frame).await?;
        }
        reader.await.map_err(ClusterError::failed)?.map_err(ClusterError::failed)?;
        write(&mut stream, SnapshotFrame::End).await?;
        let SnapshotFrame::Installed(vote) = read(&mut stream).await? else {
            return Err(ClusterError::unexpected_response());
        };
        Ok(vote)
    }
}

impl LocalMember {
    pub(super) async fn receive_snapshot(
        &self,
        from: &str,
        mut stream: PeerTlsStream,
    ) -> Result<(), ClusterError> {
        let SnapshotFrame::Offer { route, vote, meta } = read(&mut stream).await? else {
            return Err(ClusterError::unexpected_response());
        };
        // A deposed leader may offer state that it received from its successor, on which `openraft` would panic.
        if !vote.committed || meta.last_log_id.is_none_or(|last| last.leader_id > vote.leader_id) {
            return Err(ClusterError::Invalid("the snapshot is newer than its sender's term".to_owned()));
        }
        let engine = self.routed_engine(from, route)?;
        self.require_same_history(&engine, vote, meta.last_log_id).await?;
        let _receiving = engine.receiving.try_lock().map_err(ClusterError::failed)?;
        write(&mut stream, SnapshotFrame::Ready).await?;
        let folder = self.peers.get_or_insert(from).unless_failed(self.store_files(&mut stream)).await;
        let folder = folder.inspect_err(|error| {
            self.publish(ClusterEventLevel::Warn, format!("Receiving a snapshot from {from} failed: {error}"))
        })?;
        let installed = engine
            .raft
            .install_full_snapshot(vote, RaftSnapshot { meta, snapshot: SnapshotData::Files(folder) })
            .await;
        write(&mut stream, SnapshotFrame::Installed(installed.map_err(ClusterError::failed)?.vote)).await
    }

    async fn store_files(&self, stream: &mut PeerTlsStream) -> Result<StagingFolder, ClusterError> {
        let (sender, mut frames) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let dir = self.settings.dir.clone();
        let writer = spawn_blocking(move || {
            let folder = StagingFolder::create(&dir)?;
            write_files(&folder.0, &mut std::iter::from_fn(|| frames.blocking_recv())).map(|()| folder)
        });
        loop {
            let frame = read(stream).await?;
            let is_last = matches!(frame, SnapshotFrame::End);
            if sender.send(frame).await.is_err() || is_last {
                return writer.await.map_err(ClusterError::failed)?.map_err(ClusterError::failed);
            }
        }
    }
}

fn read_files(
    root: &Path,
    folder: &Path,
    emit: &mut dyn FnMut(SnapshotFrame) -> io::Result<()>,
) -> io::Result<()> {
    for item in fs::read_dir(root.join(folder))? {
        let path = folder.join(item?.file_name());
        let mut file = File::open(root.join(&path))?;
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            read_files(root, &path, emit)?;
            continue;
        }
        emit(SnapshotFrame::File { path, size: metadata.len() })?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; CHUNK_BYTES];
        while let size @ 1.. = file.read(&mut buffer)? {
            hash.update(&buffer[..size]);
            emit(SnapshotFrame::Data(Bytes::copy_from_slice(&buffer[..size])))?;
        }
        emit(SnapshotFrame::Checksum(hash.finalize().into()))?;
    }
    Ok(())
}

fn write_files(root: &Path, frames: &mut dyn Iterator<Item = SnapshotFrame>) -> io::Result<()> {
    loop {
        let (path, mut remaining) = match frames.next() {
            Some(SnapshotFrame::File { path, size }) if is_contained(&path) => (root.join(path), size),
            Some(SnapshotFrame::End) => return File::open(root)?.sync_all(),
            _ => return Err(corruption_error("the snapshot is incomplete or has an invalid path")),
        };
        if remaining > free_bytes(root)? {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let folder = path.parent().unwrap_or(root);
        fs::create_dir_all(folder)?;
        // A snapshot may contain keys.
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let mut hash = Sha256::new();
        loop {
            match frames.next() {
                Some(SnapshotFrame::Data(bytes)) if bytes.len() as u64 <= remaining => {
                    remaining -= bytes.len() as u64;
                    hash.update(&bytes);
                    file.write_all(&bytes)?;
                }
                Some(SnapshotFrame::Checksum(sum)) if remaining == 0 && hash.finalize_reset()[..] == sum => {
                    break;
                }
                _ => {
                    return Err(corruption_error(
                        "a file of the snapshot does not match its size or checksum",
                    ));
                }
            }
        }
        file.sync_all()?;
        File::open(folder)?.sync_all()?;
    }
}

fn is_contained(path: &Path) -> bool {
    (1..=DEPTH_MAX).contains(&path.components().count())
        && path.components().all(|part| matches!(part, Component::Normal(_)))
}

async fn read(stream: &mut PeerTlsStream) -> Result<SnapshotFrame, ClusterError> {
    wire::read(stream, ConnectionLane::Snapshot.frame_bytes_max()).await
}

async fn write(stream: &mut PeerTlsStream, frame: SnapshotFrame) -> Result<(), ClusterError> {
    wire::write(stream, wire::encode_frame(&frame, ConnectionLane::Snapshot.frame_bytes_max())?).await
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(alter: fn(&mut Vec<SnapshotFrame>)) -> io::Result<Vec<u8>> {
        let site = tempfile::tempdir()?;
        let [source, target] = ["source", "target"].map(|name| site.path().join(name));
        fs::create_dir_all(source.join("code"))?;
        fs::create_dir(&target)?;
        fs::write(source.join("code/a"), vec![7; CHUNK_BYTES + 1])?;
        let mut frames = Vec::new();
        read_files(&source, Path::new(""), &mut |frame| {
            frames.push(frame);
            Ok(())
        })?;
        frames.push(SnapshotFrame::End);
        alter(&mut frames);
        write_files(&target, &mut frames.into_iter())?;
        fs::read(target.join("code/a"))
    }

    #[test]
    fn only_a_complete_and_unaltered_snapshot_is_accepted() {
        assert_eq!(transfer(|_| ()).unwrap(), vec![7; CHUNK_BYTES + 1]);
        let alterations: [fn(&mut Vec<SnapshotFrame>); 4] = [
            |frames| frames[2] = SnapshotFrame::Data(vec![6].into()),
            |frames| drop(frames.remove(1)),
            |frames| drop(frames.pop()),
            |frames| frames[0] = SnapshotFrame::File { path: "../a".into(), size: CHUNK_BYTES as u64 + 1 },
        ];
        for alter in alterations {
            assert_eq!(transfer(alter).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
