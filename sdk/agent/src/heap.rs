//! The agent's memory: pieces are taken and given back, since an instance lives for many calls.
//!
//! Free pieces are in a list, in the order of their places, and neighbours become one piece again. So a memory that
//! was used by one large message serves many small ones later. What exceeds the agent's memory is refused; memory
//! never goes back to the host.

use core::alloc::{GlobalAlloc, Layout};
use core::arch::wasm32::{memory_grow, memory_size};
use core::cell::{Cell, UnsafeCell};
use core::ptr::{addr_of, null_mut};

const PAGE_BYTES: usize = 65_536;
/// Places and sizes of pieces are multiples of this, so that each free one has room for a [`Free`].
const GRAIN_BYTES: usize = 16;
/// No piece is larger, so that no sum of places and sizes wraps.
const PIECE_BYTES_MAX: usize = 1 << 30;

extern "C" {
    /// The linker puts it behind the stack and all constants. Only its place counts.
    static __heap_base: u8;
}

/// A free piece says in its own first bytes how large it is, and where the next one is.
#[repr(C)]
struct Free {
    size: usize,
    next: *mut Free,
}

struct Heap {
    /// It has no bytes and stands before all others.
    first: UnsafeCell<Free>,
    has_begun: Cell<bool>,
}

#[global_allocator]
static HEAP: Heap =
    Heap { first: UnsafeCell::new(Free { size: 0, next: null_mut() }), has_begun: Cell::new(false) };

// SAFETY: a module has one thread.
unsafe impl Sync for Heap {}

/// A piece with at least this many bytes; null if there is no memory left.
pub(crate) fn take(size: usize) -> *mut u8 {
    // SAFETY: the list has free pieces only.
    unsafe { HEAP.take(size, GRAIN_BYTES) }
}

/// Gives a piece back.
///
/// # Safety
/// [`take`] gave it for this size, and nothing refers to it any more.
pub(crate) unsafe fn give(place: *mut u8, size: usize) {
    HEAP.give(place as usize, rounded(size));
}

// SAFETY: no byte is in two pieces, and pieces are aligned as it is asked for.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        self.take(layout.size(), layout.align())
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        self.give(place as usize, rounded(layout.size()));
    }
}

impl Heap {
    unsafe fn take(&self, size: usize, alignment: usize) -> *mut u8 {
        if size > PIECE_BYTES_MAX || alignment > PIECE_BYTES_MAX {
            return null_mut();
        }
        if !self.has_begun.replace(true) {
            self.begin();
        }
        let (size, alignment) = (rounded(size), alignment.max(GRAIN_BYTES));
        let found = self.find(size, alignment);
        if !found.is_null() || !self.grow(size + alignment) {
            return found;
        }
        self.find(size, alignment)
    }

    /// What lies behind the constants in the module's first pages is free.
    unsafe fn begin(&self) {
        let start = rounded(addr_of!(__heap_base) as usize);
        let end = memory_size(0) * PAGE_BYTES;
        if start < end {
            self.give(start, end - start);
        }
    }

    /// Adds pages with at least this many bytes; false if the agent may not have them.
    unsafe fn grow(&self, size: usize) -> bool {
        let pages = (size + PAGE_BYTES - 1) / PAGE_BYTES;
        let page = memory_grow(0, pages);
        if page == usize::MAX {
            return false;
        }
        self.give(page * PAGE_BYTES, pages * PAGE_BYTES);
        true
    }

    /// Takes bytes from the first piece that has room for them. What is before and behind them in it stays free.
    unsafe fn find(&self, size: usize, alignment: usize) -> *mut u8 {
        let mut before = self.first.get();
        loop {
            let piece = (*before).next;
            if piece.is_null() {
                return null_mut();
            }
            let place = piece as usize;
            let end = place + (*piece).size;
            let start = (place + alignment - 1) & !(alignment - 1);
            if start + size <= end {
                let mut next = (*piece).next;
                if start + size < end {
                    next = free(start + size, end - start - size, next);
                }
                if place < start {
                    *piece = Free { size: start - place, next };
                } else {
                    (*before).next = next;
                }
                return start as *mut u8;
            }
            before = piece;
        }
    }

    unsafe fn give(&self, start: usize, size: usize) {
        let mut before = self.first.get();
        while !(*before).next.is_null() && ((*before).next as usize) < start {
            before = (*before).next;
        }
        let (mut size, mut next) = (size, (*before).next);
        if start + size == next as usize {
            size += (*next).size;
            next = (*next).next;
        }
        if before as usize + (*before).size == start {
            *before = Free { size: (*before).size + size, next };
        } else {
            (*before).next = free(start, size, next);
        }
    }
}

fn rounded(size: usize) -> usize {
    (size + GRAIN_BYTES - 1) & !(GRAIN_BYTES - 1)
}

unsafe fn free(start: usize, size: usize, next: *mut Free) -> *mut Free {
    let piece = start as *mut Free;
    piece.write(Free { size, next });
    piece
}
