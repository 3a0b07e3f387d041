//! The simulated operating system. One `World` holds the state of all hosts, and one task handles its timed events.
//!
//! | file | subject |
//! |---|---|
//! | `world.rs` | the state, the queue of events and the trace |
//! | `host.rs`, `process.rs` | hosts and their faults, processes and their signals |
//! | `task.rs`, `budget.rs`, `runtime.rs`, `time.rs` | tokio's tasks, their budget, runtimes and timers |
//! | `thread.rs`, `locks.rs`, `channel.rs` | blocking threads, and what they wait for |
//! | `net/` | TCP and UDP |
//! | `disk.rs`, `file.rs`, `deletion.rs` | files, and their state after a power loss or a deletion |
//! | `log.rs`, `overrides.rs` | the global state of `tracing` and of libc |

mod budget;
pub(crate) mod channel;
pub(crate) mod deletion;
pub(crate) mod disk;
pub(crate) mod file;
pub(crate) mod host;
pub(crate) mod locks;
pub(crate) mod log;
pub mod net;
mod overrides;
pub(crate) mod process;
pub(crate) mod runtime;
pub mod task;
pub(crate) mod thread;
pub mod time;
pub(crate) mod world;

use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Duration;

use madsim::runtime::Runtime;

use self::host::Host;
use self::world::{Event, World};

/// The receiver of what the simulated processes do besides their I/O.
pub trait Observer {
    /// Receives a line of a process's standard output or standard error.
    fn print(&self, host: Host, line: &str);

    /// Ends the real process, because a simulated one has called `what`, which is not simulated.
    fn unsimulated(&self, what: &str) -> !;
}

/// Runs `main` in a new world, outside of any host. The current directory holds the hosts' disks.
///
/// Call this function on a new thread, because madsim can seed a thread's hash maps only before their first use. `main`
/// should end the real process, because the simulated processes cannot be dropped.
pub fn run<F: Future<Output = ()>>(seed: u64, observer: Rc<dyn Observer>, main: impl FnOnce() -> F) {
    let runtime = Runtime::with_seed_and_config(seed, madsim::Config::default());
    world::create(seed, observer);
    log::install();
    overrides::enable();
    runtime.block_on(async {
        madsim::task::spawn_local(handle_events());
        main().await;
    });
}

/// Returns a hash of all packets, disk writes and console output so far, with their times.
#[must_use]
pub fn trace() -> u64 {
    world::TRACE.get()
}

async fn handle_events() {
    poll_fn(|cx| {
        world::with(|world| world.handle_due_events(cx.waker()));
        Poll::<()>::Pending
    })
    .await;
}

impl World {
    fn handle_due_events(&mut self, kernel: &Waker) {
        let now = time::elapsed();
        // Events that are added meanwhile need no wakeup of their own.
        let armed = self.kernel.take().map(|(_, due)| due).filter(|due| *due > now);
        while let Some(event) = self.events.first_entry().filter(|event| event.key().0 <= now) {
            match event.remove() {
                Event::Timer(waker) => waker.wake(),
                Event::Network(packet) => self.handle_packet(packet),
            }
        }

        let next = self.events.first_key_value().map_or(Duration::MAX, |((at, _), _)| *at);
        if next < armed.unwrap_or(Duration::MAX) {
            time::wake_at(next, kernel);
        }
        self.kernel = Some((kernel.clone(), next.min(armed.unwrap_or(Duration::MAX))));
    }
}
