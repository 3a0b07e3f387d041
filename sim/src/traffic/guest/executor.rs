//! A deterministic executor for guest programs, driven by the simulator's kernel. The executor does not use madsim, so
//! guests produce the same trace in every build.
//!
//! The executor polls ready tasks in a seeded random order. Polling takes no simulated time.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use http::{Request, Response};
use lictor_client::Client;
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::mailbox::{Mailbox, Process, for_client};
use super::program::{MAX_SLEEP, Program, Progress, Runtime, Task};

/// The maximum number of polls at one simulated instant. Exceeding this limit means that a task is in a busy loop.
const MAX_POLLS: usize = 100_000;

type TaskId = u64;

/// A deadline, and a sequence number that orders equal deadlines.
type TimerKey = (Instant, u64);

/// The state that wakers, timers and transports share with the executor. Its mutex is never held while guest code runs.
#[derive(Default)]
struct State {
    now: Instant,
    woken: Vec<TaskId>,
    spawned: Vec<(Process, Task)>,
    timers: BTreeMap<TimerKey, Waker>,
    last_timer: u64,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) struct Executor {
    state: Arc<Mutex<State>>,
    mailbox: Mailbox,
    rng: Rng,
    tasks: BTreeMap<TaskId, Entry>,
    last_task: TaskId,
    /// Tasks to poll, including those of paused guests.
    ready: Vec<TaskId>,
    /// The running process of each guest, and whether that process is paused.
    processes: BTreeMap<usize, (Process, bool)>,
}

struct Entry {
    guest: usize,
    task: Task,
    waker: Waker,
}

impl Executor {
    pub(super) fn new(mailbox: Mailbox, rng: Rng) -> Self {
        let (tasks, processes) = (BTreeMap::new(), BTreeMap::new());
        Self { state: Arc::default(), mailbox, rng, tasks, last_task: 0, ready: Vec::new(), processes }
    }

    /// Moves new and woken tasks to the ready list. Drops tasks that were spawned by dead processes.
    fn collect(&mut self) {
        loop {
            let spawned = std::mem::take(&mut lock(&self.state).spawned);
            if spawned.is_empty() {
                break;
            }
            for (process, task) in spawned {
                if self.processes.get(&process.guest).is_some_and(|(running, _)| *running == process) {
                    self.last_task += 1;
                    let waker = Arc::new(TaskWaker { state: Arc::downgrade(&self.state), id: self.last_task }).into();
                    self.tasks.insert(self.last_task, Entry { guest: process.guest, task, waker });
                    self.ready.push(self.last_task);
                }
            }
        }
        self.ready.append(&mut lock(&self.state).woken);
        // Sorting makes the schedule independent of the order of wake-ups.
        self.ready.sort_unstable();
        self.ready.dedup();
        self.ready.retain(|id| self.tasks.contains_key(id));
    }

    /// Removes and returns a random ready task. Skips the tasks of paused guests.
    fn pick(&mut self) -> Option<TaskId> {
        self.collect();
        let may_run = |place: &usize| !self.processes[&self.tasks[&self.ready[*place]].guest].1;
        let places: Vec<usize> = (0..self.ready.len()).filter(may_run).collect();
        let choice = if places.len() > 1 { self.rng.below(places.len() as u64) as usize } else { 0 };
        places.get(choice).map(|place| self.ready.remove(*place))
    }
}

impl Runtime for Executor {
    fn start(&mut self, process: Process, program: &Program, host: usize) {
        self.processes.insert(process.guest, (process, false));
        let transport = Transport { state: Arc::clone(&self.state), mailbox: self.mailbox.clone(), process, host };
        let task = program.main_task(process, host, Client::with_transport(transport), &self.mailbox);
        lock(&self.state).spawned.push((process, task));
    }

    fn kill(&mut self, guest: usize) {
        self.processes.remove(&guest);
        self.tasks.retain(|_, entry| entry.guest != guest);
        self.collect();
    }

    fn set_paused(&mut self, guest: usize, is_paused: bool) {
        self.processes.entry(guest).and_modify(|(_, paused)| *paused = is_paused);
    }

    fn run(&mut self, now: Instant, _: Instant) -> Result<Progress, usize> {
        let mut state = lock(&self.state);
        state.now = now;
        let later = state.timers.split_off(&(now, u64::MAX));
        let due = std::mem::replace(&mut state.timers, later);
        drop(state);
        due.into_values().for_each(Waker::wake);
        let mut polls = 0;
        while let Some(id) = self.pick() {
            let entry = self.tasks.get_mut(&id).expect("a ready task should be in the task table");
            polls += 1;
            if polls > MAX_POLLS {
                return Err(entry.guest);
            }
            if entry.task.as_mut().poll(&mut Context::from_waker(&entry.waker)).is_ready() {
                self.tasks.remove(&id);
            }
        }
        let wake_at = lock(&self.state).timers.keys().next().map(|(deadline, _)| *deadline);
        Ok(Progress { reached: now, wake_at })
    }
}

impl Drop for Executor {
    /// Drops any tasks that were spawned by destructors. Those tasks would otherwise keep the shared state alive.
    fn drop(&mut self) {
        self.processes.clear();
        self.tasks.clear();
        self.collect();
    }
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Executor").field("tasks", &self.tasks.len()).finish_non_exhaustive()
    }
}

struct TaskWaker {
    state: Weak<Mutex<State>>,
    id: TaskId,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if let Some(state) = self.state.upgrade() {
            lock(&state).woken.push(self.id);
        }
    }
}

/// A future that completes at a deadline.
struct Sleep {
    state: Arc<Mutex<State>>,
    key: TimerKey,
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(&self.state);
        if state.now >= self.key.0 {
            return Poll::Ready(());
        }
        state.timers.insert(self.key, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        lock(&self.state).timers.remove(&self.key);
    }
}

/// The client library's transport on this executor, which provides requests, timers and task spawning.
struct Transport {
    state: Arc<Mutex<State>>,
    mailbox: Mailbox,
    process: Process,
    host: usize,
}

impl lictor_client::Transport for Transport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, TransportError>> {
        Box::pin(async { for_client(self.mailbox.request(self.process.guest, self.host, request).await) })
    }

    fn now(&self) -> Duration {
        lock(&self.state).now.since(Instant::ZERO)
    }

    /// Sleeps for at least one millisecond, as tokio and madsim do.
    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        let mut state = lock(&self.state);
        state.last_timer += 1;
        let deadline = state.now + duration.clamp(Duration::from_millis(1), MAX_SLEEP);
        Box::pin(Sleep { state: Arc::clone(&self.state), key: (deadline, state.last_timer) })
    }

    fn spawn(&self, task: Task) {
        let task = self.mailbox.attribute(self.process.guest, task);
        lock(&self.state).spawned.push((self.process, task));
    }
}
