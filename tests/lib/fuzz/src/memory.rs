//! The allocator of every test binary that uses this crate. It measures the peak memory of the case on the current thread,
//! the total that the thread allocates, and its live heap.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// A case that exceeds its limit by this much ends the process, before it can exhaust the machine.
const EXCESS_BYTES_MAX: isize = 512 << 20;

#[derive(Clone, Copy)]
struct CaseMemory {
    seed: Option<u64>,
    bytes: isize,
    peak_bytes: isize,
    bytes_max: isize,
}

thread_local! {
    static CASE: Cell<Option<CaseMemory>> = const { Cell::new(None) };
    static ALLOCATED_BYTES: Cell<usize> = const { Cell::new(0) };
    static LIVE_BYTES: Cell<isize> = const { Cell::new(0) };
}

/// Measures the memory that the current thread has allocated and not freed. The measured code must stay on that thread.
pub struct LiveHeap(isize);

impl LiveHeap {
    /// Starts a measurement.
    pub fn start() -> LiveHeap {
        LiveHeap(LIVE_BYTES.get())
    }

    /// Returns the growth since the start, or 0 if the heap has shrunk.
    pub fn growth_bytes(&self) -> usize {
        LIVE_BYTES.get().wrapping_sub(self.0).max(0).cast_unsigned()
    }
}

/// Returns the bytes that `work` allocates on the current thread. A reallocation counts with its growth.
pub fn allocated_bytes(work: impl FnOnce()) -> usize {
    let before = ALLOCATED_BYTES.get();
    work();
    ALLOCATED_BYTES.get().wrapping_sub(before)
}

pub(crate) fn begin(seed: Option<u64>, bytes_max: usize) {
    CASE.set(Some(CaseMemory {
        seed,
        bytes: 0,
        peak_bytes: 0,
        bytes_max: bytes_max.cast_signed(),
    }));
}

/// Returns the peak since [`begin`].
pub(crate) fn end() -> usize {
    CASE.take()
        .map_or(0, |case| case.peak_bytes.cast_unsigned())
}

fn count(freed: usize, allocated: usize) {
    let growth = allocated.saturating_sub(freed);
    ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_add(growth));
    let change = allocated.cast_signed() - freed.cast_signed();
    LIVE_BYTES.set(LIVE_BYTES.get().wrapping_add(change));
    let Some(mut case) = CASE.take() else { return };
    case.bytes = case.bytes.saturating_add(change);
    case.peak_bytes = case.peak_bytes.max(case.bytes);
    if case.bytes > case.bytes_max + EXCESS_BYTES_MAX {
        crate::abort(case.seed, "allocates far more than its limit");
    }
    CASE.set(Some(case));
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

#[allow(unsafe_code, reason = "`GlobalAlloc` is an unsafe trait")]
// SAFETY: each method passes its arguments unchanged to the system allocator, and `count` never unwinds.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        count(layout.size(), bytes);
        unsafe { System.realloc(pointer, layout, bytes) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(pointer, layout) }
    }
}
