//! Examples from the API's documentation, run against the model alone. `lictor-components` compares the model with the
//! engine's store on random commands.

use std::sync::Arc;

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Deregistration, Filter, Node, Registration, Service};
use lictor_core::api::history::{self, Page, Problem, Scope, Settings};
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::api::snapshot::{Step, conditional_id};
use lictor_core::api::{Error, ReadOptions, Request, Response, catalog, health, kv};
use lictor_core::id::{Index, SessionId};
use lictor_core::protocol::Protocol;
use lictor_core::store::history::Command as History;
use lictor_core::store::image::Encoder;
use lictor_core::store::kv::{Command as Write, Mode};
use lictor_core::store::txn::Op;
use lictor_core::store::{Command, Contents};
use lictor_core::time::Duration;
use uuid::Uuid;

use crate::history::Content;
use crate::{State, Timeline, agrees};

const SESSION: SessionId = SessionId(Uuid::max());

fn write(key: &'static str, value: &'static str, mode: Mode) -> Write {
    Write::Put { key: key.into(), value: value.into(), flags: 0, mode }
}

fn put(key: &'static str, value: &'static str) -> Command {
    write(key, value, Mode::Set).into()
}

fn lock(judged_at: u64) -> Command {
    write("lock", "", Mode::Lock { session: SESSION, judged_at: Index(judged_at) }).into()
}

/// Registers the service `web` on the node `N`, with a check for the service `checked`.
fn register(checked: &str, status: &str) -> Command {
    Command::Register(Box::new(Registration {
        node: Node { name: "N".into(), ..Node::default() },
        service: Some(Service { id: "web".into(), name: "web".into(), ..Service::default() }),
        checks: vec![Check { id: "up".into(), service_id: checked.into(), status: status.into(), ..Check::default() }],
    }))
}

fn create_session(behavior: Behavior) -> Command {
    Command::CreateSession(Box::new(Session {
        id: SESSION,
        name: String::new(),
        node: "n".into(),
        checks: vec!["UP".into()],
        lock_delay: Duration::from_secs(15),
        behavior,
        ttl: Ttl::default(),
        create_index: Index(0),
        check_lists: None,
        agent: None,
    }))
}

fn enable(max_versions: u32) -> Command {
    let mut settings = Settings::default();
    settings.max_versions = max_versions;
    History::Enable { prefix: "".into(), settings }.into()
}

fn roll_back(to: u64, cas: Option<u64>) -> Command {
    History::Rollback { scope: Scope::Prefix("".into()), to: Index(to), cas: cas.map(Index), judged_at: None }.into()
}

/// Applies commands, starting at index 1.
fn after(commands: &[Command]) -> State {
    let mut state = State::default();
    state.protocol = Protocol::NEWEST;
    commands.iter().for_each(|command| drop(state.apply(command)));
    state
}

fn locked(behavior: Behavior) -> State {
    after(&[register("web", "passing"), create_session(behavior), lock(0)])
}

fn values(state: &State) -> Vec<Bytes> {
    state.keys.values().map(|entry| entry.value.clone()).collect()
}

fn changed(state: &State, request: impl Into<Request>) -> u64 {
    state.read(&request.into()).unwrap().changed.0
}

fn is_readable_at(state: &State, index: u64) -> bool {
    let request = history::Request::At {
        scope: Scope::Prefix("".into()),
        index: Index(index),
        page: Page::default(),
        read: ReadOptions::default(),
    };
    state.history_reader(&|_| true).reply(&request, true) != Some(Content::Refused(Problem::NotCovered))
}

#[test]
fn check_and_set_compares_the_modify_index() {
    for (cas, holds) in [(0, false), (1, false), (2, true)] {
        let effect = after(&[put("a", "1"), put("a", "2")]).apply(&write("a", "3", Mode::Cas(Index(cas))).into());
        assert_eq!(effect.reply, Some(Ok(Response::Done(holds))));
        assert_eq!(effect.keys.len(), usize::from(holds));
    }
}

#[test]
fn reaping_a_tombstone_raises_the_index_of_every_missing_key() {
    let get = |key: &'static str| kv::Request::Get { key: key.into(), read: ReadOptions::default() };
    let mut state = after(&[put("a/1", ""), Write::DeleteTree { prefix: "a/".into() }.into()]);
    assert_eq!([changed(&state, get("a/1")), changed(&state, get("b"))], [2, 0]);
    state.apply(&Command::ReapTombstones { up_to: Index(2) });
    assert_eq!([changed(&state, get("a/1")), changed(&state, get("b"))], [2, 2]);
}

#[test]
fn failed_transaction_changes_nothing() {
    let mut state = State::default();
    let effect =
        state.apply(&Command::Txn(vec![Op::Write(write("a\n", "", Mode::Set)), Op::CheckNotExists("a\n".into())]));
    let Some(Ok(Response::Txn(outcome))) = effect.reply else { panic!("{effect:?}") };
    assert_eq!((outcome.faults[0].op, &*outcome.faults[0].what), (1, r#"key "a\n" exists"#));
    assert!(outcome.results.is_empty() && effect.keys.is_empty() && state.keys.is_empty());
}

#[test]
fn failed_registration_changes_nothing() {
    let mut state = State::default();
    assert_eq!(state.apply(&register("db", "passing")).reply, Some(Err(Error::MissingServiceRegistration)));
    assert_eq!(state.apply(&create_session(Behavior::Release)).reply, Some(Err(Error::MissingNodeRegistration)));
}

#[test]
fn check_update_changes_only_health_results() {
    let state = after(&[register("web", "passing"), register("web", "warning"), register("web", "warning")]);
    let read = ReadOptions::default;
    let instances =
        catalog::Request::Service { name: "WEB".into(), tag: None, filter: Filter::default(), read: read() };
    assert_eq!(changed(&state, instances), 1);
    assert_eq!(changed(&state, health::Request::Node { name: "n".into(), read: read() }), 2);
}

#[test]
fn session_ends_with_its_check_and_leaves_a_lock_delay() {
    let deregister =
        Command::Deregister(Deregistration { node: "n".into(), service_id: "web".into(), ..Default::default() });
    for (behavior, end, keys) in [(Behavior::Release, register("web", ""), 1), (Behavior::Delete, deregister, 0)] {
        let mut state = locked(behavior);
        state.apply(&end);
        assert_eq!([state.sessions.len(), state.keys.len(), state.delays.len()], [0, keys, 1]);
        state.apply(&register("web", "passing"));
        state.apply(&create_session(behavior));
        assert_eq!(state.apply(&lock(3)).reply, Some(Ok(Response::Done(false))));
        assert_eq!(state.apply(&lock(4)).reply, Some(Ok(Response::Done(true))));
    }
}

#[test]
fn rollback_is_a_write_that_can_be_rolled_back() {
    let mut state = after(&[enable(20), put("a", "old"), put("a", "new"), put("b", "added")]);
    assert!(state.apply(&roll_back(2, Some(3))).keys.is_empty());
    assert_eq!(state.apply(&roll_back(2, Some(4))).keys.len(), 2);
    assert_eq!(values(&state), ["old"]);
    state.apply(&roll_back(4, None));
    assert_eq!(values(&state), ["new", "added"]);
}

#[test]
fn version_limit_and_purge_make_earlier_states_unreadable() {
    let mut state = after(&[enable(2), put("a", "2"), put("a", "3"), put("a", "4")]);
    assert_eq!([2, 3].map(|index| is_readable_at(&state, index)), [false, true]);
    state.apply(&History::Purge { scope: Scope::Key("a".into()), delete: false, cas: None }.into());
    assert_eq!([4, 5].map(|index| is_readable_at(&state, index)), [false, true]);
}

#[test]
fn restore_leaves_a_gap_in_history() {
    let log = [enable(20), put("a", "2"), put("a", "3"), put("a", "4")];
    let mut state = after(&log);
    state.restore(&after(&log[..2]));
    assert_eq!(values(&state), ["2"]);
    assert_eq!([2, 3, 4].map(|index| is_readable_at(&state, index)), [true, false, true]);
}

#[test]
fn restore_delays_dropped_locks_from_protocol_10() {
    for (protocol, delays) in [(Protocol::V9, 0), (Protocol::V10, 1)] {
        let mut state = locked(Behavior::Release);
        state.protocol = protocol;
        state.restore(&State::default());
        assert_eq!(state.delays.len(), delays);
    }
}

#[test]
fn foreign_image_raises_the_indexes_that_clients_see() {
    let image = Contents { index: Index(100), ..after(&[put("foreign", "")]).contents() }.into_store().unwrap();
    let bytes: Bytes = Encoder::new(Bytes::new(), image, 4_096).flatten().collect();
    let mut timeline = Timeline::starting_from(after(&[put("own", "")]));
    // The second restore was requested before the first one completed.
    for id in [1, 2].map(|random| conditional_id(Index(1), random)) {
        for step in [Step::Piece { number: 0, bytes: bytes.clone() }, Step::Finish { pieces: 1 }] {
            timeline.append(Some(Command::Restore { id, step }));
        }
    }
    assert_eq!(timeline.restores(), [Index(3)]);
    assert!(timeline.step(Index(3)).effect.keys.iter().eq(["foreign", "own"]));
    assert_eq!([2, 3].map(|index| timeline.visible(Index(index)).0), [2, 101]);
    assert_eq!([100, 101].map(|index| timeline.log_index(Index(index)).0), [2, 3]);
    assert_eq!([timeline.steps(Index(2), Index(4)).len(), timeline.states(Index(2), Index(4)).count()], [2, 3]);
}

#[test]
fn comparison_names_the_table_that_differs() {
    let store = locked(Behavior::Release).contents().into_store().unwrap();
    let mut state = State::of(&store);
    assert_eq!(state.compare(&store), Ok(()));
    Arc::make_mut(&mut state.sessions[&SESSION]).name.push('x');
    assert_eq!(state.compare(&store).unwrap_err().0, "sessions");
}

#[test]
fn errors_agree_by_type() {
    assert!(agrees(&Err(Problem::Invalid.error("any text")), &Err(Problem::Invalid.error(""))));
    assert!(!agrees(&Err(Problem::NotCovered.error("")), &Err(Problem::Invalid.error(""))));
}
