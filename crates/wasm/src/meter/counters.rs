//! The instructions that metering adds: charges, the share of the depth, and the functions that both need.
//!
//! Nothing here decides a price or where a charge belongs. All sums fit their types: prices are capped, lengths have 32 bits,
//! and a counter is never read again once it is negative.

use wasm_encoder::{BlockType, Function, Ieee32, Ieee64, InstructionSink, ValType};

use super::floats::Float;

/// A higher price would let the product with a length of 32 bits wrap.
const PRICE_MAX: u64 = 1 << 30;

/// Charges of one function that share its trap. The compiler's time grows with their number times the function's length, so
/// further ones have a trap each.
const SHARING_MAX: u32 = 500;

/// Where the added globals and functions stand.
#[derive(Debug, Clone, Copy)]
pub(super) struct Counters {
    /// The global with the remaining gas.
    pub(super) gas: u32,
    /// The global with the remaining depth.
    pub(super) depth: u32,
    /// Pages that the memory may have.
    pub(super) pages_max: u64,
    /// The first added function.
    functions: u32,
}

impl Counters {
    /// `globals` and `functions` are how many the module has itself.
    pub(super) fn new(globals: u32, functions: u32) -> Self {
        Self { gas: globals, depth: globals + 1, pages_max: 0, functions }
    }

    fn bytes_function(self) -> u32 {
        self.functions
    }

    fn elements_function(self) -> u32 {
        self.functions + 1
    }

    pub(super) fn start_function(self) -> u32 {
        self.functions + 2
    }

    fn grow_function(self) -> u32 {
        self.functions + 3
    }

    fn copy_function(self) -> u32 {
        self.functions + 4
    }

    fn fill_function(self) -> u32 {
        self.functions + 5
    }

    /// In the place of `memory.copy`. The compiler makes loops and checks of each such operator, so a module has it once.
    pub(super) fn copy_memory(self) -> Function {
        let mut function = Function::new([]);
        let mut code = function.instructions();
        code.local_get(0).local_get(1).local_get(2).call(self.bytes_function()).memory_copy(0, 0).end();
        function
    }

    /// The same for `memory.fill`.
    pub(super) fn fill_memory(self) -> Function {
        let mut function = Function::new([]);
        let mut code = function.instructions();
        code.local_get(0).local_get(1).local_get(2).call(self.bytes_function()).memory_fill(0).end();
        function
    }

    /// Takes the length of an operation on memory, charges for it and gives it back.
    pub(super) fn charge_for_bytes(self, price: u64) -> Function {
        let mut function = Function::new([(1, ValType::I64)]);
        let mut code = function.instructions();
        code.global_get(self.gas);
        code.local_get(0).i64_extend_i32_u().i64_const(63).i64_add().i64_const(6).i64_shr_u();
        code.i64_const(capped(price)).i64_mul().i64_sub();
        self.settle(&mut code, 1);
        code.local_get(0).end();
        function
    }

    /// The same for elements of a table.
    pub(super) fn charge_for_elements(self, price: u64) -> Function {
        let mut function = Function::new([(1, ValType::I64)]);
        let mut code = function.instructions();
        code.global_get(self.gas);
        code.local_get(0).i64_extend_i32_u().i64_const(capped(price)).i64_mul().i64_sub();
        self.settle(&mut code, 1);
        code.local_get(0).end();
        function
    }

    /// In the place of `memory.grow`. Growth beyond the limit fails as the operator does, and costs nothing; any other is
    /// paid and succeeds.
    pub(super) fn grow_memory(self, price: u64) -> Function {
        let pages_max = i32::try_from(self.pages_max).unwrap_or(i32::MAX);
        let mut function = Function::new([(1, ValType::I64)]);
        let mut code = function.instructions();
        // Asked first by itself, so that the sum can't wrap.
        code.local_get(0).i32_const(pages_max).i32_gt_u();
        code.if_(BlockType::Empty).i32_const(-1).return_().end();
        code.memory_size(0).local_get(0).i32_add().i32_const(pages_max).i32_gt_u();
        code.if_(BlockType::Empty).i32_const(-1).return_().end();
        code.global_get(self.gas);
        code.local_get(0).i64_extend_i32_u().i64_const(capped(price)).i64_mul().i64_sub();
        self.settle(&mut code, 1);
        code.local_get(0).memory_grow(0).end();
        function
    }

    /// Charges for what a new instance costs, then calls the module's own start function.
    pub(super) fn start(self, cost: u64, start: Option<u32>) -> Function {
        let mut function = Function::new([(1, ValType::I64)]);
        let mut code = function.instructions();
        code.global_get(self.gas).i64_const(i64::try_from(cost).unwrap_or(i64::MAX)).i64_sub();
        self.settle(&mut code, 0);
        if let Some(start) = start {
            code.call(start);
        }
        code.end();
        function
    }

    /// Makes the value on the stack the remaining gas, and traps if it is negative. `spare` is a local variable, `i64`.
    fn settle(self, code: &mut InstructionSink<'_>, spare: u32) {
        code.local_tee(spare).global_set(self.gas).local_get(spare).i64_const(0).i64_lt_s();
        code.if_(BlockType::Empty).unreachable().end();
    }
}

fn capped(price: u64) -> i64 {
    i64::try_from(price.min(PRICE_MAX)).unwrap_or(i64::MAX)
}

/// A function of the module while it gets its new instructions.
///
/// Its code stands in one more block, behind which is the trap of its counters: a trap beside each charge would make
/// every piece of code begin with a jump over it. The remaining gas is a local variable, which each charge also writes to the
/// global one, and which is read again after each call.
pub(super) struct MeteredFunction {
    counters: Counters,
    function: Function,
    /// The local variable with the remaining gas, `i64`.
    gas: u32,
    /// The local variable with the depth that remains within this call, `i32`.
    depth: u32,
    /// The function's own blocks around the next instruction. This is also the label of the added block.
    blocks: u32,
    /// The charges so far.
    charges: u32,
}

impl MeteredFunction {
    /// `declared` are the function's own variables without parameters, `locals` counts both.
    pub(super) fn new(
        counters: Counters,
        mut declared: Vec<(u32, ValType)>,
        locals: u32,
        floats: bool,
    ) -> Self {
        declared.extend([(1, ValType::I64), (1, ValType::I32)]);
        if floats {
            // Scratch variables for `canonicalize`.
            declared.extend([(1, ValType::F32), (1, ValType::F64)]);
        }
        let function = Function::new(declared);
        let mut metered = Self { counters, function, gas: locals, depth: locals + 1, blocks: 0, charges: 0 };
        metered.function.instructions().block(BlockType::Empty);
        metered.read_gas();
        metered
    }

    pub(super) fn charge(&mut self, cost: u64) {
        let mut code = self.function.instructions();
        code.local_get(self.gas).i64_const(i64::try_from(cost).unwrap_or(i64::MAX)).i64_sub();
        code.local_tee(self.gas).global_set(self.counters.gas);
        code.local_get(self.gas).i64_const(0).i64_lt_s();
        self.charges += 1;
        if self.charges <= SHARING_MAX {
            code.br_if(self.blocks);
        } else {
            code.if_(BlockType::Empty).unreachable().end();
        }
    }

    /// Takes this call's share of the depth. The caller gives it back, so that every way out of a function is one.
    pub(super) fn enter(&mut self, frames: u32) {
        let frames = i32::try_from(frames).unwrap_or(i32::MAX);
        let mut code = self.function.instructions();
        code.global_get(self.counters.depth).i32_const(frames).i32_sub();
        code.local_tee(self.depth).global_set(self.counters.depth);
        code.local_get(self.depth).i32_const(0).i32_lt_s().br_if(self.blocks);
    }

    /// An operator as it is.
    pub(super) fn copy(&mut self, operator: &[u8]) {
        self.function.raw(operator.iter().copied());
    }

    /// Replaces a NaN on top of the stack with the positive canonical NaN.
    pub(super) fn canonicalize(&mut self, float: Float) {
        let mut code = self.function.instructions();
        match float {
            Float::F32 => {
                let scratch = self.depth + 1;
                code.local_tee(scratch).f32_const(Ieee32::new(0x7fc0_0000));
                code.local_get(scratch).local_get(scratch).f32_eq().select();
            }
            Float::F64 => {
                let scratch = self.depth + 2;
                code.local_tee(scratch).f64_const(Ieee64::new(0x7ff8_0000_0000_0000));
                code.local_get(scratch).local_get(scratch).f64_eq().select();
            }
        }
    }

    /// `block`, `loop` or `if`.
    pub(super) fn open(&mut self, operator: &[u8]) {
        self.copy(operator);
        self.blocks += 1;
    }

    /// The end of a block, or of the function.
    pub(super) fn end(&mut self) {
        let mut code = self.function.instructions();
        match self.blocks.checked_sub(1) {
            Some(blocks) => self.blocks = blocks,
            None => {
                code.return_().end().unreachable();
            }
        }
        code.end();
    }

    /// `br`.
    pub(super) fn branch(&mut self, label: u32) {
        let label = self.label(label);
        self.function.instructions().br(label);
    }

    /// `br_if`.
    pub(super) fn branch_if(&mut self, label: u32) {
        let label = self.label(label);
        self.function.instructions().br_if(label);
    }

    /// `br_table`.
    pub(super) fn branch_by_table(&mut self, labels: Vec<u32>, default: u32) {
        let labels: Vec<u32> = labels.into_iter().map(|label| self.label(label)).collect();
        let default = self.label(default);
        self.function.instructions().br_table(labels, default);
    }

    /// A branch out of the function leaves the added block, too.
    fn label(&self, label: u32) -> u32 {
        label + u32::from(label == self.blocks)
    }

    /// A call of one of the module's functions.
    pub(super) fn call(&mut self, operator: &[u8]) {
        self.call_host(operator);
        self.function.instructions().local_get(self.depth).global_set(self.counters.depth);
    }

    /// A call of one of the host's functions.
    pub(super) fn call_host(&mut self, operator: &[u8]) {
        self.copy(operator);
        self.read_gas();
    }

    /// `memory.copy`.
    pub(super) fn copy_memory(&mut self) {
        self.call_added(self.counters.copy_function());
    }

    /// `memory.fill`.
    pub(super) fn fill_memory(&mut self) {
        self.call_added(self.counters.fill_function());
    }

    /// `memory.init`, whose length is the last operand.
    pub(super) fn init_memory(&mut self, operator: &[u8]) {
        self.call_added(self.counters.bytes_function());
        self.copy(operator);
    }

    /// An operation on the table whose length is the last operand.
    pub(super) fn elements(&mut self, operator: &[u8]) {
        self.call_added(self.counters.elements_function());
        self.copy(operator);
    }

    /// `memory.grow`.
    pub(super) fn grow(&mut self) {
        self.call_added(self.counters.grow_function());
    }

    fn call_added(&mut self, function: u32) {
        self.function.instructions().call(function);
        self.read_gas();
    }

    fn read_gas(&mut self) {
        self.function.instructions().global_get(self.counters.gas).local_set(self.gas);
    }

    pub(super) fn finish(self) -> Function {
        self.function
    }
}
