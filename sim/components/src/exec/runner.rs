//! A test pool for the job runner of remote execution. The test acts as the servers, the commands and the clock.
//!
//! Each input method takes the expected outputs as a comma-separated list. The order of the list does not matter.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::{Read, ReadMeta, Reply, Response, kv};
use lictor_core::config::Exec;
use lictor_core::exec::child::{Action, Ended, Event};
use lictor_core::exec::layout::JobPath;
use lictor_core::exec::{JobEvent, Loss, PendingRequest, RequestKind, Runner, RunnerOutput};
use lictor_core::id::{Index, RunId, SessionId};
use lictor_core::rng::Rng;
use lictor_core::rpc::ExecMessage;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use crate::harness::CheckOutcome;
use crate::harness::cluster::TICK;

pub(super) const RULE: &str = "exec/runner";
pub(super) const STORED: Reply = Ok(Response::Done(true));
pub(super) const SECOND: Duration = Duration::from_secs(1);
/// A job whose heartbeat interval of one hour is longer than any test.
pub(super) const QUIET_JOB: &str = r#"{"Command": "uptime", "Wait": 3600000000000}"#;
/// The outputs that follow a job's acknowledgement if the command can start immediately.
pub(super) const STARTED: &str = "watch 0, started, start 65536";

pub(super) fn enabled() -> Exec {
    Exec { enabled: true, ..Exec::default() }
}

pub(super) fn path_of(job: u64) -> JobPath {
    JobPath::new("_rexec", SessionId(Uuid::from_u128(job.into())))
}

/// Returns the reply to a read of a key that does not exist.
pub(super) fn absent() -> Reply {
    Ok(Response::KvEntries(Read { meta: ReadMeta::default(), value: Vec::new() }))
}

/// Returns the reply to a read of a key that is locked by `session`.
pub(super) fn found(value: &str, index: u64, session: Option<SessionId>) -> Reply {
    let (key, value, first) = (Bytes::new(), value.to_owned().into(), Index(1));
    let entry = kv::Entry { key, value, flags: 0, create_index: first, modify_index: first, lock_index: 1, session };
    let meta = ReadMeta { index: Index(index), ..ReadMeta::default() };
    Ok(Response::KvEntries(Read { meta, value: vec![Arc::new(entry)] }))
}

pub(super) struct Pool {
    pub(super) runner: Runner,
    pub(super) now: Instant,
    /// The number of the job that receives the inputs. Jobs are numbered from 1 in the order of their announcements.
    pub(super) job: u64,
    /// The value of the latest write.
    pub(super) written: Bytes,
}

impl Pool {
    pub(super) fn new(rng: &mut Rng, options: Exec) -> Self {
        let now = Instant::from_millis(rng.below(10_000_000));
        Self { runner: Runner::new(options, "n1"), now, job: 1, written: Bytes::new() }
    }

    /// Creates a runner and starts the command of `job`.
    pub(super) fn running(rng: &mut Rng, options: Exec, job: &str) -> Result<Self, String> {
        let mut pool = Self::new(rng, options);
        pool.offer(job)?;
        pool.reply(STORED, STARTED)?;
        Ok(pool)
    }

    /// Announces a job and answers its reads. The write of the acknowledgement stays open.
    pub(super) fn offer(&mut self, job: &str) -> CheckOutcome {
        self.announce("get job Stale")?;
        self.reply(found(job, 1, None), "get n1/ack Default")?;
        self.reply(absent(), "put n1/ack 0")
    }

    pub(super) fn announce(&mut self, expected: &str) -> CheckOutcome {
        self.runner.handle_event(self.now, &path_of(self.job).event_payload());
        self.expect(expected)
    }

    /// Answers the job's open read or write, and leaves the outputs in the runner.
    pub(super) fn answer(&mut self, reply: Reply) {
        self.runner.handle_answer(self.now, PendingRequest { run: RunId(self.job), kind: RequestKind::Work }, reply);
    }

    pub(super) fn outputs(&mut self) -> Vec<RunnerOutput> {
        std::iter::from_fn(|| self.runner.poll_output()).collect()
    }

    pub(super) fn reply(&mut self, reply: Reply, expected: &str) -> CheckOutcome {
        self.answer(reply);
        self.expect(expected)
    }

    pub(super) fn reply_to_watch(&mut self, reply: Reply, expected: &str) -> CheckOutcome {
        self.runner.handle_answer(self.now, PendingRequest { run: RunId(self.job), kind: RequestKind::Watch }, reply);
        self.expect(expected)
    }

    pub(super) fn write(&mut self, bytes: u64, expected: &str) -> CheckOutcome {
        self.runner.handle_child(self.now, RunId(self.job), Event::Wrote(vec![b'x'; bytes as usize].into()));
        self.expect(expected)
    }

    pub(super) fn exit(&mut self, code: i32, expected: &str) -> CheckOutcome {
        self.runner.handle_child(self.now, RunId(self.job), Event::Ended(Ended::Exited { code: Some(code) }));
        self.expect(expected)
    }

    pub(super) fn stop(&mut self, expected: &str) -> CheckOutcome {
        self.runner.stop(self.now);
        self.expect(expected)
    }

    /// Advances the clock, and checks that nothing happens.
    pub(super) fn pass(&mut self, time: Duration) -> CheckOutcome {
        self.now = self.now + time;
        self.runner.handle_timeout(self.now);
        self.expect("")
    }

    /// Checks that the next deadline is exactly `time` away, and advances the clock to that deadline.
    pub(super) fn after(&mut self, time: Duration, expected: &str) -> CheckOutcome {
        same!(RULE, self.runner.poll_timeout(), Some(self.now + time), "the deadline for `{expected}`");
        self.pass(time - TICK)?;
        self.now = self.now + TICK;
        self.runner.handle_timeout(self.now);
        self.expect(expected)
    }

    /// Checks that the runner has `jobs` jobs and no deadline.
    pub(super) fn expect_idle(&self, jobs: usize) -> CheckOutcome {
        let actual = (self.runner.len(), self.runner.is_empty(), self.runner.poll_timeout());
        same!(RULE, actual, (jobs, jobs == 0, None::<Instant>), "the job count, emptiness and deadline");
        Ok(())
    }

    /// Confirms the write of the exit code, which must end the only job.
    pub(super) fn finish(&mut self, code: i32) -> CheckOutcome {
        self.reply(STORED, &format!("ended {code}, cancel Watch"))?;
        self.expect_idle(0)
    }

    pub(super) fn expect(&mut self, expected: &str) -> CheckOutcome {
        let mut actual = Vec::new();
        while let Some(output) = self.runner.poll_output() {
            actual.push(self.describe(output)?);
        }
        let mut expected: Vec<&str> = expected.split(", ").filter(|output| !output.is_empty()).collect();
        actual.sort_unstable();
        expected.sort_unstable();
        same!(RULE, actual, expected, "the outputs after an input for job {}", self.job);
        Ok(())
    }

    fn describe(&mut self, output: RunnerOutput) -> Result<String, String> {
        let name = |key: &[u8], run: RunId| String::from_utf8_lossy(key).replace(&path_of(run.0).root(), "");
        Ok(match output {
            RunnerOutput::Request { id, request: kv::Request::Get { key, read } } => match (id.kind, read.wait) {
                (RequestKind::Work, _) => format!("get {} {:?}", name(&key, id.run), read.consistency),
                (RequestKind::Watch, None) => format!("watch {}", read.index.0),
                (RequestKind::Watch, Some(wait)) => format!("watch {} for {wait:?}", read.index.0),
            },
            RunnerOutput::Request { id, request: kv::Request::Put { key, value, mode, .. } } => {
                same!(RULE, mode, kv::PutMode::Acquire(path_of(id.run.0).session().to_string()), "a write's mode");
                self.written = value;
                match name(&key, id.run).as_str() {
                    "n1/exit" => format!("exit {}", String::from_utf8_lossy(&self.written)),
                    key => format!("put {key} {}", self.written.len()),
                }
            }
            RunnerOutput::Cancel(id) => format!("cancel {:?}", id.kind),
            RunnerOutput::Send { message: ExecMessage::Piece { source, number, bytes }, .. } => {
                format!("send {}+{} {}", source.first, number.wrapping_sub(source.first), bytes.len())
            }
            RunnerOutput::Send { message: ExecMessage::AckRequest(_), .. } => "request ack".to_owned(),
            RunnerOutput::Child(Action::Start { id, .. }) if id.0 != self.job => format!("start job {}", id.0),
            RunnerOutput::Child(Action::Start { credit, .. }) => format!("start {credit}"),
            RunnerOutput::Child(Action::Read { bytes, .. }) => format!("credit {bytes}"),
            RunnerOutput::Child(Action::Discard { .. }) => "discard".to_owned(),
            RunnerOutput::Child(Action::Signal { signal, .. }) => format!("{signal:?}"),
            RunnerOutput::Event(event) => describe_event(&event)?,
            other => format!("{other:?}"),
        })
    }
}

/// Returns a short name for an event. Fails if the log message lacks its key detail or has the wrong level.
fn describe_event(event: &JobEvent) -> Result<String, String> {
    let (name, detail, is_warning): (&str, String, bool) = match event {
        JobEvent::Disabled => ("disabled", "ignored".to_owned(), false),
        JobEvent::InvalidEvent { why } | JobEvent::Malformed { why, .. } => ("malformed", why.to_string(), true),
        JobEvent::TooMany { limit, .. } => (&format!("limit {limit}"), format!(" {limit} "), true),
        JobEvent::Known { .. } => ("known", "already".to_owned(), false),
        JobEvent::Unread { error, .. } => ("unread", error.to_string(), true),
        JobEvent::NoJob { place } => ("no job", format!("_rexec/{}", place.session()), false),
        JobEvent::TooLate { .. } => ("too late", "session".to_owned(), false),
        JobEvent::Started { .. } => ("started", "uptime".to_owned(), false),
        JobEvent::Failed { reason, .. } | JobEvent::GaveUp { reason, .. } => ("failed", reason.clone(), true),
        JobEvent::Truncated { limit, .. } => (&format!("truncated {limit}"), format!(" {limit} "), true),
        JobEvent::Uncollected { .. } => ("fallback", "stream".to_owned(), false),
        JobEvent::Lost { why: Loss::SessionEnded, .. } => ("session ended", "session".to_owned(), true),
        JobEvent::Lost { why: Loss::ServersUnreachable(error), .. } => ("unreachable", error.to_string(), true),
        JobEvent::Lost { why: Loss::Denied(_), .. } => ("denied", "token".to_owned(), true),
        JobEvent::Lost { why: Loss::Leaving, .. } => ("leaving", "leaving".to_owned(), true),
        JobEvent::Ended { code, .. } => (&format!("ended {code}"), format!("code {code}"), false),
    };
    require!(event.to_string().contains(&detail), RULE, "the log message `{event}` does not mention `{detail}`");
    same!(RULE, event.is_warning(), is_warning, "whether `{event}` is a warning");
    Ok(name.to_owned())
}
