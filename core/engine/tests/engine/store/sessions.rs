//! Example tests of the store's sessions.

use lictor_core::api::catalog::{Check, Node, Registration};
use lictor_core::api::health::{CRITICAL, PASSING};
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::id::{Index, SessionId};
use lictor_core::store::{Command, Store};
use lictor_core::time::Duration;
use uuid::Uuid;

const CHECKS: [&str; 2] = ["up", "Disk"];

fn set_status(store: &mut Store, id: &str, status: &str) {
    let node = Node { name: "a".to_owned(), address: "192.0.2.1".to_owned(), ..Node::default() };
    let checks = vec![Check { id: id.to_owned(), status: status.to_owned(), ..Check::default() }];
    let command = Command::Register(Box::new(Registration { node, service: None, checks }));
    store.apply(store.index().next(), command).response.unwrap();
}

#[test]
fn each_check_of_a_session_can_end_it() {
    for failing in CHECKS {
        let mut store = Store::default();
        for check in CHECKS {
            set_status(&mut store, check, PASSING);
        }
        let id = SessionId(Uuid::from_u128(1));
        let session = Session {
            id,
            name: String::new(),
            node: "a".to_owned(),
            checks: CHECKS.map(str::to_owned).into(),
            lock_delay: Duration::ZERO,
            behavior: Behavior::Release,
            ttl: Ttl::default(),
            create_index: Index(0),
            check_lists: None,
            agent: None,
        };
        store.apply(store.index().next(), Command::CreateSession(Box::new(session))).response.unwrap();
        assert!(store.session_exists(id));

        set_status(&mut store, failing, CRITICAL);
        assert!(!store.session_exists(id), "the session survives the check {failing}");
    }
}
