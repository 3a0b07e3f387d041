//! The global allocator, mimalloc. Every request allocates and frees memory, and mimalloc halves the cost of that.

#![expect(unsafe_code, reason = "an allocator has no safe interface")]

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{mi_collect, mi_malloc, mi_option_set, mi_option_t, mi_realloc};
use mimalloc::MiMalloc;
use rustix::process::{Resource, getrlimit};

// The linker reads the archive of `build.rs` first, and then needs nothing from that of `libmimalloc-sys`. In any other
// order, `+whole-archive` makes the link fail with duplicate symbols, so the wrong allocator is never used silently.
#[link(name = "lictor_mimalloc", kind = "static", modifiers = "+whole-archive")]
unsafe extern "C" {}

/// The alignment that mimalloc gives to every block.
const NATURAL_ALIGNMENT: usize = align_of::<usize>();

/// mimalloc's option that makes a reserved address range writable at once. The bindings do not name it.
const ARENA_EAGER_COMMIT: mi_option_t = 4;

/// mimalloc with a fast path for ordinary alignments.
///
/// [`MiMalloc`] always calls mimalloc's functions for aligned blocks, which take about twice as many instructions.
pub(crate) struct Allocator;

// SAFETY: every block comes from mimalloc, which can free or resize a block regardless of which of its functions
// allocated it. The functions that take no alignment are used only if the natural alignment is sufficient.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe {
            if layout.align() <= NATURAL_ALIGNMENT { mi_malloc(layout.size()).cast() } else { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `alloc_zeroed`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller passes a block of this allocator.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller passes a block of this allocator.
        unsafe {
            if layout.align() <= NATURAL_ALIGNMENT {
                mi_realloc(block.cast(), size).cast()
            } else {
                MiMalloc.realloc(block, layout, size)
            }
        }
    }
}

/// Makes mimalloc return unused memory to the operating system.
pub(crate) fn release_memory() {
    // SAFETY: the function takes no pointer, and any thread may call it at any time.
    unsafe { mi_collect(false) }
}

/// Makes mimalloc leave its reserved address ranges inaccessible until it uses them, if `ulimit -d` is set. That limit
/// counts all writable ranges, which are at least 128 MiB each, so the agent could otherwise abort with much of its limit
/// unused. Call this before starting threads.
pub(crate) fn fit_data_limit() {
    if getrlimit(Resource::Data).current.is_some() {
        // SAFETY: the function takes no pointer, and no other thread reads the options yet.
        unsafe { mi_option_set(ARENA_EAGER_COMMIT, 0) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page_size() -> usize {
        // SAFETY: the function takes no pointer. It rounds a huge size up to whole pages of the system.
        unsafe { libmimalloc_sys::mi_good_size((1 << 20) + 1) - (1 << 20) }
    }

    #[test]
    fn large_pages_are_disabled() {
        // SAFETY: the function takes no pointer. With large pages, it would round up to the size class of 320 KiB.
        assert_eq!(
            unsafe { libmimalloc_sys::mi_good_size(260 << 10) },
            (260_usize << 10).next_multiple_of(page_size())
        );
    }

    #[test]
    fn option_number_is_that_of_the_eager_commit() {
        // SAFETY: the function takes no pointer. The neighbouring options have the default 1.
        assert_eq!(unsafe { libmimalloc_sys::mi_option_get(ARENA_EAGER_COMMIT) }, 2);
    }
}
