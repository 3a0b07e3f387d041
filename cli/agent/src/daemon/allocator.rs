//! Returns unused memory to the operating system.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

/// The interval between calls to `release_memory`. The allocator keeps any memory that was freed within the last
/// second.
const PAUSE: Duration = Duration::from_secs(1);

/// Calls `release_memory` periodically. By default, the allocator returns memory to the system only while the program
/// is allocating. Without these calls, an idle agent would hold on to freed memory, for example after startup, a long
/// listing or a large deletion.
///
/// This task's timer also reduces wakeups. Tokio wakes a thread whenever a new timer becomes the earliest one. Without
/// this task's timer, every request's timeout would cause such a wakeup.
pub(super) async fn collect(release_memory: fn()) {
    loop {
        tokio::time::sleep(PAUSE).await;
        release_memory();
    }
}

/// Runs `task` on a short-lived thread, so that the memory freed by `task` can return to the operating system. The
/// thread has access to the current tokio runtime.
///
/// The allocator caches freed memory for the thread that allocated it, and a sleeping thread never releases its cache.
/// Agent startup allocates enough memory for the whole raft log, so a long-lived thread would keep all of that memory.
pub(super) fn on_own_thread<T: Send>(task: impl FnOnce() -> T + Send) -> T {
    let runtime = tokio::runtime::Handle::current();
    let within_runtime = || {
        let _within = runtime.enter();
        task()
    };
    thread::scope(|scope| scope.spawn(within_runtime).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
