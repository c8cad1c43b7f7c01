//! An S3 bucket whose transfers survive interruptions.
//!
//! A download resumes at the first byte that it lacks. Only consecutive attempts without progress are limited, so a transfer
//! may take any time. Nothing is retried here before the bucket has responded once, so a wrong endpoint fails quickly.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::aws::AmazonS3;
use object_store::path::Path as Key;
use object_store::{Error, GetOptions, GetRange, ObjectStore, ObjectStoreExt, Result};

/// Consecutive attempts without progress after which a transfer fails.
const ATTEMPTS_MAX: u32 = 5;

type Chunks = BoxStream<'static, Result<Bytes>>;

/// An S3-compatible bucket. Clones share one client.
#[derive(Debug, Clone)]
pub struct Bucket {
    pub(crate) store: Arc<AmazonS3>,
    idle_timeout: Duration,
    has_responded: Arc<AtomicBool>,
}

impl Bucket {
    pub(super) fn new(store: AmazonS3, idle_timeout: Duration) -> Self {
        Self { store: Arc::new(store), idle_timeout, has_responded: Arc::default() }
    }

    /// Repeats a request after transport and server errors. The backoffs add up to one idle timeout.
    pub(super) async fn retry<T, F: Future<Output = Result<T>>>(&self, request: impl Fn() -> F) -> Result<T> {
        for attempt in 1..ATTEMPTS_MAX {
            match request().await {
                Err(error @ Error::Generic { .. }) if self.has_responded.load(Ordering::Relaxed) => {
                    tracing::warn!(component = "backup", %error, attempt, "A request to the bucket is retried");
                }
                result => return result.inspect(|_| self.has_responded.store(true, Ordering::Relaxed)),
            }
            tokio::time::sleep(self.idle_timeout * attempt / 10).await;
        }
        request().await
    }

    /// Streams an object. Objects of a backup never change, and the caller verifies their hash.
    pub(super) async fn download(&self, key: Key) -> Result<Chunks> {
        let response = self.retry(|| self.store.get(&key)).await?;
        let size = response.meta.size;
        let download =
            Download { bucket: self.clone(), key, size, offset: 0, chunks: response.into_stream() };
        Ok(stream::try_unfold(download, Download::next).boxed())
    }

    /// Requests the rest of an object. It succeeds only once data arrives, with the first chunk.
    async fn resume(&self, key: &Key, offset: u64) -> Result<(Bytes, Chunks)> {
        let options = GetOptions { range: Some(GetRange::Offset(offset)), ..GetOptions::default() };
        let mut chunks = self.store.get_opts(key, options).await?.into_stream();
        let empty = || Error::Generic { store: "S3", source: "the response ended early".into() };
        Ok((chunks.try_next().await?.ok_or_else(empty)?, chunks))
    }
}

struct Download {
    bucket: Bucket,
    key: Key,
    size: u64,
    offset: u64,
    chunks: Chunks,
}

impl Download {
    async fn next(mut self) -> Result<Option<(Bytes, Self)>> {
        let chunk = match self.chunks.next().await {
            Some(Ok(chunk)) => chunk,
            _ if self.offset >= self.size => return Ok(None),
            Some(Err(_)) | None => {
                let (bucket, key, offset) = (&self.bucket, &self.key, self.offset);
                let (chunk, chunks) = bucket.retry(|| bucket.resume(key, offset)).await?;
                self.chunks = chunks;
                chunk
            }
        };
        self.offset += chunk.len() as u64;
        Ok(Some((chunk, self)))
    }
}
