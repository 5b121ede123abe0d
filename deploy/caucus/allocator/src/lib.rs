//! The global allocator: a bounded per-thread cache of small blocks in front of mimalloc.
//!
//! mimalloc exhausts a page's free list before it reuses a freed block, so an allocation often waits for a CPU cache miss. This
//! cache returns the most recently freed block of a size class, and prefetches the next one. A thread retains at most 1 MiB of
//! blocks, and frees them when it exits.
//!
//! The code has its own crate because the development profile does not optimize the binary's crate.

#![allow(unsafe_code, reason = "`GlobalAlloc` has no safe equivalent")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr;

use mimalloc::MiMalloc;

/// The size of the largest cached block.
const BLOCK_BYTES_MAX: usize = 8 << 10;
/// The alignment of all cached blocks, and the size of the smallest.
const ALIGNMENT: usize = 16;
const CLASSES: usize = 32;
/// The limits of one free list. The count is limited too, because each block can pin a page of mimalloc.
const LIST_BYTES_MAX: usize = 32 << 10;
const LIST_BLOCKS_MAX: usize = 256;

/// A size class. Like mimalloc's own, the sizes grow by 16 bytes up to 128, and then in four steps per doubling.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SizeClass {
    index: usize,
    bytes: usize,
}

impl SizeClass {
    /// Returns the class of an allocation, or `None` if it bypasses the cache.
    fn of(bytes: usize, alignment: usize) -> Option<SizeClass> {
        let last = bytes.wrapping_sub(1);
        if last >= BLOCK_BYTES_MAX || alignment > ALIGNMENT {
            return None;
        }
        let shift = (last | 64).ilog2() as usize - 2;
        let step = last >> shift;
        Some(SizeClass {
            index: (shift - 4) * 4 + step,
            bytes: (step + 1) << shift,
        })
    }

    /// Returns the layout with which mimalloc allocates and frees every block of the class.
    fn layout(self) -> Layout {
        // SAFETY: The alignment is a power of two, and the size is at most `BLOCK_BYTES_MAX`.
        unsafe { Layout::from_size_align_unchecked(self.bytes, ALIGNMENT) }
    }
}

/// A stack of free blocks of one class. Each block starts with the address of the next.
struct FreeList {
    first: Cell<*mut u8>,
    blocks: Cell<usize>,
}

impl FreeList {
    const fn new() -> FreeList {
        FreeList {
            first: Cell::new(ptr::null_mut()),
            blocks: Cell::new(0),
        }
    }

    fn pop(&self) -> Option<*mut u8> {
        self.blocks.set(self.blocks.get().checked_sub(1)?);
        let block = self.first.get();
        // SAFETY: The list was not empty, so it owns this block, and `push` has written the link.
        let next = unsafe { block.cast::<*mut u8>().read() };
        self.first.set(next);
        #[cfg(target_arch = "x86_64")]
        if !next.is_null() {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            // SAFETY: Every x86-64 processor has SSE, and a prefetch never faults.
            unsafe { _mm_prefetch::<_MM_HINT_T0>(next.cast_const().cast()) };
        }
        Some(block)
    }

    /// Takes ownership of a block. Returns `false` instead if the list is full.
    ///
    /// # Safety
    ///
    /// The caller must own the block, and the block and the list must belong to `class`.
    unsafe fn push(&self, block: *mut u8, class: SizeClass) -> bool {
        let blocks = self.blocks.get() + 1;
        if blocks > LIST_BLOCKS_MAX || blocks * class.bytes > LIST_BYTES_MAX {
            return false;
        }
        // SAFETY: Every class has the size and the alignment for a pointer.
        unsafe { block.cast::<*mut u8>().write(self.first.replace(block)) };
        self.blocks.set(blocks);
        true
    }
}

struct ThreadCache([FreeList; CLASSES]);

impl Drop for ThreadCache {
    fn drop(&mut self) {
        let mut bytes = 1;
        while let Some(class) = SizeClass::of(bytes, ALIGNMENT) {
            while let Some(block) = self.0[class.index].pop() {
                // SAFETY: The list owned the block, which mimalloc allocated with this layout.
                unsafe { MiMalloc.dealloc(block, class.layout()) };
            }
            bytes = class.bytes + 1;
        }
    }
}

thread_local! {
    // The standard library does not use the global allocator for thread-local storage, so an access cannot recurse. Destructors
    // that run after this one bypass the cache.
    static CACHE: ThreadCache = const { ThreadCache([const { FreeList::new() }; CLASSES]) };
}

/// mimalloc with a per-thread cache.
pub struct CachingAllocator;

// SAFETY: A layout determines its class, whose blocks are large enough and aligned for it. A block belongs either to its user or
// to one list, and mimalloc lets any thread free it.
unsafe impl GlobalAlloc for CachingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let class = SizeClass::of(layout.size(), layout.align());
        if let Some(class) = class
            && let Ok(Some(block)) = CACHE.try_with(|cache| cache.0[class.index].pop())
        {
            return block;
        }
        // SAFETY: Neither layout is empty.
        unsafe { MiMalloc.alloc(class.map_or(layout, SizeClass::layout)) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let class = SizeClass::of(layout.size(), layout.align());
        // SAFETY: Neither layout is empty.
        unsafe { MiMalloc.alloc_zeroed(class.map_or(layout, SizeClass::layout)) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        let class = SizeClass::of(layout.size(), layout.align());
        // SAFETY: The caller gives up the block, which was allocated for the same class.
        unsafe {
            if let Some(class) = class
                && CACHE.try_with(|cache| cache.0[class.index].push(block, class)) == Ok(true)
            {
                return;
            }
            MiMalloc.dealloc(block, class.map_or(layout, SizeClass::layout));
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        let alignment = layout.align();
        match (
            SizeClass::of(layout.size(), alignment),
            SizeClass::of(bytes, alignment),
        ) {
            // SAFETY: mimalloc allocated the block with the caller's layout.
            (None, None) => unsafe { MiMalloc.realloc(block, layout, bytes) },
            (old, new) if old == new => block,
            // SAFETY: The caller guarantees a valid new layout, and both blocks hold the copied bytes.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(bytes, alignment));
                if !moved.is_null() {
                    ptr::copy_nonoverlapping(block, moved, layout.size().min(bytes));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[global_allocator]
    static ALLOCATOR: CachingAllocator = CachingAllocator;

    #[test]
    fn each_small_size_has_one_class_that_fits_it() {
        let mut previous = SizeClass {
            index: 0,
            bytes: ALIGNMENT,
        };
        for bytes in 1..=BLOCK_BYTES_MAX {
            let class = SizeClass::of(bytes, 1).unwrap();
            assert!(class.bytes >= bytes && class.bytes.is_multiple_of(ALIGNMENT));
            assert!(class == previous || class.index == previous.index + 1);
            previous = class;
        }
        assert_eq!(previous.index, CLASSES - 1);
        assert!(SizeClass::of(BLOCK_BYTES_MAX + 1, 1).is_none());
        assert!(SizeClass::of(64, 2 * ALIGNMENT).is_none());
    }

    #[test]
    fn a_thread_reuses_a_bounded_number_of_foreign_blocks() {
        for (bytes, limit) in [(1, LIST_BLOCKS_MAX), (1024, LIST_BYTES_MAX / 1024)] {
            let index = SizeClass::of(bytes, 1).unwrap().index;
            let cached = move || CACHE.with(|cache| cache.0[index].blocks.get());
            let blocks = vec![vec![7_u8; bytes]; 2 * limit];
            let thread = std::thread::spawn(move || {
                let layout = Layout::array::<u8>(bytes).unwrap();
                for block in blocks {
                    // SAFETY: The leaked vector has this layout.
                    unsafe { ALLOCATOR.dealloc(block.leak().as_mut_ptr(), layout) };
                }
                assert_eq!(cached(), limit);
                // SAFETY: The layout is not empty, and the block is freed once.
                unsafe {
                    let block = ALLOCATOR.alloc(layout);
                    assert_eq!(cached(), limit - 1);
                    ALLOCATOR.dealloc(block, layout);
                }
            });
            thread.join().unwrap();
        }
    }

    #[test]
    fn contents_survive_resizing_across_classes() {
        let sizes = [1, 16, 17, 129, 8192, 8193, 100_000];
        for (old, new) in sizes.iter().flat_map(|old| sizes.map(|new| (*old, new))) {
            let mut block = black_box(vec![0_u8; old]);
            assert!(block.iter().all(|byte| *byte == 0));
            block.fill(7);
            block.resize(new, 7);
            block.shrink_to_fit();
            assert_eq!(black_box(block), vec![7_u8; new]);
        }
    }
}
