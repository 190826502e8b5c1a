//! Measures the memory that a thread allocates. Unlike the size of the process, this includes untouched pages.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Allocated minus freed bytes since the last reset, and the highest value of this difference.
    static BYTES: Cell<(isize, isize)> = const { Cell::new((0, 0)) };
}

pub fn reset_peak() {
    BYTES.set((0, 0));
}

pub fn peak_bytes() -> usize {
    BYTES.get().1.unsigned_abs()
}

fn count(change: isize) {
    let (now, peak) = BYTES.get();
    let now = now.saturating_add(change);
    BYTES.set((now, peak.max(now)));
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: the system's allocator handles every call unchanged, and counting neither allocates nor panics.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller guarantees that the size is not 0.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        // SAFETY: the caller guarantees that the size is not 0.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size.cast_signed() - layout.size().cast_signed());
        // SAFETY: the caller guarantees a valid size, and a block of this allocator with this layout.
        unsafe { System.realloc(block, layout, size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        // SAFETY: the caller guarantees a block of this allocator with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}
