//! A reference interpreter that runs the same calls as the production engine, to show that results do not
//! depend on the engine.
//!
//! It executes the same metered bytes with the same [`Host`]. It is slow, has no deadlines or cache, and is
//! not used by any shipped code.

use bowline_wasm::backend::{
    DEPTH_EXPORT, GAS_EXPORT, HostSession, MEMORY_EXPORT, MeteringCounters, START_EXPORT, gas_to_counter,
    gas_used_by_call,
};
use bowline_wasm::{
    EngineSettings, FreshInstanceOutcome, GuestCallOutcome, Host, HostFunction, ModuleError, Trap, ValueType,
    WasmValue, audit_with_schedule, meter,
};
use wasmi::{
    Caller, Config, Extern, Func, FuncType, Global, Instance, Linker, Memory, Store, TrapCode, Val, ValType,
};

/// The interpreter's recursion limit, set far above the metered depth limit.
const RECURSION_MAX: usize = 1_000_000;
const STACK_BYTES_MAX: usize = 64 * 1_024 * 1_024;

struct OracleStoreData {
    session: HostSession,
    handles: Option<MeteringExports>,
}

#[derive(Clone, Copy)]
struct MeteringExports {
    gas: Global,
    depth: Global,
    memory: Option<Memory>,
}

impl MeteringExports {
    fn counters(&self, store: &Store<OracleStoreData>) -> MeteringCounters {
        let gas = match self.gas.get(store) {
            Val::I64(gas) => gas,
            _ => 0,
        };
        let depth = match self.depth.get(store) {
            Val::I32(depth) => depth,
            _ => 0,
        };
        MeteringCounters { gas, depth }
    }
}

/// Calls a function on a fresh instance, as [`bowline_wasm::CompiledWasmModule::call`] does.
pub fn call<H: Host>(
    module: &[u8],
    settings: &EngineSettings,
    host: H,
    export: &str,
    arguments: &[WasmValue],
    gas: u64,
) -> Result<FreshInstanceOutcome<H>, ModuleError> {
    let audited = audit_with_schedule(module, settings.abi, &settings.limits, settings.schedule)?;
    let metered = meter(module, settings.abi, &settings.limits, settings.schedule)?;
    let Some(function) = audited.exports.into_iter().find(|function| function.name == export) else {
        let result = Err(Trap::NoSuchExport(export.to_owned()));
        return Ok(FreshInstanceOutcome { host, result, gas_used: 0, memory_bytes: 0 });
    };
    if !function.parameters.iter().copied().eq(arguments.iter().map(|value| value.value_type())) {
        let result = Err(Trap::NoSuchExport(format!("{export} with these arguments")));
        return Ok(FreshInstanceOutcome { host, result, gas_used: 0, memory_bytes: 0 });
    }
    let mut config = Config::default();
    config.set_max_stack_height(STACK_BYTES_MAX).set_max_recursion_depth(RECURSION_MAX);
    let engine = wasmi::Engine::new(&config);
    let compiled = wasmi::Module::new(&engine, metered).map_err(module_fault)?;
    let state = OracleStoreData { session: HostSession::new(host, settings.schedule), handles: None };
    let mut store = Store::new(&engine, state);
    let linker = linker(&engine, settings)?;
    let instance = linker.instantiate_and_start(&mut store, &compiled).map_err(module_fault)?;
    let handles = handles(&instance, &store)?;
    store.data_mut().handles = Some(handles);

    store.data_mut().session.set_starting(true);
    let start = find_function(&instance, &store, START_EXPORT)?;
    let mut called = run(&mut store, start, &[], None, gas, settings)?;
    store.data_mut().session.set_starting(false);
    if called.result.is_ok() {
        let at_start = called.gas_used;
        let exported = find_function(&instance, &store, export)?;
        let result = function.results.first().copied();
        called = run(&mut store, exported, arguments, result, gas - at_start, settings)?;
        called.gas_used += at_start;
    }
    let GuestCallOutcome { result, gas_used } = called;
    let memory_bytes = handles.memory.map_or(0, |memory| memory.data_size(&store));
    Ok(FreshInstanceOutcome { host: store.into_data().session.into_host(), result, gas_used, memory_bytes })
}

/// Runs one function call on the instance.
fn run(
    store: &mut Store<OracleStoreData>,
    function: Func,
    arguments: &[WasmValue],
    result: Option<ValueType>,
    gas: u64,
    settings: &EngineSettings,
) -> Result<GuestCallOutcome, ModuleError> {
    let Some(handles) = store.data().handles else {
        return Err(ModuleError::Engine("there is no instance".to_owned()));
    };
    let depth = i32::try_from(settings.limits.depth_max).unwrap_or(i32::MAX);
    handles.gas.set(&mut *store, Val::I64(gas_to_counter(gas))).map_err(module_fault)?;
    handles.depth.set(&mut *store, Val::I32(depth)).map_err(module_fault)?;
    let arguments: Vec<Val> = arguments.iter().copied().map(to_engine).collect();
    let mut results: Vec<Val> = result.iter().map(|_| Val::I32(0)).collect();
    let called = function.call(&mut *store, &arguments, &mut results);
    let left = handles.counters(store);
    let result = match called {
        Ok(()) => Ok(results.first().and_then(from_engine)),
        Err(error) => Err(store.data_mut().session.resolve_trap(left, to_trap(&error))),
    };
    Ok(GuestCallOutcome { gas_used: gas_used_by_call(gas, left, result.as_ref().err()), result })
}

fn linker(engine: &wasmi::Engine, settings: &EngineSettings) -> Result<Linker<OracleStoreData>, ModuleError> {
    let mut linker = Linker::new(engine);
    for module in settings.abi.modules {
        for (index, function) in settings.abi.functions.iter().enumerate() {
            let parameters: Vec<ValType> = function.parameters.iter().map(value_type).collect();
            let results: Vec<ValType> = function.result.iter().map(value_type).collect();
            let signature = FuncType::new(parameters, results);
            let defined =
                linker.func_new(module, function.name, signature, move |caller, arguments, results| {
                    handle_host_call(caller, index, function, arguments, results)
                });
            defined.map_err(module_fault)?;
        }
    }
    Ok(linker)
}

fn handle_host_call(
    mut caller: Caller<'_, OracleStoreData>,
    index: usize,
    function: &HostFunction,
    arguments: &[Val],
    results: &mut [Val],
) -> Result<(), wasmi::Error> {
    let stopped = || wasmi::Error::new("the host ended the call");
    let handles = caller.data().handles.ok_or_else(stopped)?;
    let mut gas = match handles.gas.get(&caller) {
        Val::I64(gas) => gas,
        _ => 0,
    };
    let arguments: Vec<WasmValue> = arguments.iter().filter_map(from_engine).collect();
    let (memory, state) = match handles.memory {
        Some(memory) => memory.data_and_store_mut(&mut caller),
        None => (Default::default(), caller.data_mut()),
    };
    let call_result = state.session.call(index, function, &arguments, memory, &mut gas);
    handles.gas.set(&mut caller, Val::I64(gas)).map_err(|_| stopped())?;
    let value = call_result.map_err(|_| stopped())?;
    if let (Some(place), Some(value)) = (results.first_mut(), value) {
        *place = to_engine(value);
    }
    Ok(())
}

fn handles(instance: &Instance, store: &Store<OracleStoreData>) -> Result<MeteringExports, ModuleError> {
    let lacks = || ModuleError::Engine("the module was not metered".to_owned());
    let global =
        |name: &str| instance.get_export(store, name).and_then(Extern::into_global).ok_or_else(lacks);
    let memory = instance.get_export(store, MEMORY_EXPORT).and_then(Extern::into_memory);
    Ok(MeteringExports { gas: global(GAS_EXPORT)?, depth: global(DEPTH_EXPORT)?, memory })
}

fn find_function(
    instance: &Instance,
    store: &Store<OracleStoreData>,
    name: &str,
) -> Result<Func, ModuleError> {
    let found = instance.get_export(store, name).and_then(Extern::into_func);
    found.ok_or_else(|| ModuleError::Engine(format!("{name} is missing")))
}

fn module_fault(error: impl ToString) -> ModuleError {
    ModuleError::Engine(error.to_string())
}

fn to_engine(value: WasmValue) -> Val {
    match value {
        WasmValue::I32(value) => Val::I32(value),
        WasmValue::I64(value) => Val::I64(value),
    }
}

fn from_engine(value: &Val) -> Option<WasmValue> {
    match value {
        Val::I32(value) => Some(WasmValue::I32(*value)),
        Val::I64(value) => Some(WasmValue::I64(*value)),
        _ => None,
    }
}

fn value_type(value_type: &ValueType) -> ValType {
    match value_type {
        ValueType::I32 => ValType::I32,
        ValueType::I64 => ValType::I64,
    }
}

fn to_trap(error: &wasmi::Error) -> Trap {
    match error.as_trap_code() {
        Some(TrapCode::UnreachableCodeReached) => Trap::Unreachable,
        Some(TrapCode::MemoryOutOfBounds | TrapCode::TableOutOfBounds) => Trap::OutOfBounds,
        Some(TrapCode::IntegerDivisionByZero) => Trap::DivisionByZero,
        Some(TrapCode::IntegerOverflow | TrapCode::BadConversionToInteger) => Trap::IntegerOverflow,
        Some(TrapCode::BadSignature | TrapCode::IndirectCallToNull) => Trap::BadSignature,
        _ => Trap::Host(error.to_string()),
    }
}
