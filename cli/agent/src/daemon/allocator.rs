//! Returns unused memory to the operating system.

use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

/// The interval between collections. The allocator keeps memory that was freed within the last second.
const PAUSE: Duration = Duration::from_secs(1);

/// Calls `release_memory` periodically. The allocator returns memory only while the program allocates, so an idle agent
/// would keep everything that its start, a long list or a large deletion has freed.
///
/// The timer has a second purpose. Tokio wakes a thread whenever a new timer is the earliest one, and without this timer
/// that would be the timeout of every request.
pub(super) async fn collect(release_memory: fn()) {
    loop {
        tokio::time::sleep(PAUSE).await;
        release_memory();
    }
}

/// Runs `task` on a short-lived thread within the current runtime. Freed memory returns to the thread that allocated it and
/// stays there while that thread sleeps. After a start, that would be the whole log.
pub(super) fn on_own_thread<T: Send>(task: impl FnOnce() -> T + Send) -> T {
    let runtime = tokio::runtime::Handle::current();
    let within_runtime = || {
        let _within = runtime.enter();
        task()
    };
    thread::scope(|scope| scope.spawn(within_runtime).join()).unwrap_or_else(|panic| resume_unwind(panic))
}
