//! The state of all hosts, and the queue of timed events.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::Waker;
use std::time::Duration;

use lictor_base::rng::Rng;

use crate::kernel::Observer;
use crate::kernel::host::{Host, HostState};
use crate::kernel::net::{Network, Packet};
use crate::kernel::process::{Pid, Process};
use crate::kernel::time;

thread_local! {
    static WORLD: RefCell<Option<World>> = const { RefCell::new(None) };
    static OBSERVER: RefCell<Option<Rc<dyn Observer>>> = const { RefCell::new(None) };
    /// A hash of all packets, disk writes and console output, with their times. A panic hook can always read it.
    pub(crate) static TRACE: Cell<u64> = const { Cell::new(0) };
    /// The process whose task is being polled.
    pub(crate) static CURRENT: Cell<Option<Pid>> = const { Cell::new(None) };
}

/// The time of an event, and a number that orders simultaneous events.
pub(crate) type EventKey = (Duration, u64);

/// Something that happens at a given time.
pub(crate) enum Event {
    Timer(Waker),
    Network(Packet),
}

/// Everything that the simulated kernels know.
pub(crate) struct World {
    pub(crate) hosts: Vec<HostState>,
    pub(crate) processes: Vec<Process>,
    pub(crate) network: Network,
    pub(crate) events: BTreeMap<EventKey, Event>,
    /// The task that handles the events, and the time at which it wakes next.
    pub(crate) kernel: Option<(Waker, Duration)>,
    /// The source of delays and faults. madsim has its own, which orders the tasks.
    pub(crate) rng: Rng,
    last_id: u64,
}

/// Creates the world of this thread.
pub(crate) fn create(seed: u64, observer: Rc<dyn Observer>) {
    let world = World {
        hosts: Vec::new(),
        processes: Vec::new(),
        network: Network::default(),
        events: BTreeMap::new(),
        kernel: None,
        rng: Rng::seeded(seed),
        last_id: 0,
    };
    assert!(WORLD.replace(Some(world)).is_none(), "a process should run only one simulation");
    OBSERVER.set(Some(observer));
}

/// Calls `work` with the world. `work` must not run or drop any code of a simulated process.
pub(crate) fn with<T>(work: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(|world| work(world.as_mut().expect("a stand-in should be used only in a simulation")))
}

pub(crate) fn observer() -> Rc<dyn Observer> {
    OBSERVER.with_borrow(Clone::clone).expect("a stand-in should be used only in a simulation")
}

/// Ends the run, because a process has called `what`, which is not simulated.
pub(crate) fn unsimulated(what: &str) -> ! {
    observer().unsimulated(what)
}

/// Returns the process that is running.
pub(crate) fn pid() -> Pid {
    CURRENT.get().expect("the caller should run in a simulated process")
}

impl World {
    /// Returns a number that is higher than all earlier ones.
    pub(crate) const fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Returns the process that is running.
    pub(crate) fn process(&mut self) -> &mut Process {
        &mut self.processes[pid().0]
    }

    /// Returns the host of the process that is running.
    pub(crate) fn own_host(&self) -> Host {
        self.processes[pid().0].host
    }

    /// Returns the state of the host whose process is running.
    pub(crate) fn here(&mut self) -> &mut HostState {
        let host = self.own_host();
        &mut self.hosts[host.0]
    }

    /// Adds an event to the queue.
    pub(crate) fn schedule(&mut self, at: Duration, event: Event) -> EventKey {
        let key = (at, self.next_id());
        self.events.insert(key, event);
        if let Some((waker, due)) = &mut self.kernel
            && at < *due
        {
            *due = at;
            time::wake_at(at, waker);
        }
        key
    }

    /// Adds `bytes`, their `subject` and the time to the trace.
    pub(crate) fn record(&self, subject: u64, bytes: &[u8]) {
        const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;
        for word in [time::elapsed().as_nanos() as u64, subject, crc32c::crc32c(bytes).into()] {
            TRACE.set((TRACE.get().rotate_left(23) ^ word).wrapping_mul(MULTIPLIER));
        }
    }

    /// Returns `true` with a probability of `ppm` parts per million.
    pub(crate) fn chance(&mut self, ppm: u32) -> bool {
        ppm > 0 && self.rng.below(1_000_000) < ppm.into()
    }

    /// Returns a random duration below `limit`.
    pub(crate) fn up_to(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(self.rng.below((limit.as_nanos() as u64).max(1)))
    }
}
