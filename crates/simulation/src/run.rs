//! A run: lives of one node after another on one disk, step by step, with the checks between them.
//!
//! A life ends when it is stopped in order, or when it is killed: then everything of it is dropped where it stands, and the
//! disk keeps what was durable.

mod steps;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::thread;

#[cfg(debug_assertions)]
use bowline_store::defects::{self, Defect};
use bowline_types::StreamId;
use tokio::runtime::Builder;

use crate::checks::{Extent, check, lag, open};
use crate::disk::Disk;
use crate::foreign;
use crate::invariant::{Invariant, Violation};
use crate::jobs;
use crate::model::Model;
use crate::node::{Ground, Node};
use crate::probes::Probe;
use crate::receivers::Receivers;
use crate::rng::Rng;
use crate::time::{Latency, SimulatedClock};

/// Room for the deepest futures of an unoptimized build.
const STACK_BYTES: usize = 16 << 20;

/// The settings of a run.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Decides everything that happens.
    pub seed: u64,
    /// Steps until the run is over.
    pub steps: u64,
    /// A defect that the node is to have.
    #[cfg(debug_assertions)]
    pub defect: Option<Defect>,
}

/// The end of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The log, a line for each step.
    pub log: Vec<String>,
    /// A violated invariant; the run ends with the first one.
    pub violation: Option<Violation>,
}

impl Outcome {
    fn failed(problem: &dyn Display) -> Self {
        let violation = Violation::new(Invariant::Alive, problem.to_string());
        Self { log: Vec::new(), violation: Some(violation) }
    }
}

/// How a life ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Stopped,
    Killed,
    /// All steps are done.
    Over,
}

struct Run {
    settings: Settings,
    rng: Rng,
    model: Model,
    disk: Disk,
    log: Vec<String>,
    steps_left: u64,
    lives: u64,
    receivers: Receivers,
    /// How many events the streams of the trigger's organization had when it was made.
    trigger_since: BTreeMap<StreamId, usize>,
}

/// Runs a seed. The process is simulated from then on, so it runs one seed and ends.
pub fn run(settings: Settings) -> Outcome {
    // Their recorder measures the real clock, so it comes before the simulated one.
    if let Err(error) = bowline_runtime::install_metrics(&[]) {
        return Outcome::failed(&error);
    }
    foreign::simulate(settings.seed);
    #[cfg(debug_assertions)]
    if let Some(defect) = settings.defect {
        defects::plant(defect);
    }
    // A thread's hash maps take their randomness once, and this thread may have had hash maps before.
    let thread = thread::Builder::new().stack_size(STACK_BYTES).spawn(move || on_thread(settings));
    match thread.map(thread::JoinHandle::join) {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(_)) => Outcome::failed(&"the run panicked; its message is above"),
        Err(error) => Outcome::failed(&error),
    }
}

fn on_thread(settings: Settings) -> Outcome {
    let seed = settings.seed;
    let mut rng = Rng::new(seed, 1);
    let mut run = Run {
        settings,
        model: Model::new(&mut rng),
        rng,
        disk: Disk::new(Rng::new(seed, 2)),
        receivers: Receivers::new(Rng::new(seed, 3)),
        trigger_since: BTreeMap::new(),
        log: Vec::new(),
        steps_left: settings.steps,
        lives: 0,
    };
    let violation = run.until_over().err();
    if let Some(violation) = &violation {
        run.say(&format!("VIOLATION of {violation}"));
    }
    Outcome { log: run.log, violation }
}

impl Run {
    fn until_over(&mut self) -> Result<(), Violation> {
        loop {
            self.lives += 1;
            let end = self.one_life()?;
            self.say(&format!("life {} is over: {end:?}", self.lives));
            if end == End::Over {
                self.check(Extent::Whole)?;
                let digest = self.disk.digest();
                self.say(&format!("the disk holds {digest}"));
                return Ok(());
            }
        }
    }

    /// A runtime is a life: with it everything ends that it runs.
    fn one_life(&mut self) -> Result<End, Violation> {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.map_err(|error| Violation::new(Invariant::Alive, error.to_string()))?;
        let end = runtime.block_on(self.live());
        self.disk.cut_power();
        drop(runtime);
        if self.rng.percent(30) {
            self.say("the operating system keeps its cache");
            self.disk.restart_process();
        } else {
            self.disk.restart();
        }
        end
    }

    async fn live(&mut self) -> Result<End, Violation> {
        let clock = Arc::new(SimulatedClock::begin());
        let latency = Latency::new(Arc::clone(&clock), Rng::new(self.settings.seed, 1_000 + self.lives));
        let ground = Ground {
            database: self.disk.path("bowline.db"),
            clock: Arc::clone(&clock),
            latency: Arc::new(latency),
            receivers: self.receivers.clone(),
        };
        // On the heap, since it holds the settings of every part.
        let node = Box::pin(Node::start(&ground)).await.map_err(|error| {
            Violation::new(Invariant::Alive, format!("the node does not start: {error:#}"))
        })?;
        clock.show();
        self.say(&format!("life {} begins", self.lives));
        self.check(Extent::Whole)?;
        self.probe(&node).register_keys().await?;
        if self.lives == 1 {
            let roles = self.probe(&node).roles().await?;
            self.say(&roles);
            self.probe(&node).make_trigger().await?;
            let of_tenant = |stream: &&StreamId| stream.tenant_id == self.model.streams[0].tenant_id;
            self.trigger_since =
                self.model.streams.iter().filter(of_tenant).map(|stream| (*stream, 0)).collect();
        }
        while self.steps_left > 0 {
            self.steps_left -= 1;
            let end = match self.step(&node).await {
                // A power failure may come in any step; answers of the node are lost then.
                Ok(_) if !self.disk.is_powered() => Some(End::Killed),
                Err(violation) if violation.invariant == Invariant::Alive && !self.disk.is_powered() => {
                    Some(End::Killed)
                }
                end => end?,
            };
            clock.show();
            if node.has_failed() && end.is_none() {
                // Its end names the task.
                self.stop(node).await?;
                return Violation::of(Invariant::Alive, "the node stopped by itself");
            }
            match end {
                // What is left of the life is lost, also while it is being dropped.
                Some(End::Killed) => {
                    self.disk.cut_power();
                    return Ok(End::Killed);
                }
                Some(end) => {
                    let stopped = self.stop(node).await;
                    if !self.disk.is_powered() {
                        return Ok(End::Killed);
                    }
                    return stopped.map(|()| end);
                }
                None => self.check(Extent::New)?,
            }
        }
        self.settle(&node).await?;
        self.stop(node).await?;
        Ok(End::Over)
    }

    async fn stop(&mut self, node: Node) -> Result<(), Violation> {
        let stopped = node.stop().await;
        stopped
            .map_err(|error| Violation::new(Invariant::Alive, format!("the node does not stop: {error:#}")))
    }

    fn probe(&mut self, node: &Node) -> Probe<'_> {
        Probe { router: node.router(), model: &mut self.model, rng: &mut self.rng }
    }

    /// The disk's content after a power failure now that loses all unsynced data.
    fn check(&mut self, extent: Extent) -> Result<(), Violation> {
        let image = self.disk.durable();
        let checked = open(&image).and_then(|database| {
            check(&mut self.model, &database, extent)?;
            jobs::check(&database, &self.receivers)
        });
        image.remove();
        checked
    }

    /// The open work of followers, in words.
    fn lag(&mut self) -> Result<Option<String>, Violation> {
        let image = self.disk.durable();
        let lag = open(&image).and_then(|database| match lag(&self.model, &database)? {
            None => jobs::undelivered(&self.model, &self.trigger_since, &database),
            Some(lag) => Ok(Some(lag)),
        });
        image.remove();
        lag
    }

    fn say(&mut self, what: &str) {
        let micros = foreign::nanos() / 1_000;
        self.log.push(format!("{:>8}.{:03} {what}", micros / 1_000_000, micros / 1_000 % 1_000));
    }
}
