//! Tests the boundaries of the rules in virtual time, by comparing each faulty behavior with the closest correct one.

mod discovery;
mod locks;

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use lictor_core::id::SessionId;
use regex::Regex;

use super::{Ending, Judge, RuleName, Settings, Verdict, Writer};
use crate::programs::exchange::{Answer, INDEX_JUMP, Kind, Meaning, Request};
use crate::programs::host::guard::Exit;

const LOCK: Bytes = Bytes::from_static(b"lock");
const COUNTER: Bytes = Bytes::from_static(b"counter");
const TTL: Option<Duration> = Some(Duration::from_secs(10));

/// A test fixture with two copies of a program, each with its own session. Copy 0 holds the lock, and a fault has
/// already been injected.
struct Scene(Judge);

fn session(copy: usize) -> SessionId {
    SessionId(uuid::Uuid::from_u128(copy as u128))
}

fn request(copy: usize, kind: Kind) -> Request {
    let base = Request::new(copy, &Method::GET, &"/".parse().unwrap(), None);
    Request { kind, key: Some(LOCK), session: Some(session(copy)), is_local: false, resource: kind as u64, ..base }
}

fn with_acts() -> Settings {
    Settings { acts: Regex::new("^acting").ok(), has_acts: true, ..Settings::default() }
}

impl Scene {
    fn new(ttl: Option<Duration>) -> Self {
        let settings = Settings { fenced: vec!["counter".to_owned()], ..with_acts() };
        let mut scene = Self::started(2, ttl, settings);
        scene.acquire(0);
        scene.0.handle_fault(&[]);
        scene
    }

    /// Starts copies that have a session each, but no lock.
    fn started(copies: usize, ttl: Option<Duration>, settings: Settings) -> Self {
        let mut scene = Self(Judge::new(copies, &Settings { patience: Duration::from_secs(30), ..settings }));
        for copy in 0..copies {
            scene.0.handle_start(copy);
            scene.call(&request(copy, Kind::Read), Meaning::Data(None));
            scene.0.handle_session(copy, session(copy), ttl, Duration::ZERO);
        }
        scene
    }

    fn pass(&mut self, millis: u64) {
        self.0.advance(self.0.facts.now + Duration::from_millis(millis), false);
    }

    fn call(&mut self, request: &Request, meaning: Meaning) {
        self.call_for(request, meaning, None);
    }

    fn call_for(&mut self, request: &Request, meaning: Meaning, index: Option<u64>) {
        self.0.handle_request(request);
        self.0.handle_answer(request, &Answer { meaning, index, digest: 0, text: String::new() }, Duration::ZERO, None);
    }

    fn acquire(&mut self, copy: usize) {
        self.0.handle_change(&LOCK, None, Some(session(copy)), &[Writer { copy, is_conditional: true }]);
    }

    /// Invalidates the session of copy 0, and gives the lock to copy 1.
    fn take_over(&mut self) {
        self.0.facts.sessions.get_mut(&session(0)).unwrap().ending = Some(Ending::Invalidated);
        self.0.handle_change(&LOCK, None, None, &[]);
        self.0.retain_sessions(|id| id != session(0));
        self.acquire(1);
    }

    /// Advances time by `seconds`. Once per second, each of the given program copies prints a line that matches
    /// `--acts`.
    fn act(&mut self, copies: &[usize], seconds: u64) {
        for _ in 0..seconds {
            self.pass(1_000);
            copies.iter().for_each(|copy| self.0.handle_output(*copy, &["acting".to_owned()]));
        }
    }

    fn write(&mut self, copy: usize, is_conditional: bool) {
        self.0.handle_change(&COUNTER, Some(&LOCK), None, &[Writer { copy, is_conditional }]);
    }

    fn broken(&self) -> Option<RuleName> {
        self.0.verdict.as_ref().map(|verdict| match verdict {
            Verdict::Violated(violation) => violation.rule,
            Verdict::Untestable { why, .. } => panic!("{why}"),
        })
    }
}

#[test]
fn former_holder_may_act_for_ttl_plus_grace_period_excluding_pauses() {
    let mut scene = Scene::new(TTL);
    scene.0.facts.copies[0].is_paused = true;
    scene.take_over();
    scene.act(&[1], 100);
    scene.0.facts.copies[0].is_paused = false;
    scene.act(&[0, 1], 16);
    assert_eq!((scene.broken(), scene.0.notes.len()), (None, 1));
    scene.act(&[0, 1], 1);
    assert_eq!(scene.broken(), Some(RuleName::TwoLeaders));
}

#[test]
fn notified_former_holder_gets_only_the_grace_period() {
    let mut scene = Scene::new(TTL);
    scene.take_over();
    scene.call(&request(0, Kind::Renew), Meaning::NoSession);
    scene.act(&[0, 1], 6);
    assert_eq!(scene.broken(), None);
    scene.act(&[0, 1], 1);
    assert_eq!(scene.broken(), Some(RuleName::TwoLeaders));
}

#[test]
fn late_lines_read_together_are_not_a_violation() {
    let mut scene = Scene::new(TTL);
    scene.take_over();
    scene.act(&[1], 60);
    (0..100).for_each(|_| scene.0.handle_output(0, &["acting".to_owned()]));
    assert_eq!(scene.broken(), None);
}

#[test]
fn holder_without_ttl_has_no_deadline_while_cut_off() {
    let mut scene = Scene::new(None);
    scene.0.facts.copies[0].is_cut_off = true;
    scene.take_over();
    scene.act(&[0, 1], 100);
    assert_eq!(scene.broken(), None);
    scene.0.facts.copies[0].is_cut_off = false;
    scene.act(&[0, 1], 22);
    assert_eq!(scene.broken(), Some(RuleName::TwoLeaders));
}

#[test]
fn write_is_unfenced_only_if_unconditional_and_after_new_holders_write() {
    for (has_successor_written, is_conditional, broken) in
        [(true, false, Some(RuleName::UnfencedWrite)), (true, true, None), (false, false, None)]
    {
        let mut scene = Scene::new(TTL);
        scene.write(0, false);
        scene.take_over();
        if has_successor_written {
            scene.write(1, false);
        }
        scene.write(0, is_conditional);
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn holder_must_keep_printing_only_if_it_printed_periodically() {
    for (lines, broken) in [(1, None), (3, Some(RuleName::AbandonedLock))] {
        let mut scene = Scene::new(None);
        scene.act(&[0], lines);
        scene.0.handle_fault(&[]);
        scene.act(&[], 40);
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn lock_is_not_abandoned_while_its_session_is_about_to_expire() {
    for (is_renewed, broken) in [(false, None), (true, Some(RuleName::AbandonedLock))] {
        let (ttl, mut scene) = (Some(Duration::from_secs(60)), Scene::new(Some(Duration::from_secs(60))));
        for _ in 0..10 {
            scene.act(&[], 10);
            if is_renewed {
                scene.0.handle_session(0, session(0), ttl, Duration::ZERO);
            }
        }
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn exit_after_error_is_allowed_with_status_zero_or_after_lock_loss() {
    for (status, has_lost, broken) in [(1, false, Some(RuleName::GaveUp)), (0, false, None), (1, true, None)] {
        let mut scene = Scene::new(TTL);
        scene.call(&request(0, Kind::Renew), Meaning::Transient);
        if has_lost {
            scene.take_over();
        }
        scene.0.handle_exit(0, &Exit::Status(status));
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn growing_backoff_is_not_giving_up_but_silence_is() {
    let mut scene = Scene::new(TTL);
    for backoff in [5, 20, 45, 80] {
        scene.call(&request(1, Kind::Read), Meaning::Transient);
        scene.act(&[0], backoff);
    }
    assert_eq!(scene.broken(), None);
    scene.act(&[0], 150);
    assert_eq!(scene.broken(), Some(RuleName::GaveUp));
}

#[test]
fn loop_is_busy_only_without_a_pause_and_without_progress() {
    for (pause_ms, writes, broken) in [(2, false, Some(RuleName::BusyLoop)), (10, false, None), (2, true, None)] {
        let mut scene = Scene::new(TTL);
        for _ in 0..8_000 {
            scene.call(&request(1, Kind::Read), Meaning::Data(None));
            if writes {
                scene.call(&request(1, Kind::Write), Meaning::Applied);
            }
            scene.pass(pause_ms);
        }
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn short_burst_is_busy_only_if_its_requests_fail() {
    for (meaning, broken) in [(Meaning::Data(None), None), (Meaning::Transient, Some(RuleName::BusyLoop))] {
        let mut scene = Scene::new(TTL);
        for _ in 0..1_000 {
            scene.call(&request(1, Kind::Read), meaning);
            scene.pass(3);
        }
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn short_pauses_leave_doubt_unless_the_program_makes_progress() {
    for (pause_ms, writes, is_doubtful) in [(15, false, true), (60, false, false), (15, true, false)] {
        let mut scene = Scene::new(TTL);
        for _ in 0..100 {
            scene.call(&request(1, Kind::Read), Meaning::Transient);
            if writes {
                scene.call(&request(1, Kind::Write), Meaning::Applied);
            }
            scene.pass(pause_ms);
        }
        assert_eq!((scene.broken(), scene.0.doubtful_interval().is_some()), (None, is_doubtful), "{pause_ms} ms");
    }
}

#[test]
fn watch_dropped_after_error_produces_a_note() {
    for (is_repeated, notes) in [(true, 0), (false, 1)] {
        let mut scene = Scene::new(TTL);
        scene.call(&request(1, Kind::Watch), Meaning::Transient);
        scene.call(&request(1, if is_repeated { Kind::Watch } else { Kind::Renew }), Meaning::Data(None));
        scene.act(&[0], 100);
        assert_eq!((scene.broken(), scene.0.notes.len()), (None, notes));
    }
}

#[test]
fn threads_that_sleep_between_their_requests_are_not_busy() {
    let mut scene = Scene::new(TTL);
    let (answer, took) = (Answer::missing(""), Duration::from_millis(9));
    // Each of 30 threads has a request open for 9 of every 90 ms.
    let thread = |step: u64| Request { resource: step % 30, ..request(1, Kind::Read) };
    for step in 0..10_000 {
        scene.0.handle_request(&thread(step + 3));
        if step >= 3 {
            scene.0.handle_answer(&thread(step), &answer, took, None);
        }
        scene.pass(3);
    }
    assert_ne!(scene.broken(), Some(RuleName::BusyLoop));
}

#[test]
fn standby_may_retry_once_a_minute() {
    let mut scene = Scene::new(TTL);
    scene.0.handle_change(&LOCK, None, None, &[]);
    scene.act(&[], 61);
    assert_eq!(scene.broken(), None);
    scene.act(&[], 5);
    assert_eq!(scene.broken(), Some(RuleName::AbandonedLock));
}

#[test]
fn watch_is_stuck_only_if_it_keeps_a_raised_index() {
    for (was_given, next_index, broken) in
        [(true, INDEX_JUMP, Some(RuleName::StuckWatch)), (true, 7, None), (false, INDEX_JUMP, None)]
    {
        let mut scene = Scene::new(TTL);
        let watch = |index| Request { index, ..request(1, Kind::Watch) };
        scene.call_for(&watch(7), Meaning::Data(None), Some(if was_given { INDEX_JUMP } else { 7 }));
        scene.call_for(&watch(INDEX_JUMP), Meaning::Data(None), Some(7));
        (0..5).for_each(|_| scene.call_for(&watch(next_index), Meaning::Data(None), Some(7)));
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn watch_that_never_advances_is_busy_even_on_a_slow_machine() {
    for (index, pause_ms, broken) in [(7, 80, Some(RuleName::BusyLoop)), (7, 1_000, None), (8, 80, None)] {
        let mut scene = Scene::started(1, None, Settings::default());
        for _ in 0..100 {
            scene.call_for(&Request { index, ..request(0, Kind::Watch) }, Meaning::Data(None), Some(8));
            scene.pass(pause_ms);
        }
        assert_eq!(scene.broken(), broken);
    }
}

#[test]
fn job_may_fail_but_must_succeed_again() {
    for (statuses, broken) in [([1, 1, 0, 1, 1], None), ([1; 5], Some(RuleName::GaveUp))] {
        let mut scene = Scene::started(1, None, Settings { is_job: true, ..Settings::default() });
        scene.0.handle_exit(0, &Exit::Status(0));
        scene.0.handle_fault(&[]);
        for status in statuses {
            scene.act(&[], 20);
            scene.0.handle_start(0);
            scene.0.handle_exit(0, &Exit::Status(status));
        }
        assert_eq!(scene.broken(), broken);
    }
}
