//! Compares the sender of a direct output stream with a model. The test acts as the command, and as a collecting agent
//! that is slow, changes its window, and sometimes refuses the output.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::kv;
use lictor_core::config::Exec;
use lictor_core::exec::child::{Action, Ended, Event};
use lictor_core::exec::{JobEvent, RunnerOutput};
use lictor_core::id::RunId;
use lictor_core::rng::Rng;
use lictor_core::rpc::{ExecMessage, OutputAck};
use lictor_core::time::{Duration, Instant};

use super::output::{INBOX, job};
use super::runner::{Pool, enabled, path_of};
use crate::harness::cluster::millis;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "exec/stream";
const CHUNK_BYTES: usize = 32 << 10;
/// The amount of unacknowledged output after which the command blocks.
const BUFFER_BYTES: usize = 256 << 10;
/// The maximum number of unacknowledged chunks per command.
const MAX_CHUNKS: usize = 64;
/// How long a partly filled output chunk waits for more data before it is sent.
const FLUSH: Duration = Duration::from_millis(500);
/// The rate limit of the stream in bytes per second. One byte takes a whole number of nanoseconds.
const RATE: u32 = 10_000;
/// The maximum time to wait for an acknowledgement from the collecting agent. After this time, the stream fails.
const SILENCE: Duration = Duration::from_secs(5);
const RESEND: Duration = Duration::from_secs(1);

/// A message from the agent that sends job output. `Some` holds a chunk's sequence number and length. `None` is a
/// request for an acknowledgement.
type Sent = Option<(u32, usize)>;

/// The model of one stream.
#[derive(Debug)]
struct Stream {
    wait: Duration,
    /// The number of output bytes that have not been sent yet. The delay before flushing these bytes is measured from
    /// `waiting_since`. `written_at` is when the command last produced output.
    unsent: usize,
    waiting_since: Instant,
    written_at: Instant,
    has_ended: bool,
    /// The lengths of the unacknowledged chunks.
    in_flight: BTreeMap<u32, usize>,
    /// The number of chunks sent so far, whether or not they have arrived.
    sent: u32,
    arrived: u32,
    acknowledged_bytes: usize,
    window: usize,
    heard_at: Instant,
    progress_at: Instant,
    active_at: Instant,
    /// The rate limiter's virtual time: when the output so far would finish sending at a constant [`RATE`].
    paid_until: Instant,
    /// Whether the rest of the output must go through the store.
    has_failed: bool,
}

impl Stream {
    const fn new(now: Instant, wait: Duration) -> Self {
        Self {
            wait,
            unsent: 0,
            waiting_since: now,
            written_at: now,
            has_ended: false,
            in_flight: BTreeMap::new(),
            sent: 0,
            arrived: 0,
            acknowledged_bytes: 0,
            window: CHUNK_BYTES,
            heard_at: now,
            progress_at: now,
            active_at: now,
            paid_until: Instant::ZERO,
            has_failed: false,
        }
    }

    /// Returns whether the first chunk has been sent.
    const fn is_open(&self) -> bool {
        self.sent > 0
    }

    fn write(&mut self, now: Instant, bytes: usize) {
        if self.unsent == 0 {
            self.waiting_since = now;
        }
        self.unsent += bytes;
        self.written_at = now;
    }

    fn acknowledge(&mut self, now: Instant, ack: &OutputAck) {
        self.has_failed |= !ack.open;
        let taken: Vec<usize> = self.in_flight.extract_if(..ack.taken, |_, _| true).map(|(_, bytes)| bytes).collect();
        let have = if self.in_flight.is_empty() { 0 } else { ack.have };
        if !taken.is_empty() || have > self.arrived {
            self.progress_at = now;
        }
        if taken.iter().any(|bytes| *bytes > 0) {
            self.active_at = now;
        }
        self.acknowledged_bytes += taken.iter().sum::<usize>();
        self.heard_at = now;
        self.arrived = self.arrived.max(have);
        self.window = ack.room as usize;
    }

    fn chunk_bytes(&self) -> usize {
        self.window.min(CHUNK_BYTES)
    }

    fn output_at(&self) -> Instant {
        let length = self.unsent.min(self.chunk_bytes());
        let fits = self.in_flight.len() < MAX_CHUNKS && self.in_flight.values().sum::<usize>() + length <= self.window;
        if length == 0 || !fits {
            return Instant::NEVER;
        }
        let is_full = self.has_ended || length == self.chunk_bytes();
        let allowed_at = self.paid_until - time_for(BUFFER_BYTES);
        if is_full { allowed_at } else { allowed_at.max(self.waiting_since + FLUSH) }
    }

    fn heartbeat_at(&self) -> Instant {
        let is_needed = self.in_flight.is_empty() && (self.unsent > 0 || !self.has_ended);
        if is_needed { self.active_at + self.wait } else { Instant::NEVER }
    }

    fn resend_at(&self) -> Instant {
        let interval = RESEND.min(self.wait.min(SILENCE) / 3);
        if self.in_flight.is_empty() { Instant::NEVER } else { self.progress_at + interval }
    }

    fn failure_at(&self) -> Instant {
        if self.in_flight.is_empty() { Instant::NEVER } else { self.heard_at + self.wait.min(SILENCE) }
    }

    /// Returns the agent's next deadline for this stream.
    fn due(&self) -> Instant {
        self.output_at().min(self.heartbeat_at()).min(self.resend_at()).min(self.failure_at())
    }

    /// Returns the messages that the agent must send now.
    fn send(&mut self, now: Instant) -> Vec<Sent> {
        let mut messages = Vec::new();
        self.has_failed |= self.failure_at() <= now;
        if self.has_failed {
            return messages;
        }
        if self.resend_at() <= now {
            self.progress_at = now;
            messages.extend(self.in_flight.range(self.arrived..).map(|(number, bytes)| Some((*number, *bytes))));
            messages.extend(messages.is_empty().then_some(None));
        }
        while self.output_at().min(self.heartbeat_at()) <= now {
            let length = self.unsent.min(self.chunk_bytes());
            if self.in_flight.is_empty() {
                self.heard_at = now;
                self.progress_at = now;
            }
            self.in_flight.insert(self.sent, length);
            messages.push(Some((self.sent, length)));
            self.sent += 1;
            self.unsent -= length;
            self.waiting_since = self.written_at;
            self.active_at = now;
            self.paid_until = self.paid_until.max(now) + time_for(length);
        }
        messages
    }
}

fn time_for(bytes: usize) -> Duration {
    Duration::from_secs(bytes as u64) / RATE
}

/// A runner with one command, and the model of its stream.
struct Sender {
    pool: Pool,
    model: Stream,
    /// The command's output so far.
    output: Vec<u8>,
    /// The total number of bytes that the agent has allowed the command to write.
    credit: usize,
    /// The content of each chunk that has been sent.
    chunks: Vec<Bytes>,
    /// The latest acknowledgement.
    ack: OutputAck,
    is_over: bool,
}

/// Checks the content and the time of every message, the command's credit, and the end of the stream.
pub(super) fn schedule(rng: &mut Rng) -> CheckOutcome {
    let wait = millis(*rng.pick(&[900, 2_000, 9_000]));
    let pool = Pool::running(rng, Exec { direct_after: 0, direct_rate: RATE, ..enabled() }, &job(wait, true))?;
    let mut sender = Sender {
        model: Stream::new(pool.now, wait),
        pool,
        output: Vec::new(),
        credit: 64 << 10,
        chunks: Vec::new(),
        ack: OutputAck { inbox: INBOX, run: RunId(1), open: true, taken: 0, have: 0, room: 0 },
        is_over: false,
    };

    // The first output opens the stream before a heartbeat can go to the store.
    sender.write(rng);
    for _ in 0..300 {
        sender.check_outputs()?;
        if sender.is_over {
            break;
        }
        match rng.below(100) {
            0 => sender.exit(),
            1..30 => sender.write(rng),
            30..70 => sender.acknowledge(rng),
            _ => sender.wait(rng),
        }
    }
    Ok(())
}

impl Sender {
    fn write(&mut self, rng: &mut Rng) {
        let length = (self.credit - self.output.len()).min(*rng.pick(&[7, 4_096, 5_000, CHUNK_BYTES, 100_000]));
        if length == 0 || self.model.has_ended {
            return;
        }

        let bytes = vec![b'a' + rng.below(26) as u8; length];
        self.output.extend_from_slice(&bytes);
        self.model.write(self.pool.now, length);
        self.pool.runner.handle_child(self.pool.now, RunId(1), Event::Wrote(bytes.into()));
    }

    fn exit(&mut self) {
        if !std::mem::replace(&mut self.model.has_ended, true) {
            self.pool.runner.handle_child(self.pool.now, RunId(1), Event::Ended(Ended::Exited { code: Some(0) }));
        }
    }

    fn acknowledge(&mut self, rng: &mut Rng) {
        let sent = self.model.sent;
        if self.ack.taken == sent {
            return;
        }

        let room = *rng.pick(&[4 << 10, 20_000, 32 << 10, 64 << 10, 512 << 10, 512 << 10]);
        if rng.one_in(8) {
            // The sender must ignore an acknowledgement from another inbox.
            let foreign = OutputAck { inbox: rng.uuid(), open: rng.one_in(2), taken: sent, have: sent, ..self.ack };
            return self.pool.runner.handle_acknowledgement(self.pool.now, &foreign);
        }

        let mut advance =
            |from: u32, to: u32| if rng.one_in(2) { to } else { rng.between(from.into(), to.into()) as u32 };
        let have = advance(self.ack.have, sent);
        let taken = advance(self.ack.taken, have);
        self.ack = OutputAck { open: !rng.one_in(100), taken, have, room, ..self.ack };
        self.model.acknowledge(self.pool.now, &self.ack);
        self.pool.runner.handle_acknowledgement(self.pool.now, &self.ack);
    }

    /// Advances the clock, at most to the next deadline.
    fn wait(&mut self, rng: &mut Rng) {
        let pause = millis(*rng.pick(&[40, 40, 350, 5_000]));
        self.pool.now = self.model.due().min(self.pool.now + pause);
        self.pool.runner.handle_timeout(self.pool.now);
    }

    fn check_outputs(&mut self) -> CheckOutcome {
        let mut sent = Vec::new();
        let mut stored = None;
        let mut has_fallen_back = false;
        for output in self.pool.outputs() {
            match output {
                RunnerOutput::Send { message: ExecMessage::Piece { number, bytes, .. }, .. } => {
                    sent.push(Some((number, bytes.len())));
                    self.check_chunk(number as usize, bytes)?;
                }
                RunnerOutput::Send { message: ExecMessage::AckRequest(_), .. } => sent.push(None),
                RunnerOutput::Child(Action::Read { bytes, .. }) => self.credit += bytes,
                RunnerOutput::Event(JobEvent::Uncollected { .. }) => has_fallen_back = true,
                RunnerOutput::Request { request: kv::Request::Put { key, value, .. }, .. } => {
                    stored = Some((key, value));
                }
                other => return Err(violation!(RULE, "the runner emitted {other:?}")),
            }
        }

        same!(RULE, sent, self.model.send(self.pool.now), "the messages of {:?}", self.model);
        same!(RULE, has_fallen_back, self.model.has_failed, "the fallback of {:?}", self.model);
        let is_complete = self.model.has_ended && self.model.unsent == 0 && self.model.in_flight.is_empty();
        self.is_over = has_fallen_back || is_complete;
        if has_fallen_back {
            // A refusal acknowledges nothing, so `output::routes` checks what the store gets in that case.
            if self.ack.open {
                let first = (path_of(1).output("n1", self.ack.taken), self.chunks[self.ack.taken as usize].clone());
                same!(RULE, stored, Some(first), "the first write after the timeout");
            }
            return Ok(());
        }

        same!(RULE, stored.map(|(key, _)| key), is_complete.then(|| path_of(1).exit("n1")), "the written key");
        if !is_complete {
            same!(RULE, self.pool.runner.poll_timeout(), Some(self.model.due()), "the deadline of {:?}", self.model);
        }
        if self.model.is_open() && !self.model.has_ended {
            same!(RULE, self.credit, BUFFER_BYTES + self.model.acknowledged_bytes, "the command's credit");
        }
        Ok(())
    }

    /// Checks that a new chunk continues the output, and that a repeated chunk is unchanged.
    fn check_chunk(&mut self, number: usize, bytes: Bytes) -> CheckOutcome {
        if let Some(earlier) = self.chunks.get(number) {
            require!(*earlier == bytes, RULE, "chunk {number} is resent with other output");
            return Ok(());
        }

        let offset: usize = self.chunks.iter().map(Bytes::len).sum();
        require!(self.output[offset..].starts_with(&bytes), RULE, "chunk {number} does not continue the output");
        self.chunks.push(bytes);
        Ok(())
    }
}
