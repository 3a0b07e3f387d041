//! The worker processes that run the simulated client agents. In each benchmark round, a worker reads one line of
//! instructions and prints one line of measurements.

use std::io::{BufRead as _, BufReader, Write as _, stdin};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lictor_core::id::PeerId;
use serde_json::{from_str, json};
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{Instant, timeout_at};

use crate::link::{Event, Network, Server};
use crate::stand_in;

/// The first argument of a worker process.
pub(crate) const ARGUMENT: &str = "--worker";

/// A round of the benchmark. Each simulated client agent writes once, and then watches a key until its value is the
/// round's number.
pub(crate) struct Round {
    pub(crate) number: u8,
    /// The ramp-up period, over which the simulated client agents are started.
    pub(crate) ramp: Duration,
    pub(crate) timeout: Duration,
    /// The position of the killed server in the server list. Failed connections to this server are not counted.
    pub(crate) killed: Option<usize>,
}

/// The result of a round in one worker.
pub(crate) struct Outcome {
    /// The time to complete the round, in milliseconds. There is one sample for each simulated client agent that
    /// completed it.
    pub(crate) millis: Vec<u64>,
    pub(crate) unserved: u64,
    pub(crate) refused: u64,
    pub(crate) timed_out: u64,
    pub(crate) failed_calls: u64,
}

/// A worker process, which is killed when it is dropped.
pub(crate) struct Worker {
    child: Child,
    output: BufReader<ChildStdout>,
}

impl Worker {
    /// Starts a worker process that runs one mock client agent for each number in `(first..end).step_by(step)`. Each
    /// item of `servers` has the form `ID@ADDRESS`.
    pub(crate) fn start(first: usize, step: usize, end: usize, servers: &[String]) -> Self {
        let mut command = Command::new(std::env::current_exe().expect("the benchmark knows its own path"));
        command.arg(ARGUMENT).args([first, step, end].map(|number| number.to_string())).args(servers);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a worker starts");
        let output = BufReader::new(child.stdout.take().expect("a pipe"));
        Self { child, output }
    }

    pub(crate) fn begin(&mut self, round: &Round) {
        let line = json!((round.number, round.ramp, round.timeout, round.killed));
        writeln!(self.child.stdin.as_mut().expect("a pipe"), "{line}").expect("the worker runs");
    }

    /// Waits for the end of the round.
    pub(crate) fn finish(&mut self) -> Outcome {
        let mut line = String::new();
        self.output.read_line(&mut line).expect("the worker runs");
        let (millis, unserved, [refused, timed_out, failed_calls]): (Vec<u64>, u64, [u64; 3]) =
            from_str(&line).expect("the worker reports the round");
        Outcome { millis, unserved, refused, timed_out, failed_calls }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The process may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a worker until its standard input ends.
pub(crate) fn run(arguments: &[String]) {
    let [first, step, end] = [0, 1, 2].map(|at| arguments[at].parse::<u32>().expect("a number"));
    let server = |text: &String| {
        let (id, address) = text.split_once('@').expect("ID@ADDRESS");
        Server { id: PeerId(id.parse().expect("an ID")), address: address.parse().expect("an address") }
    };
    let network = Arc::new(Network::new(arguments[3..].iter().map(server).collect()));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let (served, mut reports) = unbounded_channel();
        let numbers = (first..end).step_by(step as usize);
        let stand_ins: Vec<_> = numbers.map(|number| (number, stand_in::start(number, &network, &served))).collect();
        while let Ok(Some(Ok(line))) = tokio::task::spawn_blocking(|| stdin().lines().next()).await {
            let (round, ramp, timeout, killed): (u8, Duration, Duration, Option<usize>) =
                from_str(&line).expect("a round");
            if let Some(killed) = killed {
                network.forget_failures_of(killed);
            }
            let begun = Instant::now();
            for (number, stand_in) in &stand_ins {
                let _ = stand_in.send(Event::Round { round, begins: begun + ramp * *number / end });
            }
            let mut millis = Vec::new();
            while millis.len() < stand_ins.len() {
                let Ok(Some((of_round, time))) = timeout_at(begun + timeout, reports.recv()).await else { break };
                millis.extend(u64::try_from(time.as_millis()).ok().filter(|_| of_round == round));
            }
            let (refused, timed_out) = network.take_failures();
            let counts = [refused, timed_out, network.failed_calls.swap(0, Ordering::Relaxed)];
            println!("{}", json!((&millis, stand_ins.len() - millis.len(), counts)));
        }
    });
}
