//! A compiled module, and calls to it on a fresh instance.
//!
//! A module is immutable and shared by all callers. An instance's memory is dropped when its call ends.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bowline_ves::Hash;
use wasmtime::{ExternType, InstancePre, Linker, ModuleExport, ValType};

use super::guests::{GuestStore, GuestStoreData};
use super::instance::PersistentInstance;
use super::{EngineSettings, FreshInstanceOutcome, GuestCallOutcome, ModuleError, module_fault};
use crate::abi::{ValueType, WasmValue};
use crate::audit::RESERVED_EXPORT_PREFIX;
use crate::guest::Host;
use crate::meter::{DEPTH_EXPORT, GAS_EXPORT, MEMORY_EXPORT, START_EXPORT};
use crate::schedule::GasSchedule;
use crate::trap::Trap;

/// A module that is ready to be called. Cheap to clone.
#[derive(Clone)]
pub struct CompiledWasmModule {
    inner: Arc<CompiledModuleInner>,
}

struct CompiledModuleInner {
    code_hash: Hash,
    instance_pre: InstancePre<GuestStoreData>,
    functions: BTreeMap<String, CallableExport>,
    metering_exports: MeteringExports,
    schedule: &'static GasSchedule,
    depth_max: i32,
    bytes: u64,
}

/// A function that a host may call.
pub(super) struct CallableExport {
    /// Its position among the module's own exports.
    pub(super) position: usize,
    pub(super) index: ModuleExport,
    parameters: Vec<ValueType>,
    pub(super) result: Option<ValueType>,
}

/// The exports that metering adds for the host.
pub(super) struct MeteringExports {
    pub(super) gas: ModuleExport,
    pub(super) depth: ModuleExport,
    pub(super) start: ModuleExport,
    pub(super) memory: Option<ModuleExport>,
}

impl CompiledWasmModule {
    /// Links a compiled module in advance, so that instantiation is cheap.
    pub(super) fn new(
        linker: &Linker<GuestStoreData>,
        compiled: &wasmtime::Module,
        code_hash: Hash,
        settings: &EngineSettings,
    ) -> Result<Self, ModuleError> {
        let find = |name: &str| {
            compiled.get_export_index(name).ok_or_else(|| ModuleError::Engine(format!("{name} is missing")))
        };
        let reserved = MeteringExports {
            gas: find(GAS_EXPORT)?,
            depth: find(DEPTH_EXPORT)?,
            start: find(START_EXPORT)?,
            memory: compiled.get_export_index(MEMORY_EXPORT),
        };
        compiled.initialize_copy_on_write_image().map_err(module_fault)?;
        let image = compiled.image_range();
        let inner = CompiledModuleInner {
            code_hash,
            instance_pre: linker.instantiate_pre(compiled).map_err(module_fault)?,
            functions: callable_exports(compiled),
            metering_exports: reserved,
            schedule: settings.schedule,
            depth_max: i32::try_from(settings.limits.depth_max).unwrap_or(i32::MAX),
            bytes: (image.end.addr() - image.start.addr()) as u64,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Calls a function on a fresh instance. The host is always returned, and the gas used is exact even
    /// after a trap.
    ///
    /// Without a deadline, only gas bounds the call. The thread needs 512 KiB of stack in addition to what
    /// the host functions use, and as much again for each nested call that they make.
    pub fn call<H: Host>(
        &self,
        host: H,
        export: &str,
        arguments: &[WasmValue],
        gas: u64,
        deadline_ticks: Option<u64>,
    ) -> FreshInstanceOutcome<H> {
        self.call_with_backtrace(host, export, arguments, gas, deadline_ticks).0
    }

    /// Like [`Self::call`]. After a trap it also returns the indexes of the innermost 32 functions on the stack,
    /// which [`ModuleSymbols`](crate::ModuleSymbols) resolves to names.
    pub fn call_with_backtrace<H: Host>(
        &self,
        host: H,
        export: &str,
        arguments: &[WasmValue],
        gas: u64,
        deadline_ticks: Option<u64>,
    ) -> (FreshInstanceOutcome<H>, Vec<u32>) {
        if let Err(trap) = self.function(export, arguments) {
            return (
                FreshInstanceOutcome { host, result: Err(trap), gas_used: 0, memory_bytes: 0 },
                Vec::new(),
            );
        }
        let mut live = GuestStore::new(self, host, usize::MAX);
        let mut called = live.start(gas, deadline_ticks);
        if called.result.is_ok() {
            let at_start = called.gas_used;
            called = live.call(export, arguments, gas - at_start, deadline_ticks);
            called.gas_used += at_start;
        }
        let GuestCallOutcome { result, gas_used } = called;
        let memory_bytes = live.memory().len();
        let backtrace = live.trapped_functions();
        (FreshInstanceOutcome { host: live.into_host(), result, gas_used, memory_bytes }, backtrace)
    }

    /// Creates a long-lived instance with its own memory. `gas` is the limit for instantiation, including the
    /// module's start function.
    pub fn instantiate<H: Host>(
        &self,
        host: H,
        deadline_ticks: u64,
        gas: u64,
    ) -> Result<PersistentInstance<H>, Trap> {
        PersistentInstance::new(self, host, deadline_ticks, gas, usize::MAX)
    }

    /// Creates an instance with its own memory limit. Growing beyond it returns -1, and still costs gas.
    pub fn instantiate_with_memory_limit<H: Host>(
        &self,
        host: H,
        deadline_ticks: u64,
        gas: u64,
        memory_bytes_max: usize,
    ) -> Result<PersistentInstance<H>, Trap> {
        PersistentInstance::new(self, host, deadline_ticks, gas, memory_bytes_max)
    }

    /// Whether a host may call a function of this name.
    pub fn has_export(&self, name: &str) -> bool {
        self.inner.functions.contains_key(name)
    }

    /// Whether a host may call a function with this name and signature.
    pub fn has_function(&self, name: &str, parameters: &[ValueType], result: Option<ValueType>) -> bool {
        let found = self.inner.functions.get(name);
        found.is_some_and(|function| function.parameters == parameters && function.result == result)
    }

    /// The SHA-256 hash of the original code, before metering.
    pub fn code_hash(&self) -> Hash {
        self.inner.code_hash
    }

    /// The size of the compiled module in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.inner.bytes
    }

    /// The function of that name, if it takes these arguments.
    pub(super) fn function(&self, name: &str, arguments: &[WasmValue]) -> Result<&CallableExport, Trap> {
        let given = arguments.iter().map(|value| value.value_type());
        let found = self.inner.functions.get(name);
        let fitting = found.filter(|function| function.parameters.iter().copied().eq(given));
        match fitting {
            Some(function) => Ok(function),
            None if found.is_some() => Err(Trap::NoSuchExport(format!("{name} with these arguments"))),
            None => Err(Trap::NoSuchExport(name.to_owned())),
        }
    }

    pub(super) fn instance_pre(&self) -> &InstancePre<GuestStoreData> {
        &self.inner.instance_pre
    }

    pub(super) fn engine(&self) -> &wasmtime::Engine {
        self.inner.instance_pre.module().engine()
    }

    pub(super) fn metering_exports(&self) -> &MeteringExports {
        &self.inner.metering_exports
    }

    pub(super) fn schedule(&self) -> &'static GasSchedule {
        self.inner.schedule
    }

    pub(super) fn depth_max(&self) -> i32 {
        self.inner.depth_max
    }
}

impl fmt::Debug for CompiledWasmModule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Module").field("code_hash", &self.inner.code_hash).finish_non_exhaustive()
    }
}

/// The module's own functions that a host may call. The audit has already rejected exports with other types.
fn callable_exports(compiled: &wasmtime::Module) -> BTreeMap<String, CallableExport> {
    let own = compiled.exports().filter(|export| !export.name().starts_with(RESERVED_EXPORT_PREFIX));
    let functions = own.enumerate().filter_map(|(position, export)| {
        let ExternType::Func(signature) = export.ty() else { return None };
        let function = CallableExport {
            position,
            index: compiled.get_export_index(export.name())?,
            parameters: signature.params().map(|found| value_type(&found)).collect::<Option<Vec<_>>>()?,
            result: signature.results().next().and_then(|found| value_type(&found)),
        };
        Some((export.name().to_owned(), function))
    });
    functions.collect()
}

fn value_type(found: &ValType) -> Option<ValueType> {
    match found {
        ValType::I32 => Some(ValueType::I32),
        ValType::I64 => Some(ValueType::I64),
        _ => None,
    }
}
