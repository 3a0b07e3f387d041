//! A client whose downloads exceed every socket buffer, and who reads them slowly or stops reading.
//!
//! - `limits/serves-slow-reader`: a client that never pauses for 30 s gets its whole download.
//! - `limits/drops-stalled-reader`: a client that stops reading loses its connection.

use std::fmt;
use std::io;
use std::mem::discriminant;
use std::rc::Rc;
use std::time::Duration;

use lictor_machine::net::MAX_SEND_BUFFER_BYTES;
use lictor_machine::time::{elapsed, sleep, timeout};

use super::slow_readers::large_read;
use super::{any_agent, rest, watches};
use crate::random::Random;
use crate::simulation::agent::Agent;
use crate::simulation::http::{Connection, Request};
use crate::simulation::run::Run;

/// A key whose JSON stays below 64 KiB, so that an agent treats its response as small.
const SMALL_KEY: &str = "/v1/kv/app/small";
const SMALL_BYTES: usize = 45 << 10;

/// The number of bytes that the client reads at full speed, during which the agent's send buffer grows.
const HEAD_START_BYTES: usize = 512 << 10;

/// The number of bytes that remain in the agent once the head start has been read and all socket buffers are full.
const EXCESS_BYTES: usize = 384 << 10;

/// How long the client reads slowly or not at all. That is the 30 s after which an agent drops a reader, and a margin.
const TRIAL: Duration = Duration::from_secs(38);

/// The timeout for reading at full speed. This covers the agent's wait for memory.
const TIMEOUT: Duration = Duration::from_secs(25);

/// The way in which the client reads during the trial.
#[derive(Clone, Copy)]
enum Pace {
    /// The client alternates between reading this many KiB and pausing.
    Slow {
        kib: usize,
        pause: Duration,
    },
    Stalled,
}

const SLOW_PACES: [Pace; 4] = [
    Pace::Slow { kib: 16, pause: Duration::from_millis(1_600) },
    Pace::Slow { kib: 16, pause: Duration::from_millis(800) },
    Pace::Slow { kib: 32, pause: Duration::from_secs(1) },
    Pace::Slow { kib: 320, pause: Duration::from_secs(27) },
];

impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Slow { kib, pause } => write!(f, "read {kib} KiB every {pause:?}"),
            Self::Stalled => write!(f, "read nothing for {TRIAL:?}"),
        }
    }
}

/// The responses to the requests that were sent on one connection.
struct Download {
    connection: Connection,
    /// The number of responses whose head has not been read.
    awaited: usize,
    received_bytes: usize,
    /// Whether the agent has answered with an error, or has announced that it closes the connection.
    is_refused: bool,
}

impl Download {
    async fn start(run: &Run, agent: &Agent, requests: &[Request]) -> io::Result<Self> {
        let mut connection = Connection::open(run, agent).await?;
        for request in requests {
            connection.send(request).await?;
        }
        let mut download = Self { connection, awaited: requests.len(), received_bytes: 0, is_refused: false };
        download.read(HEAD_START_BYTES).await?;
        Ok(download)
    }

    /// Reads at least `bytes` at full speed, or all that remain.
    async fn read(&mut self, bytes: usize) -> io::Result<()> {
        let goal = self.received_bytes.saturating_add(bytes);
        while self.received_bytes < goal && !self.is_refused {
            match timeout(TIMEOUT, self.connection.read_part()).await?? {
                Some(part) => self.received_bytes += part.len(),
                None if self.awaited == 0 => break,
                None => {
                    let head = timeout(TIMEOUT, self.connection.read_head()).await??;
                    self.awaited -= 1;
                    self.is_refused = head.status != 200 || head.closes;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn initial_data() -> Request {
    Request::put(SMALL_KEY, vec![7; SMALL_BYTES])
}

/// Returns the request for one large response, or pipelined requests for many small ones.
fn draw_requests(run: &Run, random: &mut Random) -> Vec<Request> {
    let buffered = MAX_SEND_BUFFER_BYTES + (run.plan.driver.window_kib << 10);
    // Base64 turns three bytes into four.
    let value_bytes = (HEAD_START_BYTES + buffered + EXCESS_BYTES) * 3 / 4;
    if random.one_in(3) {
        vec![Request::get(format!("{SMALL_KEY}?stale")); value_bytes.div_ceil(SMALL_BYTES)]
    } else {
        vec![large_read(value_bytes.div_ceil(watches::LARGE_BYTES), 0)]
    }
}

/// Tries random paces until the run is over. Faults interrupt most trials, so each rule that is still unchecked then gets a
/// last one.
pub(super) async fn download(run: Rc<Run>, mut random: Random) {
    let mut unchecked = vec![Pace::Stalled, random.pick(&SLOW_PACES)];
    loop {
        rest(&run, random.millis(500..=4_000)).await;
        run.calm.settled().await;
        if run.is_over() {
            break;
        }
        let pace = if random.one_in(3) { Pace::Stalled } else { random.pick(&SLOW_PACES) };
        if try_pace(&run, pace, &mut random).await {
            unchecked.retain(|other| discriminant(other) != discriminant(&pace));
        }
    }
    for pace in unchecked {
        try_pace(&run, pace, &mut random).await;
    }
}

/// Reads at `pace` during the trial, and then the rest at full speed. Returns whether a rule was checked, which a fault or
/// a refusal prevents.
async fn try_pace(run: &Run, pace: Pace, random: &mut Random) -> bool {
    let agent = &run.agents[any_agent(run, random)];
    let requests = &draw_requests(run, random)[..];
    let start = elapsed();
    let is_undisturbed = || run.calm.has_lasted_since(start) && !agent.restarts.has_held_since(start);
    // A hoarder has this client's address, and may have taken all of its connections.
    let Ok(Ok(mut download)) = timeout(TIMEOUT, Download::start(run, agent, requests)).await else { return false };

    let end = elapsed() + TRIAL;
    let mut next_read = elapsed();
    let mut result = Ok(());
    while elapsed() < end && result.is_ok() && !download.is_refused && is_undisturbed() {
        match pace {
            Pace::Slow { kib, pause } if elapsed() >= next_read => {
                result = download.read(kib << 10).await;
                next_read = elapsed() + pause;
            }
            _ => sleep(Duration::from_millis(200)).await,
        }
    }
    if result.is_ok() && is_undisturbed() {
        result = download.read(usize::MAX).await;
    }
    if download.is_refused || !is_undisturbed() {
        run.recorder.count("downloads that were refused or disturbed");
        return false;
    }

    let name = &agent.name;
    let subject = match requests {
        [_] => "a large response".to_owned(),
        _ => format!("{} small responses", requests.len()),
    };
    match pace {
        Pace::Slow { .. } => run.require("limits/serves-slow-reader", result.is_ok(), || {
            let error = result.expect_err("the download has failed");
            let received = download.received_bytes;
            format!("{name} has cut off {subject} after {received} bytes, although the client {pace}: {error}")
        }),
        Pace::Stalled => run.require("limits/drops-stalled-reader", result.is_err(), || {
            format!("{name} has kept sending {subject}, although the client {pace}")
        }),
    }
    true
}
