//! The memory of a call: it is handed out piece after piece and never used twice.
//!
//! A contract has a new instance for each call, so nothing is gained by freeing. Only the piece that was handed out last can grow in
//! place or be given back. The same memory serves `alloc`, for contracts that use it (it needs Rust 1.68 or newer).

use core::alloc::{GlobalAlloc, Layout};
use core::arch::wasm32::{memory_grow, memory_size};
use core::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::host;

const PAGE_BYTES: usize = 65_536;

/// The first free byte; 0 before the first piece.
static FREE: AtomicUsize = AtomicUsize::new(0);

extern "C" {
    /// The linker puts it behind the stack and all constants. Only its place counts.
    static __heap_base: u8;
}

/// A piece of memory. The call ends as a failure if there is none.
pub(crate) fn take(size: usize) -> &'static mut [u8] {
    match reserve(size, 1) {
        // SAFETY: the memory of an instance is filled with zeros or older bytes, and `reserve` gives no byte to two owners.
        Some(start) => unsafe { core::slice::from_raw_parts_mut(start as *mut u8, size) },
        None => host::abort("the contract needs more memory than it may have"),
    }
}

/// The first bytes of a piece; the others are free again if it was the last one.
pub(crate) fn keep(piece: &'static mut [u8], length: usize) -> &'static [u8] {
    let end = piece.as_ptr() as usize + piece.len();
    if end == FREE.load(Relaxed) {
        FREE.store(end - piece.len() + length, Relaxed);
    }
    &piece[..length]
}

/// The same bytes with more room behind them.
pub(crate) fn extend(piece: &'static mut [u8], size: usize) -> &'static mut [u8] {
    let length = piece.len();
    let start = piece.as_mut_ptr();
    if start as usize + length == FREE.load(Relaxed) && reserve(size - length, 1).is_some() {
        // SAFETY: the new bytes follow those of the piece, which has no other owner.
        return unsafe { core::slice::from_raw_parts_mut(start, size) };
    }
    let longer = take(size);
    longer[..length].copy_from_slice(piece);
    longer
}

/// The place of so many free bytes, which are no longer free then.
fn reserve(size: usize, alignment: usize) -> Option<usize> {
    let free = match FREE.load(Relaxed) {
        // SAFETY: the linker defines it; it is not read.
        #[allow(unused_unsafe)] // Rust before 1.82 requires the block.
        0 => unsafe { core::ptr::addr_of!(__heap_base) as usize },
        free => free,
    };
    let start = free.checked_add(alignment - 1)? & !(alignment - 1);
    let end = start.checked_add(size)?;
    let available = memory_size(0) * PAGE_BYTES;
    if end > available && memory_grow(0, (end - available + PAGE_BYTES - 1) / PAGE_BYTES) == usize::MAX {
        return None;
    }
    FREE.store(end, Relaxed);
    Some(start)
}

struct CallMemory;

#[global_allocator]
static ALLOCATOR: CallMemory = CallMemory;

// SAFETY: `reserve` gives no byte to two owners, and what is released is the end of the memory in use or stays reserved.
unsafe impl GlobalAlloc for CallMemory {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        reserve(layout.size(), layout.align()).map_or(core::ptr::null_mut(), |start| start as *mut u8)
    }

    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if start as usize + layout.size() == FREE.load(Relaxed) {
            FREE.store(start as usize, Relaxed);
        }
    }
}
