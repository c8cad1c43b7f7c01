//! Compiles large modules that are missing from the cache, outside the threads that execute agents.
//!
//! The agent's messages and timers wait meanwhile; its commands and all other agents continue. Modules compile one at a
//! time, which bounds memory and lets agents with the same module share one compilation.

use std::sync::Arc;
use std::{mem, thread};

use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};

use super::{Agent, AgentHostHandle};
use crate::model::LogLevel;
use crate::sandbox::AgentModule;

/// The largest module that is compiled on the worker thread. Such a module compiles faster than a slow call runs, so it
/// need not queue behind large modules.
const INLINE_BYTES_MAX: u64 = 256 << 10;

/// The state of an agent's background compilation.
#[derive(Debug)]
pub(super) enum ModuleLoadState {
    Idle,
    Compiling,
    Failed(String),
}

pub(super) struct ModuleLoader {
    runtime: Handle,
    compile_lock: Arc<Mutex<()>>,
}

impl ModuleLoader {
    /// Must be called within a Tokio runtime.
    pub(super) fn new() -> Self {
        Self { runtime: Handle::current(), compile_lock: Arc::default() }
    }
}

impl AgentHostHandle {
    /// Returns whether the agent's module can be loaded quickly. If not, compiles it in the background and reschedules
    /// the agent afterwards.
    ///
    /// # Errors
    /// Fails if the previous background compilation failed.
    pub(super) fn prepare_module(&self, agent: &Arc<Agent>) -> Result<bool, String> {
        if let ModuleLoadState::Failed(problem) =
            mem::replace(&mut agent.schedule().load, ModuleLoadState::Idle)
        {
            return Err(problem);
        }
        if agent.current().module.is_some() {
            return Ok(true);
        }
        let version = agent.current().version;
        let large = agent
            .record_mut()
            .versions
            .iter()
            .find(|kept| kept.version == version && kept.code_bytes > INLINE_BYTES_MAX)
            .map(|kept| kept.code_hash);
        let Some(hash) = large.filter(|hash| !self.sandbox().is_cached(hash)) else { return Ok(true) };
        agent.schedule().load = ModuleLoadState::Compiling;
        agent.logs().append_host_line(
            LogLevel::Info,
            "compiling the module; messages are queued".to_owned(),
            self.clock().now(),
        );
        let store = self.store().clone();
        let sandbox = self.sandbox().clone();
        let agent = Arc::clone(agent);
        let compile_lock = Arc::clone(&self.0.loader.compile_lock);
        self.0.loader.runtime.spawn(async move {
            let _guard = compile_lock.lock().await;
            let compiled = compile_detached(move || {
                let code = store.code(&hash).map_err(|error| error.to_string())?;
                sandbox.compile_module(&code).map_err(|error| error.to_string())
            })
            .await;
            let mut current = agent.current();
            // Installing another version has already ended the wait.
            if current.version != version {
                return;
            }
            let load = compiled.map_or_else(ModuleLoadState::Failed, |module| {
                current.module = Some(module);
                ModuleLoadState::Idle
            });
            drop(current);
            agent.update_schedule(|schedule| schedule.load = load);
        });
        Ok(false)
    }
}

/// Compiles on a thread that shutdown does not wait for.
async fn compile_detached(
    compile: impl FnOnce() -> Result<AgentModule, String> + Send + 'static,
) -> Result<AgentModule, String> {
    let (done, compiled) = oneshot::channel();
    let thread = thread::Builder::new().name("agent-compiler".to_owned());
    thread.spawn(move || drop(done.send(compile()))).map_err(|error| error.to_string())?;
    compiled.await.map_err(|_| "the compiler panicked".to_owned())?
}
