//! Unit tests for the runner. The tests act as the cluster and as the commands.

use std::sync::Arc;

use bytes::Bytes;

use super::child::{Action, Ended, Event, Signal};
use super::job::{GRACE, UNREACHABLE_TIMEOUT};
use super::layout::{CHUNK_BYTES, CommandSpec, Spec};
use super::output_sender::CREDIT;
use super::*;
use crate::api::exec::Inbox;
use crate::api::{Consistency, Error, Read, ReadMeta, Response};
use crate::id::{Index, SessionId};
use crate::time::Duration;

mod direct;
mod extended;
mod sequences;

const NODE: &str = "n1";

fn session() -> SessionId {
    SessionId::parse("adf4238a-882b-9ddc-4a9d-5b6758e4159e").unwrap()
}

fn path() -> JobPath {
    JobPath::new("_rexec", session())
}

fn env(job: SessionId) -> Vec<(String, String)> {
    vec![("LICTOR_NODE_NAME".to_owned(), NODE.to_owned()), ("LICTOR_JOB_ID".to_owned(), job.to_string())]
}

fn enabled() -> config::Exec {
    config::Exec { enabled: true, ..config::Exec::default() }
}

/// A runner and a record of its outputs.
struct Harness {
    runner: Runner,
    now: Instant,
    /// The pending requests, oldest first.
    requests: Vec<(PendingRequest, kv::Request)>,
    actions: Vec<Action>,
    events: Vec<JobEvent>,
    /// The keys and values of all successful writes, in order.
    kv: Vec<(String, Bytes)>,
    /// The inbox that the job specifies.
    inbox: Option<Inbox>,
    /// The messages that were sent to the inbox.
    sent: Vec<rpc::ExecMessage>,
}

impl Harness {
    fn new(options: config::Exec) -> Self {
        Self {
            inbox: None,
            sent: Vec::new(),
            runner: Runner::new(options, NODE),
            now: Instant::from_millis(1000),
            requests: Vec::new(),
            actions: Vec::new(),
            events: Vec::new(),
            kv: Vec::new(),
        }
    }

    /// Returns a harness in which the job is acknowledged and its command has started.
    fn running(options: config::Exec, wait: Duration) -> Self {
        Self::new(options).run(wait)
    }

    fn run(self, wait: Duration) -> Self {
        let mut harness = self;
        harness.handle_event();
        harness.answer_job(Some(wait));
        harness.answer_read(None);
        assert_eq!(harness.actions, [], "nothing runs before it is acknowledged");
        harness.accept();
        assert_eq!(harness.take_actions(), [start()]);
        harness
    }

    fn drain(&mut self) {
        while let Some(output) = self.runner.poll_output() {
            match output {
                RunnerOutput::Request { id, request } => {
                    assert!(
                        !self.requests.iter().any(|(other, _)| *other == id),
                        "two pending requests share an ID: {request:?}"
                    );
                    self.requests.push((id, request));
                }
                RunnerOutput::Send { peer, address, message } => {
                    assert_eq!(Some((peer, address)), self.inbox.map(|inbox| (inbox.peer, inbox.address)));
                    self.sent.push(message);
                }
                RunnerOutput::Cancel(id) => self.requests.retain(|(other, _)| *other != id),
                RunnerOutput::Child(action) => self.actions.push(action),
                RunnerOutput::Event(event) => self.events.push(event),
            }
        }
    }

    fn handle_event(&mut self) {
        self.runner.handle_event(self.now, &path().event_payload());
        self.drain();
    }

    fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    fn request(&self, kind: RequestKind) -> Option<&kv::Request> {
        self.requests.iter().find(|(id, _)| id.kind == kind).map(|(_, request)| request)
    }

    fn answer(&mut self, kind: RequestKind, reply: Reply) -> kv::Request {
        let at = self.requests.iter().position(|(id, _)| id.kind == kind).expect("a request of this kind is pending");
        let (id, request) = self.requests.remove(at);
        self.runner.handle_answer(self.now, id, reply);
        self.drain();
        request
    }

    fn answer_read(&mut self, value: Option<(Bytes, Option<SessionId>)>) -> kv::Request {
        self.answer(RequestKind::Work, Ok(entries(value)))
    }

    /// Answers the pending KV read for the job's specification. The reply contains a job with the given `wait` time. If
    /// `wait` is `None`, the reply says that the job does not exist.
    fn answer_job(&mut self, wait: Option<Duration>) -> kv::Request {
        let value = wait.map(|wait| (Spec { order: order(), wait, inbox: self.inbox }.encode(), Some(session())));
        self.answer_read(value)
    }

    /// Answers the pending write with success and returns its key and value.
    fn accept(&mut self) -> (String, Bytes) {
        let request = self.answer(RequestKind::Work, Ok(Response::Done(true)));
        let kv::Request::Put { key, value, flags: 0, mode: kv::PutMode::Acquire(with) } = request else {
            panic!("{request:?}")
        };
        assert_eq!(with, session().to_string());
        let key = String::from_utf8(key.to_vec()).unwrap().split_off(path().root().len());
        self.kv.push((key.clone(), value.clone()));
        (key, value)
    }

    fn child(&mut self, event: Event) {
        self.runner.handle_child(self.now, RunId(1), event);
        self.drain();
    }

    fn write(&mut self, bytes: &[u8]) {
        self.child(Event::Wrote(Bytes::copy_from_slice(bytes)));
    }

    fn exit(&mut self, code: Option<i32>) {
        self.child(Event::Ended(Ended::Exited { code }));
    }

    /// Advances the clock and fires the timeouts that become due.
    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while let Some(due) = self.runner.poll_timeout().filter(|due| *due <= until) {
            self.now = self.now.max(due);
            self.runner.handle_timeout(self.now);
            self.drain();
            assert!(self.runner.poll_timeout().is_none_or(|next| next > self.now), "the timeout did not advance");
        }
        self.now = until;
    }
}

fn order() -> CommandSpec {
    CommandSpec::Command("uptime".to_owned())
}

fn start() -> Action {
    Action::Start { id: RunId(1), order: order(), credit: CREDIT, env: env(session()) }
}

fn signal(signal: Signal) -> Action {
    Action::Signal { id: RunId(1), signal }
}

fn read(bytes: usize) -> Action {
    Action::Read { id: RunId(1), bytes }
}

fn entries(value: Option<(Bytes, Option<SessionId>)>) -> Response {
    let index = Index(7);
    let entry = value.map(|(value, session)| {
        let (key, flags, lock_index) = (Bytes::from_static(b"k"), 0, 1);
        Arc::new(kv::Entry { key, value, flags, create_index: index, modify_index: index, lock_index, session })
    });
    Response::KvEntries(Read { meta: ReadMeta { index, ..ReadMeta::default() }, value: entry.into_iter().collect() })
}

fn key(request: &kv::Request) -> (&[u8], Consistency) {
    match request {
        kv::Request::Get { key, read } => (key, read.consistency),
        other => panic!("{other:?}"),
    }
}

fn text(pairs: &[(String, Bytes)]) -> Vec<(&str, &str)> {
    pairs.iter().map(|(key, value)| (key.as_str(), std::str::from_utf8(value).unwrap())).collect()
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn job_runs_from_event_to_exit_code() {
    let mut harness = Harness::new(enabled());
    harness.handle_event();
    assert_eq!(key(&harness.answer_job(Some(SECOND))), (&*path().job(), Consistency::Stale));
    assert_eq!(key(&harness.answer_read(None)), (&*path().ack(NODE), Consistency::Default));
    assert_eq!(harness.actions, []);
    harness.accept();
    assert_eq!(harness.take_actions(), [start()]);
    harness.write(b"out");
    assert!(harness.request(RequestKind::Work).is_none(), "partial output is buffered");
    harness.write(b"put\n");
    harness.pass(Duration::from_millis(499));
    assert!(harness.request(RequestKind::Work).is_none());
    harness.pass(Duration::from_millis(1));
    harness.accept();
    assert_eq!(harness.take_actions(), [read(7)]);
    harness.write(b"last");
    harness.exit(Some(3));
    harness.accept();
    harness.accept();
    assert_eq!(
        text(&harness.kv),
        [("n1/ack", ""), ("n1/out/00000", "output\n"), ("n1/out/00001", "last"), ("n1/exit", "3")]
    );
    assert!(
        harness.runner.is_empty() && harness.requests.is_empty(),
        "the finished job is removed: {:?}",
        harness.requests
    );
    assert_eq!((harness.take_actions(), harness.runner.poll_timeout()), (vec![], None));
    assert_eq!(harness.events.last(), Some(&JobEvent::Ended { place: path(), code: 3 }));
}

#[test]
fn job_missing_on_a_server_is_read_from_the_leader() {
    let mut harness = Harness::new(enabled());
    harness.handle_event();
    harness.answer_job(None);
    assert_eq!(key(&harness.answer_job(None)), (&*path().job(), Consistency::Consistent));
    assert_eq!(harness.events, [JobEvent::NoJob { place: path() }]);
    assert!(harness.runner.is_empty() && harness.requests.is_empty());

    let mut harness = Harness::new(enabled());
    harness.handle_event();
    harness.answer(RequestKind::Work, Err(Error::NoLeader));
    harness.answer_job(Some(SECOND));
    assert_eq!(key(harness.request(RequestKind::Work).unwrap()).0, &*path().ack(NODE));
}

#[test]
fn unreadable_and_invalid_jobs_are_not_acknowledged() {
    for (reply, expected) in [
        (Err(Error::NoLeader), JobEvent::Unread { place: path(), error: Error::NoLeader }),
        (
            Ok(entries(Some(("{}".into(), None)))),
            JobEvent::Malformed { place: path(), why: layout::Malformed::NoCommand },
        ),
    ] {
        let mut harness = Harness::new(enabled());
        harness.handle_event();
        harness.answer_job(None);
        harness.answer(RequestKind::Work, reply);
        assert_eq!((&harness.events[..], harness.requests.len()), (&[expected][..], 0));
        assert!(harness.runner.is_empty() && harness.actions.is_empty());
    }
}

#[test]
fn rejected_acknowledgement_prevents_the_command_from_starting() {
    for refusal in [Ok(Response::Done(false)), Err(Error::InvalidSession("s".to_owned()))] {
        let mut harness = Harness::new(enabled());
        harness.handle_event();
        harness.answer_job(Some(SECOND));
        harness.answer_read(None);
        harness.answer(RequestKind::Work, refusal);
        assert_eq!(harness.events, [JobEvent::TooLate { place: path() }]);
        assert!(harness.runner.is_empty() && harness.actions.is_empty());
    }
}

#[test]
fn failed_writes_are_retried_until_the_job_is_abandoned() {
    let mut harness = Harness::running(enabled(), SECOND);
    harness.write(b"x");
    harness.pass(SECOND);
    let first = harness.request(RequestKind::Work).cloned().unwrap();
    harness.answer(RequestKind::Work, Err(Error::LeadershipLost));
    assert!(harness.request(RequestKind::Work).is_none(), "the retry is delayed");
    harness.pass(SECOND);
    assert_eq!(harness.request(RequestKind::Work), Some(&first), "the retry repeats the same request");
    harness.accept();
    assert_eq!(harness.kv.last(), Some(&("n1/out/00000".to_owned(), "x".into())));
    let started_at = harness.now;
    harness.take_actions();
    while harness.take_actions().is_empty() {
        harness.pass(SECOND);
        if harness.request(RequestKind::Work).is_some() {
            harness.answer(RequestKind::Work, Err(Error::NoLeader));
        }
        assert!(harness.now < started_at + UNREACHABLE_TIMEOUT + SECOND * 10, "the runner never stops retrying");
    }
    assert!(harness.now >= started_at + UNREACHABLE_TIMEOUT);
    assert!(matches!(
        harness.events.last(),
        Some(JobEvent::Lost { why: Loss::ServersUnreachable(Error::NoLeader), .. })
    ));
    harness.exit(None);
    assert!(harness.runner.is_empty() && harness.requests.is_empty());
}

#[test]
fn denied_write_ends_the_job_immediately() {
    for denial in [Error::PermissionDenied, Error::UnknownToken] {
        let mut harness = Harness::new(enabled());
        harness.handle_event();
        harness.answer_job(Some(SECOND));
        harness.answer_read(None);
        harness.answer(RequestKind::Work, Err(denial.clone()));
        assert_eq!(harness.events, [JobEvent::Lost { place: path(), why: Loss::Denied(denial.clone()) }]);
        assert!(
            harness.runner.is_empty() && harness.requests.is_empty() && harness.actions.is_empty(),
            "a denied job is not run"
        );

        let mut harness = Harness::running(enabled(), SECOND);
        harness.take_actions();
        harness.write(b"x");
        harness.pass(SECOND);
        harness.answer(RequestKind::Work, Err(denial.clone()));
        assert_eq!(harness.events.last(), Some(&JobEvent::Lost { place: path(), why: Loss::Denied(denial) }));
        assert!(!harness.take_actions().is_empty(), "the command is asked to end");
        harness.exit(None);
        assert!(harness.runner.is_empty() && harness.requests.is_empty());
    }
}

#[test]
fn sustained_output_is_rate_limited() {
    let rate = 100 * CHUNK_BYTES;
    let mut harness = Harness::running(config::Exec { output_rate: rate as u32, ..enabled() }, SECOND);
    let (started_at, mut stored, mut credit) = (harness.now, 0, CREDIT);
    while harness.now < started_at + SECOND * 100 {
        harness.write(&vec![b'x'; credit]);
        credit = 0;
        while harness.request(RequestKind::Work).is_some() {
            stored += harness.accept().1.len();
        }
        for action in harness.take_actions() {
            let Action::Read { bytes, .. } = action else { panic!("{action:?}") };
            credit += bytes;
        }
        if credit == 0 {
            harness.pass(Duration::from_millis(1));
        }
    }
    let expected = (1 << 20) + 100 * rate;
    assert!(stored.abs_diff(expected) < rate, "{stored} instead of {expected}");
    assert!(harness.kv.iter().skip(1).all(|(_, value)| value.len() == CHUNK_BYTES), "output is stored in full chunks");
}

#[test]
fn output_beyond_the_limit_is_replaced_by_a_notice() {
    let mut harness = Harness::running(config::Exec { output_bytes: 10, ..enabled() }, SECOND);
    harness.write(b"0123456");
    harness.write(b"789");
    assert_eq!(harness.take_actions(), [], "output up to the limit is allowed");
    harness.write(b"beyond");
    assert_eq!(harness.take_actions(), [Action::Discard { id: RunId(1) }]);
    harness.write(b"and further");
    harness.exit(Some(0));
    let (_, value) = harness.accept();
    assert_eq!(value, "0123456789\n[lictor: the output is cut off here, after 10 bytes]\n");
    assert_eq!(harness.accept(), ("n1/exit".to_owned(), "0".into()));
    assert_eq!(harness.take_actions(), []);
    assert!(harness.events.contains(&JobEvent::Truncated { place: path(), limit: 10 }));
}

#[test]
fn rejected_write_terminates_the_command() {
    let mut harness = Harness::running(enabled(), SECOND);
    harness.write(b"x");
    harness.pass(SECOND);
    harness.write(b"y");
    harness.answer(RequestKind::Work, Ok(Response::Done(false)));
    assert_eq!(harness.take_actions(), [Action::Discard { id: RunId(1) }, signal(Signal::Terminate)]);
    harness.pass(GRACE - Duration::from_millis(1));
    assert_eq!(harness.take_actions(), []);
    harness.pass(Duration::from_millis(1));
    assert_eq!(harness.take_actions(), [signal(Signal::Kill)]);
    harness.pass(SECOND * 1000);
    assert_eq!(
        (harness.take_actions(), harness.runner.len()),
        (vec![], 1),
        "the job is tracked until its process exits"
    );
    harness.exit(None);
    assert!(harness.runner.is_empty() && harness.requests.is_empty());
    assert_eq!(harness.kv.len(), 1, "{:?}", harness.kv);
}

#[test]
fn lost_acknowledgement_terminates_the_command() {
    for gone in [None, Some((Bytes::new(), None))] {
        let mut harness = Harness::running(enabled(), SECOND * 1000);
        let held = || Some((Bytes::new(), Some(session())));
        harness.answer(RequestKind::Watch, Ok(entries(held())));
        harness.pass(SECOND);
        let kv::Request::Get { key, read } = harness.request(RequestKind::Watch).unwrap() else { panic!("no look") };
        assert_eq!((&**key, read.index, read.consistency), (&*path().ack(NODE), Index(7), Consistency::Default));
        assert!(read.wait.is_some());
        harness.answer(RequestKind::Watch, Err(Error::NoLeader));
        assert_eq!(harness.take_actions(), [], "a failed watch does not cancel the job");
        harness.pass(SECOND * 10);
        harness.answer(RequestKind::Watch, Ok(entries(gone)));
        assert_eq!(harness.take_actions(), [Action::Discard { id: RunId(1) }, signal(Signal::Terminate)]);
        assert!(matches!(harness.events.last(), Some(JobEvent::Lost { why: Loss::SessionEnded, .. })));
        harness.exit(None);
        assert!(harness.runner.is_empty() && harness.requests.is_empty());
    }
}

#[test]
fn leaving_agent_terminates_commands_and_rejects_new_jobs() {
    let mut harness = Harness::running(enabled(), SECOND * 100);
    harness.runner.stop(harness.now);
    harness.runner.stop(harness.now);
    harness.drain();
    assert_eq!(harness.take_actions(), [signal(Signal::Terminate)]);
    harness.write(b"bye");
    harness.pass(GRACE);
    assert_eq!(harness.take_actions(), [signal(Signal::Kill)]);
    harness.accept();
    harness.exit(None);
    assert_eq!(harness.accept(), ("n1/exit".to_owned(), "-1".into()), "the exit code is reported before the deadline");
    let other = JobPath::new("other", session());
    harness.runner.handle_event(harness.now, &other.event_payload());
    harness.drain();
    assert!(harness.runner.is_empty());

    let mut harness = Harness::new(enabled());
    harness.handle_event();
    harness.runner.stop(harness.now);
    harness.drain();
    assert!(harness.runner.is_empty() && harness.requests.is_empty());
}

#[test]
fn rejected_jobs_cause_no_requests() {
    let mut harness = Harness::new(config::Exec::default());
    harness.handle_event();
    assert_eq!((&harness.events[..], harness.requests.len()), (&[JobEvent::Disabled][..], 0));
    let mut harness = Harness::new(config::Exec { jobs: 0, ..enabled() });
    harness.handle_event();
    assert_eq!(
        (&harness.events[..], harness.requests.len()),
        (&[JobEvent::TooMany { place: path(), limit: 0 }][..], 0)
    );
    let mut harness = Harness::new(enabled());
    harness.runner.handle_event(harness.now, b"nonsense");
    harness.drain();
    assert!(matches!(harness.events[..], [JobEvent::InvalidEvent { .. }]) && harness.requests.is_empty());
}

#[test]
fn jobs_beyond_the_limit_are_queued_and_send_heartbeats() {
    let mut harness = Harness::running(config::Exec { jobs: 1, ..enabled() }, SECOND);
    harness.requests.clear();
    let other = JobPath::new("other", session());
    harness.runner.handle_event(harness.now, &other.event_payload());
    harness.drain();
    harness.answer_job(Some(SECOND));
    harness.answer_read(None);
    let acknowledged = harness.answer(RequestKind::Work, Ok(Response::Done(true)));
    assert!(matches!(acknowledged, kv::Request::Put { key, .. } if key == other.ack(NODE)));
    assert_eq!(harness.take_actions(), [], "one command runs already");
    harness.pass(SECOND * 2);
    let sign = harness.requests.iter().find_map(|(id, request)| match request {
        kv::Request::Put { key, value, .. } if id.run == RunId(2) => Some((key.clone(), value.clone())),
        _ => None,
    });
    assert_eq!(sign, Some((other.output(NODE, 0), Bytes::new())));
    harness.exit(Some(0));
    assert!(matches!(harness.take_actions()[..], [Action::Start { id: RunId(2), .. }]));
    let third = JobPath::new("third", session());
    harness.runner.handle_event(harness.now, &third.event_payload());
    harness.runner.stop(harness.now);
    harness.drain();
    assert_eq!(harness.take_actions(), [Action::Signal { id: RunId(2), signal: Signal::Terminate }]);
}
