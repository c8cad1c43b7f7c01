//! The catch-up pipeline. While one step (a batch of consecutive blocks) is being written, the next ones are
//! signed and later ones are fetched. The queues between the stages are bounded. The chain keeps growing
//! meanwhile, so its head is polled throughout.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bowline_evm::{EvmRpcClient, EvmRpcError};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::chain::{ChainIndexer, ChainIndexingContext};
use crate::fetch::{BlockReader, FetchedBlockRange};
use crate::halt::IndexingRoundError;
use crate::range::AdaptiveRangeSize;

/// Maximum number of concurrent range requests to an endpoint.
const CONCURRENT_RANGES_MAX: usize = 3;
/// Maximum number of fetched ranges waiting to be signed.
const RANGES_WAITING_MAX: usize = 2;
/// Maximum number of signed steps waiting to be written. This is enough to keep signing busy during a slow
/// write.
const STEPS_WAITING_MAX: usize = 6;
/// Once this many steps are waiting, signing leaves one core free for the store's writer. If the writer
/// always shared a core, steps would pile up, and all cores would then idle while it waits for the disk.
const SPARE_CORE_THRESHOLD_STEPS: usize = 3;
/// Minimum interval between polls of the head during a catch-up.
const HEAD_POLL_INTERVAL_MIN: Duration = Duration::from_secs(2);

/// A task that is aborted when its owner drops it.
struct PipelineStageTask(JoinHandle<()>);

impl Drop for PipelineStageTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ChainIndexer<'_> {
    /// Indexes the inclusive range of blocks, or as much of it as the endpoint can serve.
    pub(crate) async fn catch_up(
        &mut self,
        rpc: &EvmRpcClient,
        from: u64,
        to: u64,
    ) -> Result<(), IndexingRoundError> {
        let (fetched_to, mut fetched) =
            mpsc::channel::<Result<Vec<FetchedBlockRange>, IndexingRoundError>>(RANGES_WAITING_MAX);
        let (signed_to, mut signed) = mpsc::channel(STEPS_WAITING_MAX);
        let fetcher = RangeFetcher { reader: self.reader(rpc), size: Arc::clone(&self.chain.range) };
        let signer = self.signer()?;
        let _fetching = PipelineStageTask(bowline_runtime::spawn(fetcher.run(from, to, fetched_to)));
        let _signing = PipelineStageTask(bowline_runtime::spawn(async move {
            while let Some(steps) = fetched.recv().await {
                let steps = match steps {
                    Ok(steps) => steps,
                    Err(round_error) => return drop(signed_to.send(Err(round_error)).await),
                };
                for step in steps {
                    let one = match STEPS_WAITING_MAX - signed_to.capacity() {
                        ..SPARE_CORE_THRESHOLD_STEPS => signer.clone().sign_on_all_cores(step).await,
                        _ => signer.clone().sign(step).await,
                    };
                    let is_last = one.is_err();
                    if signed_to.send(one).await.is_err() || is_last {
                        return;
                    }
                }
            }
        }));
        let chain = self.chain;
        let writing = async {
            while let Some(step) = signed.recv().await {
                self.write_step(step?, rpc.name()).await?;
            }
            Ok(())
        };
        tokio::select! {
            written = writing => written,
            never = chain.watch_head(rpc) => match never {},
        }
    }
}

impl ChainIndexingContext {
    /// Keeps the head in the status current. If the lag were measured against the head at the start of a
    /// catch-up, it would fall even while the chain grows faster than it is indexed.
    async fn watch_head(&self, rpc: &EvmRpcClient) -> Infallible {
        loop {
            tokio::time::sleep(Duration::from_millis(self.config.poll_ms).max(HEAD_POLL_INTERVAL_MIN)).await;
            // Errors are ignored here, because a failing endpoint also fails the range requests, which ends
            // the catch-up.
            if let Ok(seen) = self.poll_head(rpc).await {
                self.progress.record_head(&seen.head, seen.target, self.clock.now());
            }
        }
    }
}

/// Fetches deep blocks in ranges as large as the endpoint allows.
#[derive(Clone)]
pub(crate) struct RangeFetcher {
    pub(crate) reader: BlockReader,
    pub(crate) size: Arc<AdaptiveRangeSize>,
}

impl RangeFetcher {
    async fn run(
        self,
        from: u64,
        to: u64,
        fetched: mpsc::Sender<Result<Vec<FetchedBlockRange>, IndexingRoundError>>,
    ) {
        let ranges = stream::unfold(from, |next| {
            let last =
                self.reader.request_end_block(next, next.saturating_add(self.size.current() - 1).min(to));
            async move { (next <= to).then_some(((next, last), last + 1)) }
        });
        // With factories, fetch one range at a time, because a contract created in one range must be in the
        // request for the next.
        let at_a_time = if self.reader.decoder.factories.is_empty() { CONCURRENT_RANGES_MAX } else { 1 };
        let mut answers = ranges.map(|(from, to)| self.fetch(from, to)).buffered(at_a_time).boxed();
        while let Some(answer) = answers.next().await {
            let is_last = answer.is_err();
            if fetched.send(answer).await.is_err() || is_last {
                return;
            }
        }
    }

    /// Fetches a range, splitting it if the endpoint rejects it as too large.
    pub(crate) fn fetch(
        &self,
        from: u64,
        to: u64,
    ) -> BoxFuture<'_, Result<Vec<FetchedBlockRange>, IndexingRoundError>> {
        Box::pin(async move {
            let blocks = to - from + 1;
            match self.reader.fetch_range(from, to).await {
                Ok(steps) => {
                    self.size.record_success(blocks, steps.iter().map(|step| step.entries.len()).sum());
                    Ok(steps)
                }
                // The error message for an oversized range differs between endpoints, so any rejection is
                // treated as one.
                Err(IndexingRoundError::Rpc(EvmRpcError::TooWide { .. } | EvmRpcError::Refused { .. }))
                    if blocks > 1 =>
                {
                    self.size.record_rejection(blocks);
                    let mut steps = Vec::new();
                    let mut next = from;
                    while next <= to {
                        // Use the size that is known to work, but always less than the rejected size.
                        let part = self.size.current().min(blocks / 2);
                        let last = to.min(next + part - 1);
                        steps.extend(self.fetch(next, last).await?);
                        next = last + 1;
                    }
                    Ok(steps)
                }
                Err(round_error) => {
                    // The request may have timed out.
                    if matches!(round_error, IndexingRoundError::Rpc(EvmRpcError::Unreachable { .. })) {
                        self.size.record_unavailable(blocks);
                    }
                    Err(round_error)
                }
            }
        })
    }
}
