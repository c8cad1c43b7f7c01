//! Catching up: while one step is written the next ones are signed, and the ones after those are on their way from
//! the endpoint. What waits between them is bounded. The chain grows meanwhile, so its head is read again and again.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bowline_evm::{Rpc, RpcError};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, StreamExt as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::chain::{Chain, ChainIndexer};
use crate::fetch::{BlockRange, BlockReader};
use crate::halt::Halt;
use crate::range::RangeSize;

/// Ranges that an endpoint is asked for at a time.
const RANGES_AT_A_TIME: usize = 3;
/// Answers that wait to be signed.
const RANGES_WAITING_MAX: usize = 2;
/// Signed steps that wait to be written: enough to keep the signing busy during a slow write.
const STEPS_WAITING_MAX: usize = 6;
/// Waiting steps from which on the store's writer gets a core of its own. If it always shared one, steps would pile up, and then all
/// cores would idle while it waits for the disk.
const STEPS_WAITING_ENOUGH: usize = 3;
/// Shortest time between two looks at the head during a catch-up.
const HEAD_PAUSE_MIN: Duration = Duration::from_secs(2);

/// A task that is aborted when its owner drops it.
struct Stage(JoinHandle<()>);

impl Drop for Stage {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl ChainIndexer<'_> {
    /// Brings the line from one block to another one, both included, as far as the endpoint leads.
    pub(crate) async fn catch_up(&mut self, rpc: &Rpc, from: u64, to: u64) -> Result<(), Halt> {
        let (fetched_to, mut fetched) = mpsc::channel::<Result<Vec<BlockRange>, Halt>>(RANGES_WAITING_MAX);
        let (signed_to, mut signed) = mpsc::channel(STEPS_WAITING_MAX);
        let fetcher = Fetcher { reader: self.reader(rpc), size: Arc::clone(&self.chain.range) };
        let signer = self.signer()?;
        let _fetching = Stage(tokio::spawn(fetcher.run(from, to, fetched_to)));
        let _signing = Stage(tokio::spawn(async move {
            while let Some(steps) = fetched.recv().await {
                let steps = match steps {
                    Ok(steps) => steps,
                    Err(halt) => return drop(signed_to.send(Err(halt)).await),
                };
                for step in steps {
                    let one = match STEPS_WAITING_MAX - signed_to.capacity() {
                        ..STEPS_WAITING_ENOUGH => signer.clone().sign_on_all_cores(step).await,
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
                self.write(step?, rpc.name()).await?;
            }
            Ok(())
        };
        tokio::select! {
            written = writing => written,
            never = chain.watch_head(rpc) => match never {},
        }
    }
}

impl Chain {
    /// Keeps the head in the status current. Against the head at the start of a catch-up, the lag would fall even while the chain
    /// grows faster than it is read.
    async fn watch_head(&self, rpc: &Rpc) -> Infallible {
        loop {
            tokio::time::sleep(Duration::from_millis(self.config.poll_ms).max(HEAD_PAUSE_MIN)).await;
            // A failing endpoint ends the catch-up by its ranges.
            if let Ok(seen) = self.look_at(rpc).await {
                self.progress.seen(&seen.head, seen.target, self.clock.now());
            }
        }
    }
}

/// Reads deep blocks, so many at once as the endpoint answers.
#[derive(Clone)]
pub(crate) struct Fetcher {
    pub(crate) reader: BlockReader,
    pub(crate) size: Arc<RangeSize>,
}

impl Fetcher {
    async fn run(self, from: u64, to: u64, fetched: mpsc::Sender<Result<Vec<BlockRange>, Halt>>) {
        let ranges = stream::unfold(from, |next| {
            let last = self.reader.end(next, next.saturating_add(self.size.now() - 1).min(to));
            async move { (next <= to).then_some(((next, last), last + 1)) }
        });
        // What a factory makes in one range is asked for in the next one.
        let at_a_time = if self.reader.decoder.factories.is_empty() { RANGES_AT_A_TIME } else { 1 };
        let mut answers = ranges.map(|(from, to)| self.fetch(from, to)).buffered(at_a_time).boxed();
        while let Some(answer) = answers.next().await {
            let is_last = answer.is_err();
            if fetched.send(answer).await.is_err() || is_last {
                return;
            }
        }
    }

    /// A range, in parts if it is too much at once.
    pub(crate) fn fetch(&self, from: u64, to: u64) -> BoxFuture<'_, Result<Vec<BlockRange>, Halt>> {
        Box::pin(async move {
            let blocks = to - from + 1;
            match self.reader.range(from, to).await {
                Ok(steps) => {
                    self.size.answered(blocks, steps.iter().map(|step| step.entries.len()).sum());
                    Ok(steps)
                }
                // An endpoint may refuse a range for its size with any message.
                Err(Halt::Rpc(RpcError::TooWide { .. } | RpcError::Refused { .. })) if blocks > 1 => {
                    self.size.refused(blocks);
                    let (mut steps, mut next) = (Vec::new(), from);
                    while next <= to {
                        // In parts of the size that is known to work, each smaller than what was refused.
                        let part = self.size.now().min(blocks / 2);
                        let last = to.min(next + part - 1);
                        steps.extend(self.fetch(next, last).await?);
                        next = last + 1;
                    }
                    Ok(steps)
                }
                Err(halt) => {
                    // It may have taken too long.
                    if matches!(halt, Halt::Rpc(RpcError::Away { .. })) {
                        self.size.slow(blocks);
                    }
                    Err(halt)
                }
            }
        })
    }
}
