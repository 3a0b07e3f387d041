//! Generates a steady write load, and records the acknowledged writes and the longest pause between them.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::harness::{eventually, keys_on, put_call, with_timeout};
use lictor_core::api::{Error, Response};
use lictor_runtime::Handle;

/// The timeout for one write. When it expires, the writer abandons the write and moves on to the next server.
const WRITER_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay between two writes by the same writer.
const WRITE_INTERVAL: Duration = Duration::from_millis(2);

/// A group of writers that keep writing through server failures until they are stopped.
pub(crate) struct Load {
    shared: Arc<Mutex<Shared>>,
    tasks: Vec<tokio::task::JoinHandle<()>>,
}

struct Shared {
    /// The servers to which the writers send their writes.
    servers: Vec<Handle>,
    acknowledged: BTreeSet<String>,
    last: Instant,
    longest_pause: Duration,
    stopped: bool,
}

/// The result of a load run.
pub(crate) struct Outcome {
    /// The keys of the acknowledged writes.
    pub(crate) acknowledged: BTreeSet<String>,
    /// The longest interval between two acknowledgements.
    pub(crate) longest_pause: Duration,
}

impl Load {
    /// Starts `writers` writers, each of which uses `servers` in round-robin order.
    pub(crate) async fn start(writers: usize, servers: Vec<Handle>) -> Self {
        let shared = Shared {
            servers,
            acknowledged: BTreeSet::new(),
            last: Instant::now(),
            longest_pause: Duration::ZERO,
            stopped: false,
        };
        let shared = Arc::new(Mutex::new(shared));
        let tasks = (0..writers).map(|writer| tokio::spawn(write_loop(writer, shared.clone()))).collect();
        let load = Self { shared, tasks };
        load.wait_for_progress().await;
        // Discard the initial pause, during which the writers waited for the first leader.
        load.shared.lock().unwrap().longest_pause = Duration::ZERO;
        load
    }

    /// Replaces the servers that the writers use.
    pub(crate) fn set_servers(&self, servers: Vec<Handle>) {
        self.shared.lock().unwrap().servers = servers;
    }

    /// Returns the number of writes acknowledged so far.
    pub(crate) fn count(&self) -> usize {
        self.shared.lock().unwrap().acknowledged.len()
    }

    /// Waits until more writes have been acknowledged. The target is 20 additional writes per writer on average.
    pub(crate) async fn wait_for_progress(&self) {
        self.wait_for_writes(20).await;
    }

    /// Waits until the average writer has had `per_writer` more writes acknowledged.
    pub(crate) async fn wait_for_writes(&self, per_writer: usize) {
        let enough = self.count() + per_writer * self.tasks.len();
        eventually("writes go on", || async { (self.count() >= enough).then_some(()) }).await;
    }

    /// Stops the writers and returns the result.
    pub(crate) async fn stop(self) -> Outcome {
        self.shared.lock().unwrap().stopped = true;
        for task in self.tasks {
            with_timeout("a writer stops", task).await.unwrap();
        }
        let mut shared = self.shared.lock().unwrap();
        Outcome { acknowledged: std::mem::take(&mut shared.acknowledged), longest_pause: shared.longest_pause }
    }
}

async fn write_loop(writer: usize, shared: Arc<Mutex<Shared>>) {
    for n in 0.. {
        let handle = {
            let shared = shared.lock().unwrap();
            if shared.stopped {
                return;
            }
            shared.servers[(writer + n) % shared.servers.len()].clone()
        };
        let key = format!("load/{writer}/{n:06}");
        let call = handle.call(put_call(&key, key.as_str()));
        match tokio::time::timeout(WRITER_TIMEOUT, call).await.map(|completion| completion.reply) {
            Ok(Ok(Response::Done(true))) => shared.lock().unwrap().acknowledge(key),
            // These errors are expected when a server leaves or the leader changes. The write may or may not have been
            // applied.
            Err(_)
            | Ok(Err(Error::LeaderUnreachable | Error::LeadershipLost | Error::NoLeader | Error::ShuttingDown)) => {}
            Ok(other) => panic!("{key}: {other:?}"),
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

impl Shared {
    fn acknowledge(&mut self, key: String) {
        let now = Instant::now();
        self.longest_pause = self.longest_pause.max(now - self.last);
        self.last = now;
        self.acknowledged.insert(key);
    }
}

impl Outcome {
    /// Waits until a server has applied every acknowledged write, and panics on timeout.
    pub(crate) async fn assert_applied_on(&self, handle: &Handle) {
        eventually("a server has all that was acknowledged", || async {
            let found = keys_on(handle, "load/").await;
            self.acknowledged.is_subset(&found).then_some(())
        })
        .await;
    }
}
