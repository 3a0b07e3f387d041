//! Tests the session model, and the detection of sessions that expire too early or too late.

use lictor_core::api::catalog::{self, Registration};
use lictor_core::api::session::{Behavior, Ttl};
use lictor_core::id::PeerId;
use lictor_core::store::Command;
use lictor_core::time::Duration;

use super::*;

fn id(n: u64) -> SessionId {
    SessionId(PeerId::numbered(n).0)
}

/// Returns a session on the node `n`, with a TTL of ten seconds.
fn session(n: u64, checks: &[&str]) -> Session {
    Session {
        id: id(n),
        name: String::new(),
        node: "n".to_owned(),
        checks: checks.iter().map(|check| (*check).to_owned()).collect(),
        lock_delay: Duration::ZERO,
        behavior: Behavior::Release,
        ttl: Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 },
        create_index: Index(0),
        check_lists: None,
        agent: None,
    }
}

/// Returns the sessions of a log that creates two sessions at the indexes 2 and 4, and ends the first at index 6.
fn sessions() -> Sessions {
    let node = catalog::Node { name: "N".to_owned(), ..catalog::Node::default() };
    let register = Command::Register(Box::new(Registration { node, ..Registration::default() }));
    let create = |n| Command::CreateSession(Box::new(session(n, &[])));
    let mut model = crate::world::kernel::oracle::model::Model::default();
    for command in [create(1), create(2), Command::DestroySession { id: id(1), expired: false }] {
        model.push_command(&register).unwrap();
        model.push_command(&command).unwrap();
    }
    model.sessions
}

#[test]
fn session_query_wakes_when_the_session_ends() {
    let sessions = sessions();
    let (one, other) = (Some(id(1)), Some(id(2)));
    assert_eq!(sessions.must_wake(one, Index(2), Index(5)), None, "another one has come");
    assert_eq!(sessions.must_wake(one, Index(2), Index(6)), Some(Index(6)));
    assert_eq!(
        (sessions.must_wake(other, Index(4), Index(9)), sessions.may_wake(other, Index(4), Index(9))),
        (None, None)
    );
    assert_eq!(sessions.must_wake(other, Index(3), Index(9)), None, "it was not there");
    assert_eq!(sessions.may_wake(other, Index(3), Index(9)), Some(Index(4)));
    assert_eq!(sessions.must_wake(None, Index(2), Index(9)), Some(Index(4)));
    assert_eq!(sessions.must_wake(None, Index(6), Index(9)), None);
}
