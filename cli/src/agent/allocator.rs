//! Returns unused memory to the operating system.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

/// The interval between collections. The allocator keeps memory that was freed within the last second.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs for ever. By itself, the allocator gives memory back only while more is asked for: an idle agent would keep all that its
/// start, a long list or a large deletion has freed.
///
/// The timer has a second use. tokio wakes a thread whenever a new timer is the earliest, as the timeouts of each request would be.
pub(super) async fn collect() {
    loop {
        tokio::time::sleep(PAUSE).await;
        // SAFETY: the function takes no pointer, and any thread may call it at any time.
        #[expect(unsafe_code, reason = "the allocator's library has no safe form of it")]
        unsafe {
            libmimalloc_sys::mi_collect(false);
        }
    }
}

/// Runs a task on a thread that ends with it, within the current runtime. What a thread has allocated and others free goes back to
/// it alone, and stays there while it sleeps: after a start, that is the whole log.
pub(super) fn on_own_thread<T: Send>(task: impl FnOnce() -> T + Send) -> T {
    let runtime = tokio::runtime::Handle::current();
    let within_runtime = || {
        let _within = runtime.enter();
        task()
    };
    thread::scope(|scope| scope.spawn(within_runtime).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
