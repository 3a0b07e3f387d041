//! Tests of change streams that move between agents and leaders.

use lictor_core::api::acl::{self, Change, TokenSpec};
use lictor_core::api::changes::{Batch, EventKind, Position, Request, ResetReason, Selection};
use lictor_core::api::{Consistency, Error, Reply, Response, kv};
use lictor_core::config::Acl;
use lictor_core::id::Index;
use lictor_sim::Cluster;

use crate::quiet::{client, servers_with, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND};

pub(crate) fn stream(consistency: Consistency, position: Option<Position>) -> Request {
    Request::new(Selection::new(Vec::new(), vec!["app/".into()], &[]).unwrap(), position, consistency)
}

/// Returns three servers that all have the key `app/a`.
fn cluster(seed: u64) -> Cluster {
    let mut cluster = three_servers(seed);
    cluster.run(SECOND * 5);
    cluster.put("app/a", "1").unwrap();
    cluster.run(SECOND);
    cluster
}

/// Advances a stream past the batch in `reply`, and returns that batch.
pub(crate) fn accept(stream: &mut Request, reply: Reply) -> Batch {
    let Ok(Response::Changes(read)) = reply else { panic!("no batch: {reply:?}") };
    stream.continue_after(&read.value, SECOND * 10);
    *read.value
}

fn next(cluster: &mut Cluster, host: u64, stream: &mut Request) -> Batch {
    let reply = cluster.ask(host, stream.clone());
    accept(stream, reply)
}

pub(crate) fn kinds(batch: &Batch) -> Vec<EventKind> {
    batch.events.iter().map(|event| event.kind).collect()
}

#[test]
fn stream_at_a_client_agent_wakes_only_for_its_keys() {
    let mut cluster = cluster(1);
    cluster.start(client(4));
    cluster.join(4, 1);
    cluster.run(SECOND * 5);
    let mut stream = stream(Consistency::Default, None);
    assert_eq!(kinds(&next(&mut cluster, 4, &mut stream)), [EventKind::State]);

    let call = cluster.call(4, stream.clone());
    cluster.put("other", "1").unwrap();
    cluster.run(SECOND * 3);
    assert!(cluster.is_open(call));
    assert_eq!(cluster.ask(1, kv::Request::Delete { key: "app/a".into(), cas: None }), DONE);
    let batch = accept(&mut stream, cluster.wait_for_reply(call));
    assert_eq!(kinds(&batch), [EventKind::Change]);
    assert_eq!(batch.events[0].deleted, ["app/a"]);
}

#[test]
fn heartbeat_advances_an_idle_stream() {
    let mut cluster = cluster(2);
    let (host, mut stream) = (cluster.follower(), stream(Consistency::Default, None));
    let start = next(&mut cluster, host, &mut stream).position.index();
    cluster.put("other", "1").unwrap();
    let heartbeat = next(&mut cluster, host, &mut stream);
    assert!(heartbeat.events.is_empty() && heartbeat.position.index() > start);
}

#[test]
fn new_leader_merges_the_changes_that_its_journal_lacks() {
    let mut cluster = cluster(3);
    let (old, mut stream) = (cluster.run_until_leader(), stream(Consistency::Default, None));
    next(&mut cluster, old, &mut stream);
    cluster.put("app/a", "2").unwrap();
    cluster.put("app/b", "3").unwrap();
    cluster.power_off(old);
    let new = cluster.run_until_leader();
    let batch = next(&mut cluster, new, &mut stream);
    assert_eq!((kinds(&batch), batch.events[0].entries.len()), (vec![EventKind::Merged], 2));
}

#[test]
#[ignore = "slow"]
fn lagging_server_never_moves_a_stale_stream_back() {
    let mut cluster = cluster(4);
    let (leader, lagging) = (cluster.run_until_leader(), cluster.follower());
    cluster.isolate(lagging);
    assert_eq!(cluster.put_at(leader, "app/a", "2"), DONE);
    let mut stream = stream(Consistency::Stale, None);
    let seen = next(&mut cluster, leader, &mut stream).position.index();

    assert!(cluster.ask(lagging, stream.clone()).is_err());
    cluster.heal();
    cluster.run(SECOND * 10);
    let batch = next(&mut cluster, lagging, &mut stream);
    assert!(batch.events.is_empty() && batch.position.index() >= seen);
}

#[test]
fn index_of_another_cluster_resets_a_stale_stream() {
    let mut cluster = cluster(5);
    let (host, mut stream) = (cluster.follower(), stream(Consistency::Stale, Some(Position::of_index(Index(1 << 40)))));
    assert_eq!(kinds(&next(&mut cluster, host, &mut stream)), [EventKind::Reset(ResetReason::UnknownIndex)]);
}

#[test]
fn cursor_of_a_rebuilt_cluster_resets_the_stream() {
    let (mut old, mut new, mut stream) = (cluster(8), cluster(9), stream(Consistency::Default, None));
    let seen = next(&mut old, 1, &mut stream).position.index();
    while new.last_index() <= seen {
        new.put("other", "1").unwrap();
    }
    assert_eq!(kinds(&next(&mut new, 1, &mut stream)), [EventKind::Reset(ResetReason::UnknownIndex)]);
}

#[test]
#[ignore = "slow"]
fn cursor_survives_elections_and_snapshots() {
    let mut cluster = servers_with(10, 3, |config| config.snapshots.entries = 4);
    cluster.run(SECOND * 5);
    let mut stream = stream(Consistency::Default, None);
    next(&mut cluster, 1, &mut stream);
    for _ in 0..3 {
        (0..10).for_each(|number| cluster.put("app/a", &number.to_string()).unwrap());
        cluster.run(SECOND);
        (1..=3).for_each(|host| cluster.restart(host));
        cluster.run_until_leader();
    }
    assert_eq!(kinds(&next(&mut cluster, 1, &mut stream)), [EventKind::Merged]);
}

#[test]
#[ignore = "slow"]
fn expiry_of_its_token_ends_a_blocked_stream() {
    const SECRET: &str = "5d1f3a52-7c0e-4b7a-9a43-0e6f2b8c9d11";
    let acl = Acl { datacenter: Some("dc1".to_owned()), master_token: Some("root".to_owned()), ..Acl::default() };
    let mut cluster = servers_with(7, 3, |config| config.acl = acl.clone());
    cluster.run(SECOND * 5);
    let token = TokenSpec { secret: SECRET.to_owned(), ttl: Some(SECOND * 60), ..TokenSpec::default() };
    cluster.ask_as(1, "root", acl::Request::Change(Box::new(Change::CreateToken(token)))).unwrap();
    cluster.run(SECOND * 57);

    let (host, mut stream) = (cluster.follower(), stream(Consistency::Default, None));
    let state = cluster.ask_as(host, SECRET, stream.clone());
    accept(&mut stream, state);
    let call = cluster.call_as(host, SECRET, stream);
    cluster.run(SECOND * 6);
    assert_eq!(cluster.take_reply(call).map(|(_, reply)| reply), Some(Err(Error::UnknownToken)));
}
