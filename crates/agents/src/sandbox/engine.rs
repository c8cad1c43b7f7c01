//! The engine that all agents share, and the modules that it has accepted.
//!
//! An instance reserves 4 GiB of addresses, but uses only the memory that it has touched: some tens of KiB while it is
//! idle. This file refuses to keep a module's code; the store has it.

use std::path::Path;
use std::sync::Arc;

use bowline_ves::Hash;
use bowline_wasm::{
    CacheFigures, Engine, EngineError, EngineSettings, Limits, Module, ModuleError, ValueType,
};

use super::abi::{ABI, EXPORTS, PRICES};
use super::ticker::Ticker;
use crate::config::Config;

/// The limits of a module. Each agent's manifest limits its memory; the limit here is twice the largest one of a
/// manifest, so the agent's own limit always comes first.
const LIMITS: Limits = Limits {
    module_bytes_max: 8 << 20,
    pages_max: 2_048,
    table_max: 10_000,
    exports_max: 256,
    imports_max: 64,
    functions_max: 20_000,
    locals_max: 1_000,
    depth_max: 512,
};

/// Bytes of compiled modules on the disk. The least recently used ones make room, and are compiled again when they are
/// needed.
const COMPILED_BYTES_MAX: u64 = 1 << 30;

/// Instances beside one for each agent: new versions that start while the former ones still work, and candidates.
const SPARE_INSTANCES: (u32, u32) = (16, 1_000);

/// The engine of all agents. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Sandbox {
    engine: Engine,
    ticker: Arc<Ticker>,
}

/// A compiled module that is accepted for agents. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AgentModule {
    pub(super) module: Module,
    pub(super) ticker: Arc<Ticker>,
}

/// Why a module is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ModuleRefused {
    /// It breaks a rule that holds on every node.
    #[error("{0}")]
    Invalid(String),
    /// It lacks a required function.
    #[error("the module exports no function `{name}` of the type {signature}")]
    Missing {
        /// The function.
        name: &'static str,
        /// Its type.
        signature: &'static str,
    },
    /// It has a function that the host would call, with another type.
    #[error("the module exports a function `{name}` whose type is not {signature}")]
    OtherType {
        /// The function.
        name: &'static str,
        /// The right type.
        signature: &'static str,
    },
    /// This node can't compile it.
    #[error("{0}")]
    Fault(String),
}

impl Sandbox {
    /// Reserves the addresses of all instances and opens the folder of compiled modules in `dir`. Without one they are
    /// compiled after each start. It blocks its thread.
    ///
    /// # Errors
    /// This machine has no room for that many instances, the folder is not usable, or there is no thread.
    pub(crate) fn new(config: &Config, dir: Option<&Path>) -> Result<Self, EngineError> {
        let (spare_min, spare_max) = SPARE_INSTANCES;
        let spare = (config.agents_max / 10).clamp(spare_min, spare_max);
        let engine = Engine::new(EngineSettings {
            abi: &ABI,
            limits: LIMITS,
            schedule: &PRICES,
            cache_dir: dir.map(|dir| dir.join("compiled")),
            cache_memory_bytes_max: config.modules_mib.saturating_mul(1 << 20),
            cache_disk_bytes_max: COMPILED_BYTES_MAX,
            instances_max: config.agents_max.saturating_add(spare),
        })?;
        let ticking = engine.clone();
        let ticker = Ticker::start(move || ticking.tick())
            .map_err(|error| EngineError::Engine(format!("no thread for deadlines: {error}")))?;
        Ok(Self { engine, ticker: Arc::new(ticker) })
    }

    /// Audits and compiles a module, or finds it compiled. It blocks its thread, for seconds if the module is large
    /// and new.
    ///
    /// # Errors
    /// The module is refused.
    pub(crate) fn module(&self, code: &[u8]) -> Result<AgentModule, ModuleRefused> {
        let module = self.engine.module(code).map_err(|error| match error {
            ModuleError::Audit(error) => ModuleRefused::Invalid(error.to_string()),
            ModuleError::Engine(_) => ModuleRefused::Fault(error.to_string()),
        })?;
        for export in &EXPORTS {
            let (name, signature) = (export.name, export.signature);
            let is_there = module.exports(name);
            if export.is_needed && !is_there {
                return Err(ModuleRefused::Missing { name, signature });
            }
            if is_there && !module.has_function(name, export.parameters, Some(ValueType::I32)) {
                return Err(ModuleRefused::OtherType { name, signature });
            }
        }
        Ok(AgentModule { module, ticker: Arc::clone(&self.ticker) })
    }

    /// The figures of the caches of compiled modules.
    pub(crate) fn figures(&self) -> CacheFigures {
        self.engine.cache_figures()
    }
}

impl AgentModule {
    /// The SHA-256 value of the code as it was deployed.
    pub(crate) fn code_hash(&self) -> Hash {
        self.module.code_hash()
    }

    /// Whether the module has a function of this name for the host.
    pub(crate) fn exports(&self, name: &str) -> bool {
        self.module.exports(name)
    }
}
