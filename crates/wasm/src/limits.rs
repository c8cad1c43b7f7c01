//! How large a module, its memory and its functions may be.
//!
//! A host sets [`Limits`]. The constants below bound what a compiler and a new instance cost: no setting raises them, since a
//! module that passed once must pass everywhere and for ever.

/// Limits that a host sets. All nodes that must agree on results need equal ones.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Bytes of a module.
    pub module_bytes_max: usize,
    /// Pages of 64 KiB that a memory may have, at first and after it grew.
    pub pages_max: u32,
    /// Elements of the table, and of all segments that fill it.
    pub table_max: u32,
    /// Exports of a module.
    pub exports_max: u32,
    /// Imports of a module.
    pub imports_max: u32,
    /// Functions that a module defines.
    pub functions_max: u32,
    /// Parameters and local variables of one function.
    pub locals_max: u32,
    /// Calls within a module that may be under way at once. A function with many variables counts as several calls.
    pub depth_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            module_bytes_max: 2 * 1_024 * 1_024,
            pages_max: 256,
            table_max: 1_024,
            exports_max: 64,
            imports_max: 32,
            functions_max: 10_000,
            locals_max: 1_000,
            depth_max: 256,
        }
    }
}

/// Bytes of a page of memory.
pub(crate) const PAGE_BYTES: u64 = 65_536;

/// Bytes of one function.
pub(crate) const FUNCTION_BYTES_MAX: usize = 256 * 1_024;

/// Types of functions in a module.
pub(crate) const TYPES_MAX: u64 = 2_000;

/// Parameters of a function or a block.
pub(crate) const PARAMETERS_MAX: u64 = 64;

/// Results of a function or a block.
pub(crate) const RESULTS_MAX: u64 = 16;

/// Global variables of a module. Each instance has its own.
pub(crate) const GLOBALS_MAX: u32 = 1_000;

/// Segments of data, and segments of elements, in a module.
pub(crate) const SEGMENTS_MAX: u32 = 10_000;

/// Bytes from the first to the last byte of memory that a module fills at first: this much is in its compiled image.
pub(crate) const DATA_SPAN_BYTES_MAX: u64 = 4 * 1_024 * 1_024;

/// Values that a function may have on its operand stack at once.
pub(crate) const OPERANDS_MAX: u32 = 1_000;

/// Local variables times paths to labels of one function. A compiler that keeps variables in registers hands up to one value
/// for each variable to a label along each path, so this bounds its memory.
pub(crate) const FUNCTION_JOINS_MAX: u64 = 2_000_000;

/// The same of a whole module, which bounds the compiler's time.
pub(crate) const MODULE_JOINS_MAX: u64 = 16_000_000;

/// Branches of one function, each times the labels that it could reach: those of the blocks around it, and the
/// function's own. A compiler's time grows with both even without variables. Branches out of 300 nested blocks took 2.5 s
/// in a module of 29 KB, 7 s in 58 KB and 50 s in 255 KB; the first has a sum of about 1,500,000. The compiled examples of
/// contracts and agents stay below 10,000.
pub(crate) const FUNCTION_NESTING_MAX: u64 = 500_000;

/// The same of a whole module.
pub(crate) const MODULE_NESTING_MAX: u64 = 4_000_000;

/// Paths that a loop counts for: each live variable is handed to its head, and to the check of the deadline there. A thousand loops
/// with 990 live variables took 1.5 s to compile.
pub(crate) const LOOP_PATHS: u64 = 4;

/// Operators `memory.init`, `table.init` and `table.copy` in a module. The compiler makes loops and checks of each, as it does of
/// `memory.copy`, of which 26,000 took 4.5 s and 800 MiB. Compilers write one for each passive segment.
pub(crate) const SEGMENT_OPERATORS_MAX: u64 = 1_000;

/// Values of eight bytes that count as one call for `depth_max`.
pub(crate) const FRAME_VALUES: u32 = 64;
