//! Tests sessions, their TTLs and lock delays, including across leader changes.

use bytes::Bytes;
use lictor_core::api::catalog::{Check, Node, Registration};
use lictor_core::api::session::{NewSession, Request, Session, Ttl};
use lictor_core::api::{Error, ReadOptions, Reply, Response, catalog, kv};
use lictor_core::id::{Index, SessionId};
use lictor_core::time::Duration;
use lictor_sim::Cluster;

use crate::quiet::{client, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, put};

/// Returns the definition of a session with a TTL of ten seconds and no checks.
fn wanted(lock_delay: Duration) -> NewSession {
    let ttl = Ttl { text: "10s".to_owned(), nanos: 10_000_000_000 };
    NewSession { ttl, lock_delay, checks: Some(Vec::new()), ..NewSession::default() }
}

fn begin(cluster: &mut Cluster, at: u64, wanted: NewSession) -> SessionId {
    match cluster.ask(at, Request::Create(wanted)) {
        Ok(Response::SessionCreated(id)) => id,
        other => panic!("no session: {other:?}"),
    }
}

fn info(cluster: &mut Cluster, at: u64, id: SessionId) -> Option<Session> {
    match cluster.ask(at, Request::Info { id: id.to_string(), read: ReadOptions::default() }) {
        Ok(Response::Sessions(read)) => read.value.first().map(|session| Session::clone(session)),
        other => panic!("no answer: {other:?}"),
    }
}

fn renew(cluster: &mut Cluster, at: u64, id: SessionId) -> Reply {
    cluster.ask(at, Request::Renew { id: id.to_string() })
}

fn acquire(cluster: &mut Cluster, at: u64, key: &'static str, id: SessionId) -> Reply {
    let mode = kv::PutMode::Acquire(id.to_string());
    cluster.ask(at, kv::Request::Put { key: Bytes::from_static(key.as_bytes()), value: Bytes::new(), flags: 0, mode })
}

/// Crashes the leader and returns the new leader.
fn depose(cluster: &mut Cluster) -> u64 {
    let before = cluster.leader().unwrap();
    cluster.power_off(before);
    assert!(cluster.run_until(SECOND * 10, |cluster| cluster.leader().is_some()), "nobody leads");
    cluster.leader().unwrap()
}

#[test]
fn session_belongs_to_the_node_of_the_called_agent() {
    let mut cluster = three_servers(1);
    cluster.start(client(4));
    cluster.join(4, 1);
    cluster.run(SECOND * 5);
    let id = begin(&mut cluster, 4, NewSession { name: "x".to_owned(), checks: None, ..wanted(SECOND * 100) });
    let session = info(&mut cluster, 1, id).unwrap();
    assert_eq!((session.name.as_str(), session.node.as_str(), session.ttl.text.as_str()), ("x", "n4", "10s"));
    assert_eq!((session.checks, session.lock_delay), (vec!["serfHealth".to_owned()], SECOND * 60));
    assert_eq!(cluster.ask(2, Request::Destroy { id: id.to_string() }), DONE);
    assert_eq!(info(&mut cluster, 3, id), None);
    assert_eq!(renew(&mut cluster, 4, id), Err(Error::NoSuchSession(id.to_string())));
}

#[test]
fn invalid_session_is_rejected_with_a_specific_error() {
    let mut cluster = three_servers(2);
    let mut refused = |wanted| cluster.ask(2, Request::Create(wanted)).unwrap_err().to_string();
    let ttl = |nanos| Ttl { text: "x".to_owned(), nanos };
    assert_eq!(
        refused(NewSession { ttl: ttl(9_000_000_000), ..NewSession::default() }),
        "Invalid Session TTL '9000000000', must be between [10s=24h0m0s]"
    );
    assert_eq!(
        refused(NewSession { ttl: ttl(-1), ..NewSession::default() }),
        "Invalid Session TTL '-1', must be between [10s=24h0m0s]"
    );
    assert_eq!(refused(NewSession { node: Some(String::new()), ..NewSession::default() }), "Must provide Node");
    assert_eq!(
        refused(NewSession { behavior: "bogus".to_owned(), ..NewSession::default() }),
        "Invalid Behavior setting 'bogus'"
    );
    assert_eq!(
        refused(NewSession { node: Some("nosuch".to_owned()), ..NewSession::default() }),
        "Missing node registration"
    );
    assert_eq!(
        refused(NewSession { checks: Some(vec!["nosuch".to_owned()]), ..NewSession::default() }),
        "Missing check 'nosuch' registration"
    );
    assert_eq!(cluster.ask(2, Request::Renew { id: "x".to_owned() }), Err(Error::MalformedSession));
}

#[test]
fn session_expires_after_twice_its_ttl_unless_renewed() {
    let mut cluster = three_servers(3);
    let (kept, left) = (begin(&mut cluster, 1, wanted(Duration::ZERO)), begin(&mut cluster, 2, wanted(Duration::ZERO)));
    let started = cluster.now();
    while cluster.now().since(started) < SECOND * 19 {
        cluster.run(SECOND * 4);
        assert!(renew(&mut cluster, 3, kept).is_ok());
        assert!(cluster.now().since(started) >= SECOND * 20 || info(&mut cluster, 1, left).is_some(), "too early");
    }
    cluster.run(SECOND * 2);
    assert_eq!(info(&mut cluster, 1, left), None, "nobody renewed it");
    assert!(info(&mut cluster, 1, kept).is_some());
}

#[test]
fn new_leader_restarts_session_timers() {
    let mut cluster = three_servers(4);
    let id = begin(&mut cluster, 1, wanted(Duration::ZERO));
    cluster.run(SECOND * 15);
    let leader = depose(&mut cluster);
    let since = cluster.now();
    cluster.run(SECOND * 19);
    assert!(info(&mut cluster, leader, id).is_some(), "its time began anew with the leader");
    assert!(cluster.run_until(SECOND * 3, |cluster| cluster.session_is_gone(id)), "and it is over then");
    assert!(cluster.now().since(since) >= SECOND * 19);
}

#[test]
fn session_timers_wait_until_a_new_leader_can_serve_renewals() {
    let mut cluster = three_servers(4);
    let id = begin(&mut cluster, 1, wanted(Duration::ZERO));
    cluster.run(SECOND);
    cluster.power_off(cluster.leader().unwrap());
    assert!(cluster.run_until(SECOND * 10, |cluster| cluster.agents().any(|(_, agent)| agent.raft().is_leader())));
    // The new leader's first entry takes 15 of the session's 20 seconds to commit.
    let (follower, _) = cluster.agents().find(|(_, agent)| !agent.raft().is_leader()).unwrap();
    cluster.delay_disk(follower, SECOND * 15);
    cluster.run(SECOND);
    cluster.delay_disk(follower, Duration::ZERO);
    cluster.run(SECOND * 25);
    assert!(renew(&mut cluster, follower, id).is_ok());
}

#[test]
fn deposed_leader_does_not_renew_sessions() {
    let mut cluster = three_servers(5);
    let id = begin(&mut cluster, 1, wanted(Duration::ZERO));
    let deposed = cluster.leader().unwrap();
    cluster.isolate(deposed);
    // One second is longer than the leader lease. The old leader may take longer to step down.
    cluster.run(SECOND);
    let call = cluster.call(deposed, Request::Renew { id: id.to_string() });
    assert!(!cluster.run_until(SECOND * 5, |cluster| cluster.has_reply(call)), "it promised what it does not know");
}

#[test]
fn lock_delay_survives_a_leader_change() {
    let mut cluster = three_servers(6);
    let (first, second) = (begin(&mut cluster, 1, wanted(SECOND * 15)), begin(&mut cluster, 2, wanted(Duration::ZERO)));
    assert_eq!(acquire(&mut cluster, 1, "l", first), DONE);
    assert_eq!(cluster.ask(1, Request::Destroy { id: first.to_string() }), DONE);
    let ended = cluster.now();
    assert_eq!(acquire(&mut cluster, 2, "l", second), Ok(Response::Done(false)));
    assert_eq!(cluster.ask(2, put("l", "locks are advisory")), DONE);
    let leader = depose(&mut cluster);
    loop {
        assert!(renew(&mut cluster, leader, second).is_ok());
        let tried = cluster.now();
        match acquire(&mut cluster, leader, "l", second) {
            Ok(Response::Done(true)) => break,
            Ok(Response::Done(false)) => assert!(tried.since(ended) < SECOND * 17, "it is delayed for too long"),
            other => panic!("{other:?}"),
        }
        cluster.run(SECOND / 4);
    }
    assert!(cluster.now().since(ended) >= SECOND * 15, "it was delayed for {:?} only", cluster.now().since(ended));
    assert_eq!(cluster.lock_delays(), 0, "a lock that is taken again is not delayed any more");
}

#[test]
fn expired_lock_delays_are_removed() {
    let mut cluster = three_servers(7);
    let id = begin(&mut cluster, 1, wanted(SECOND * 2));
    for key in ["a", "b", "c"] {
        assert_eq!(acquire(&mut cluster, 1, key, id), DONE);
    }
    assert_eq!(cluster.ask(1, Request::Destroy { id: id.to_string() }), DONE);
    assert_eq!(cluster.lock_delays(), 3);
    let behind = cluster.last_index();
    cluster.run(SECOND * 3);
    assert_eq!(cluster.lock_delays(), 0);
    assert_eq!(cluster.log_after(behind), ["end-lock-delays keys=3"]);
}

#[test]
fn critical_check_invalidates_sessions_and_wakes_watchers() {
    let mut cluster = three_servers(8);
    let check = |status: &str| {
        let check = Check { id: "up".to_owned(), name: "up".to_owned(), status: status.to_owned(), ..Check::default() };
        let node = Node { name: "far".to_owned(), address: "10.9.9.9".to_owned(), ..Node::default() };
        catalog::Request::Register(Box::new(Registration { node, checks: vec![check], ..Registration::default() }))
    };
    assert_eq!(cluster.ask(1, check("passing")), DONE);
    let on_far = |behavior: &str, checks: &[&str]| NewSession {
        node: Some("far".to_owned()),
        checks: Some(checks.iter().map(|&id| id.to_owned()).collect()),
        behavior: behavior.to_owned(),
        lock_delay: Duration::ZERO,
        ..NewSession::default()
    };
    let ephemeral = begin(&mut cluster, 1, on_far("delete", &["Up"]));
    let other = begin(&mut cluster, 1, on_far("delete", &[]));
    assert_eq!(acquire(&mut cluster, 1, "ephemeral", ephemeral), DONE);
    assert_eq!(acquire(&mut cluster, 1, "other", other), DONE);
    let read = ReadOptions { index: cluster.last_index(), ..ReadOptions::default() };
    let waiting = cluster.call(2, kv::Request::Get { key: Bytes::from_static(b"ephemeral"), read });
    assert_eq!(cluster.ask(1, check("warning")), DONE);
    assert!(info(&mut cluster, 1, ephemeral).is_some() && !cluster.has_reply(waiting));
    assert_eq!(cluster.ask(1, check("critical")), DONE);
    assert!(cluster.run_until(SECOND, |cluster| cluster.has_reply(waiting)), "nobody told that the key is gone");
    assert!(matches!(cluster.take_reply(waiting), Some((_, Ok(Response::KvEntries(read)))) if read.value.is_empty()));
    assert_eq!(info(&mut cluster, 1, ephemeral), None);
    assert!(info(&mut cluster, 1, other).is_some());
    let what = catalog::Deregistration { node: "FAR".to_owned(), ..catalog::Deregistration::default() };
    assert_eq!(cluster.ask(1, catalog::Request::Deregister(what)), DONE);
    assert_eq!(info(&mut cluster, 1, other), None, "sessions go with their node");
    assert!(cluster.last_index() > Index(0));
}
