//! Controls the global allocator, mimalloc, which halves the cost of the allocations of a request.

#![expect(unsafe_code, reason = "mimalloc's options have no safe interface")]

use libmimalloc_sys::{mi_collect, mi_option_arena_eager_commit, mi_option_set};
use rustix::process::{Resource, getrlimit};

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
        unsafe { mi_option_set(mi_option_arena_eager_commit, 0) }
    }
}

#[cfg(test)]
mod tests {
    /// Large pages reserve 4 MiB per thread for each size between 80 and 512 KiB. With values of mixed sizes, that costs
    /// about 100 MiB of a limit such as `ulimit -d`.
    #[test]
    #[cfg(target_arch = "x86_64")]
    fn large_pages_are_disabled() {
        // SAFETY: the function takes no pointer. With large pages, it would round up to the size class of 320 KiB, and
        // otherwise to this architecture's pages of 4 KiB.
        assert_eq!(unsafe { libmimalloc_sys::mi_good_size(260 << 10) }, 260 << 10);
    }
}
