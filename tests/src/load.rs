//! Background workloads for tests and benchmarks, such as a steady stream of writes, and their results.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crate::agent::Agent;
use crate::client::Client;
use crate::wait;

/// The interval between writes. A slow response delays the next write.
const PACE: Duration = Duration::from_millis(10);
/// The interval between writes in the short tests of a debug build.
const SLOW_PACE: Duration = Duration::from_millis(100);

/// A worker that runs periodically on a background thread until it is stopped.
#[derive(Debug)]
pub struct Background<T> {
    stop: Arc<AtomicBool>,
    /// The lock that `pause` takes to suspend the background thread. The thread holds this lock during each iteration.
    turn: Arc<Mutex<()>>,
    worker: Option<JoinHandle<T>>,
}

impl<T: Send + 'static> Background<T> {
    /// Spawns a thread that calls `turn` on `worker` once every `pace`.
    #[must_use]
    pub fn start(pace: Duration, mut worker: T, mut turn: impl FnMut(&mut T) + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let lock = Arc::new(Mutex::new(()));
        let (stopped, locked) = (Arc::clone(&stop), Arc::clone(&lock));
        let thread = thread::spawn(move || {
            let mut next = Instant::now();
            while !stopped.load(Ordering::Relaxed) {
                {
                    let _turn = locked.lock().expect("whoever pauses it does not panic");
                    turn(&mut worker);
                }
                // After a delay, skip the missed iterations instead of catching up.
                next = (next + pace).max(Instant::now());
                thread::park_timeout(next.saturating_duration_since(Instant::now()));
            }
            worker
        });
        Self { stop, turn: lock, worker: Some(thread) }
    }

    /// Waits for the current iteration to finish, and pauses the worker until the returned guard is dropped.
    ///
    /// # Panics
    /// Panics if the worker has panicked.
    pub fn pause(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().expect("the worker does not panic")
    }

    /// Signals the worker to stop after its current iteration, without waiting.
    pub fn end(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Stops the thread, waits for it to exit, and returns the worker.
    ///
    /// # Panics
    /// Panics if the worker has panicked.
    #[must_use]
    pub fn stop(mut self) -> T {
        self.end();
        let worker = self.worker.take().expect("it is stopped once");
        // Do not wait for the rest of the interval.
        worker.thread().unpark();
        worker.join().expect("the worker does not panic")
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        // If the test has failed, the worker must not keep running.
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// A background client that writes a sequence of keys, each exactly once.
#[derive(Debug)]
pub struct Load(Background<Writer>);

#[derive(Debug)]
struct Writer {
    client: Client,
    folder: String,
    written: Written,
    next: u64,
    last: Instant,
}

/// The results of a `Load`.
#[derive(Debug, Default)]
pub struct Written {
    /// The numbers of the keys whose writes were acknowledged.
    pub acknowledged: Vec<u64>,
    /// The number of writes that were not acknowledged.
    pub refused: u64,
    /// The longest time between two acknowledgements.
    pub longest_pause: Duration,
}

impl Load {
    /// Starts writing the keys `load/0`, `load/1` and so on through `agent`, until stopped.
    #[must_use]
    pub fn start(agent: &Agent) -> Self {
        Self::by(Client::new(agent), "load")
    }

    /// Starts writing numbered keys under the prefix `folder` with `client`, until stopped.
    #[must_use]
    pub fn by(client: Client, folder: &str) -> Self {
        let (written, last) = (Written::default(), Instant::now());
        Self(Background::start(
            wait::pace(SLOW_PACE, PACE),
            Writer { client, folder: folder.to_owned(), written, next: 0, last },
            Writer::write,
        ))
    }

    /// Pauses the writes until the returned guard is dropped.
    pub fn pause(&self) -> MutexGuard<'_, ()> {
        self.0.pause()
    }

    /// Returns the value that is written to the key with this number.
    #[must_use]
    pub fn value(number: u64) -> String {
        format!("value {number}")
    }

    /// Stops the writes and returns the results.
    #[must_use]
    pub fn stop(self) -> Written {
        self.stop_client().0
    }

    /// Stops the writes, and returns the results and the client.
    #[must_use]
    pub fn stop_client(self) -> (Written, Client) {
        let mut writer = self.0.stop();
        writer.written.longest_pause = writer.written.longest_pause.max(writer.last.elapsed());
        (writer.written, writer.client)
    }
}

impl Writer {
    fn write(&mut self) {
        let number = self.next;
        self.next += 1;
        let target = format!("/v1/kv/{}/{number}", self.folder);
        match self.client.ask("PUT", &target, Load::value(number).as_bytes()) {
            Some(answer) if answer.body == b"true" => {
                self.written.acknowledged.push(number);
                self.written.longest_pause = self.written.longest_pause.max(self.last.elapsed());
                self.last = Instant::now();
            }
            _ => self.written.refused += 1,
        }
    }
}
