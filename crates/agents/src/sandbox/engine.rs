//! The engines that all agents share, and the modules that they have accepted.
//!
//! A module that passes the audit of `bowline-wasm` runs on its metered engine, which has the cheapest
//! instances. Any other module, and every component, runs on the general engine.
//!
//! An instance reserves 4 GiB of address space, but uses only the memory that it has touched, which is a few
//! tens of KiB while it is idle. Module code is kept in the store, not here.

use std::path::Path;
use std::sync::Arc;

use bowline_runtime::OpaqueArc;
use bowline_ves::Hash;
use bowline_wasm::{
    CompiledWasmModule, EngineError, EngineSettings, EpochTicker, MeteredWasmEngine, ModuleCacheMetrics,
    ModuleError, TickerSettings, ValueType, WasmModuleLimits,
};

use super::abi::{ABI, EXPORTS, ExportSignature, PRICES};
#[cfg(feature = "components")]
use super::general::{self, GeneralEngine, GeneralModule};
use crate::config::Config;
use crate::model::AgentResourceLimits;

/// Calls are short and frequent, so the ticker sleeps only after half a second without one.
pub(super) const TICKER: TickerSettings =
    TickerSettings { thread_name: "agents-ticker", tick_ms: 10, idle_ticks_max: 50 };

/// The limits of a module on the metered engine. Each agent's manifest limits its memory further.
const LIMITS: WasmModuleLimits = WasmModuleLimits {
    module_bytes_max: 8 << 20,
    pages_max: 2_048,
    table_max: 10_000,
    exports_max: 256,
    imports_max: 64,
    functions_max: 20_000,
    locals_max: 1_000,
    depth_max: 512,
};

/// The maximum size of the on-disk cache of compiled modules, in bytes. The least recently used modules are
/// evicted, and recompiled when they are needed.
pub(super) const COMPILED_BYTES_MAX: u64 = 1 << 30;

/// The minimum and maximum number of instances beyond one per agent. They are used by candidates, and by new
/// versions that start while the previous ones are still running.
const SPARE_INSTANCES: (u32, u32) = (16, 1_000);

/// The engine of all agents. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Sandbox {
    engine: OpaqueArc<MeteredWasmEngine>,
    #[cfg(feature = "components")]
    general: OpaqueArc<GeneralEngine>,
    ticker: Arc<EpochTicker>,
}

/// A compiled module that is accepted for agents. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AgentModule {
    pub(super) code: EngineCompiledCode,
    pub(super) ticker: Arc<EpochTicker>,
}

/// Compiled code, by the engine that runs it.
#[derive(Debug, Clone)]
pub(super) enum EngineCompiledCode {
    Metered(OpaqueArc<CompiledWasmModule>),
    #[cfg(feature = "components")]
    General(OpaqueArc<GeneralModule>),
}

/// The reason that a module is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ModuleRejection {
    /// The module violates a rule that applies on every node.
    #[error("{0}")]
    Invalid(String),
    /// The module does not export a required function.
    #[error("the module exports no function `{name}` of the type {signature}")]
    Missing {
        /// The function's name.
        name: &'static str,
        /// The required signature.
        signature: &'static str,
    },
    /// The module exports a function that the host would call, but with the wrong signature.
    #[error("the module exports a function `{name}` whose type is not {signature}")]
    OtherType {
        /// The function's name.
        name: &'static str,
        /// The expected signature.
        signature: &'static str,
    },
    /// This node cannot compile the module.
    #[error(
        "this node cannot compile the module: {0}; check that it has free memory and may generate machine code \
         (under systemd, MemoryDenyWriteExecute=no)"
    )]
    Fault(String),
}

impl Sandbox {
    /// Reserves address space for all instances and opens the cache of compiled modules in `dir`. Without a
    /// directory, modules are recompiled after every restart. This blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the machine cannot reserve that many instances, the directory is unusable, or a thread cannot
    /// be spawned.
    pub(crate) fn new(config: &Config, dir: Option<&Path>) -> Result<Self, EngineError> {
        let (spare_min, spare_max) = SPARE_INSTANCES;
        let spare = (config.agents_max / 10).clamp(spare_min, spare_max);
        let engine = MeteredWasmEngine::with_backtraces(EngineSettings {
            abi: &ABI,
            limits: LIMITS,
            schedule: &PRICES,
            cache_dir: dir.map(|dir| dir.join("compiled")),
            cache_memory_bytes_max: config.modules_mib.saturating_mul(1 << 20),
            cache_disk_bytes_max: COMPILED_BYTES_MAX,
            instances_max: config.agents_max.saturating_add(spare),
        })?;
        #[cfg(feature = "components")]
        let general = OpaqueArc::new(GeneralEngine::new(dir)?);
        #[cfg(feature = "components")]
        let general_ticking = general.clone();
        let ticking = engine.clone();
        let ticker = EpochTicker::start(TICKER, move || {
            ticking.tick();
            #[cfg(feature = "components")]
            general_ticking.tick();
        })
        .map_err(|error| EngineError::Engine(format!("cannot start the deadline thread: {error}")))?;
        Ok(Self {
            engine: OpaqueArc::new(engine),
            #[cfg(feature = "components")]
            general,
            ticker: Arc::new(ticker),
        })
    }

    /// Audits and compiles a module, or loads it from the cache. This blocks the calling thread, for seconds
    /// if the module is large and not cached.
    ///
    /// # Errors
    /// Fails if the module is rejected.
    pub(crate) fn compile_module(&self, code: &[u8]) -> Result<AgentModule, ModuleRejection> {
        let code = match self.engine.module(code) {
            Ok(module) => {
                check_exports(|ExportSignature { name, parameters, .. }| {
                    module
                        .has_export(name)
                        .then(|| module.has_function(name, parameters, Some(ValueType::I32)))
                })?;
                EngineCompiledCode::Metered(OpaqueArc::new(module))
            }
            #[cfg(feature = "components")]
            Err(ModuleError::Audit(_)) if code.starts_with(b"\0asm") => {
                EngineCompiledCode::General(self.general.module(code)?.into())
            }
            Err(ModuleError::Audit(error)) if cfg!(feature = "components") => {
                return Err(ModuleRejection::Invalid(error.to_string()));
            }
            Err(ModuleError::Audit(error)) => {
                let hint = format!(
                    "this build runs no floats, WASI or components: {}",
                    bowline_runtime::build_advice("components")
                );
                return Err(ModuleRejection::Invalid(format!("{error} ({hint})")));
            }
            Err(ModuleError::Engine(problem)) => return Err(ModuleRejection::Fault(problem)),
        };
        Ok(AgentModule { code, ticker: Arc::clone(&self.ticker) })
    }

    /// Whether the code is already compiled, in memory or on disk.
    pub(crate) fn is_cached(&self, code_hash: &Hash) -> bool {
        #[cfg(feature = "components")]
        if self.general.is_cached(code_hash) {
            return true;
        }
        self.engine.is_cached(code_hash)
    }

    /// Returns the statistics of the compiled module caches.
    pub(crate) fn cache_metrics(&self) -> ModuleCacheMetrics {
        let metrics = self.engine.cache_metrics();
        #[cfg(feature = "components")]
        let metrics = self.general.add_cache_metrics(metrics);
        metrics
    }
}

impl AgentModule {
    /// The SHA-256 value of the code as it was deployed.
    pub(crate) fn code_hash(&self) -> Hash {
        match &self.code {
            EngineCompiledCode::Metered(module) => module.code_hash(),
            #[cfg(feature = "components")]
            EngineCompiledCode::General(module) => module.code_hash,
        }
    }

    /// Whether the module exports a function with this name.
    pub(crate) fn exports(&self, name: &str) -> bool {
        match &self.code {
            EngineCompiledCode::Metered(module) => module.has_export(name),
            #[cfg(feature = "components")]
            EngineCompiledCode::General(module) => module.exports.contains(&name),
        }
    }
}

/// Checks a core module's exports and returns those that it has. `has_type` is `None` for an absent function.
pub(super) fn check_exports(
    has_type: impl Fn(&ExportSignature) -> Option<bool>,
) -> Result<Vec<&'static str>, ModuleRejection> {
    let mut names = Vec::new();
    for export in &EXPORTS {
        let name = export.name;
        let signature = export.signature;
        match has_type(export) {
            Some(true) => names.push(name),
            Some(false) => return Err(ModuleRejection::OtherType { name, signature }),
            None if export.is_required => return Err(ModuleRejection::Missing { name, signature }),
            None => {}
        }
    }
    Ok(names)
}

/// Raises the default limits of a component or WASI module, to accommodate its interpreter or garbage
/// collector. Limits that differ from the default are kept. The defaults themselves cannot change, because
/// deployment signatures cover them.
#[cfg_attr(not(feature = "components"), expect(unused_variables, reason = "such modules are rejected"))]
pub(crate) fn raise_default_limits(code: &[u8], resources: &mut AgentResourceLimits) {
    #[cfg(feature = "components")]
    if general::embeds_language_runtime(code) {
        let defaults = AgentResourceLimits::default();
        if resources.memory_mib == defaults.memory_mib {
            resources.memory_mib = general::DEFAULT_MEMORY_MIB;
        }
        if resources.gas == defaults.gas {
            resources.gas = general::DEFAULT_GAS;
        }
    }
}
