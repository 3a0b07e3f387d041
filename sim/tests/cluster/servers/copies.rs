//! Tests a client agent's copies and shared streams: what they cost, and that no guarantee depends on them.

use lictor_core::api::catalog::{self, Deregistration};
use lictor_core::api::changes::{self, Batch, Selection};
use lictor_core::api::rate_limit::Rate;
use lictor_core::api::{Consistency, Error, ReadOptions, Reply, Request, Response, health, kv};
use lictor_core::config::DownPolicy;
use lictor_core::id::{CallId, Index};
use lictor_core::rpc::{Body, ForwardOutcome};
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;

use super::guarded::{
    CLIENT, READ_ALL, ROOT, blocking, destroy_token, guarded, health_of, instance, nodes_in, register, set_token,
};
use crate::quiet::client;
use crate::support::{SECOND, put};

/// Returns a cluster whose client agent has a copy of 30 instances of `db` for the token `t`, and the copy's index.
fn with_copy(seed: u64) -> (Cluster, Index) {
    let mut cluster = guarded(seed, DownPolicy::ExtendCache);
    set_token(&mut cluster, "t", &format!(r#"{READ_ALL} node "hidden" {{ policy = "deny" }}"#));
    for number in 0..30 {
        cluster.ask_as(1, ROOT, instance(&format!("x{number}"), "db", "db")).unwrap();
    }
    let (_, index) = nodes_in(&cluster.ask_as(CLIENT, "t", health_of("db", ReadOptions::default())));
    cluster.record_messages();
    (cluster, index)
}

/// Returns how many instances and keys the client agent has received since the last call.
fn rows_received(cluster: &mut Cluster) -> usize {
    let received = cluster.take_messages().into_iter().filter(|(_, envelope)| envelope.to == peer_id(CLIENT));
    cluster.record_messages();
    let rows = received.map(|(_, envelope)| match envelope.body {
        Body::ForwardReply { outcome: ForwardOutcome::Reply(Ok(response)), .. } => match response {
            Response::HealthOf(read) => read.value.len(),
            Response::KvEntries(read) => read.value.len(),
            Response::Changes(read) => read.value.events.iter().map(|it| it.rows() - it.services.len()).sum(),
            _ => 0,
        },
        _ => 0,
    });
    rows.sum()
}

/// Asserts that the client agent gives the leader's answer, and returns the number of rows that this has transferred.
fn compare_with_leader(cluster: &mut Cluster) -> usize {
    let request = health_of("DB", ReadOptions::default());
    let copied = cluster.ask_as(CLIENT, "t", request.clone());
    assert_eq!(copied, cluster.ask_as(cluster.leader().unwrap(), "t", request));
    rows_received(cluster)
}

#[test]
fn change_crosses_the_network_once_for_all_watchers() {
    let (mut cluster, index) = with_copy(1);
    let watchers = [(); 10].map(|()| {
        cluster.run(SECOND / 10);
        cluster.call_as(CLIENT, "t", health_of("db", blocking(index)))
    });
    register(&mut cluster, "hidden", "db");
    assert!(watchers.iter().all(|call| !cluster.has_reply(*call)), "a hidden change wakes no watcher");
    assert_eq!(cluster.agent(cluster.leader().unwrap()).open_calls().0, 1);
    register(&mut cluster, "y", "db");
    assert_eq!(watchers.map(|call| nodes_in(&cluster.wait_for_reply(call)).0.len()), [31; 10]);
    assert_eq!(rows_received(&mut cluster), 1);
    assert_eq!(cluster.agent(cluster.leader().unwrap()).open_calls().0, 0);
}

#[test]
#[ignore = "slow"]
fn copy_follows_the_node_index_and_is_dropped_when_unused() {
    let (mut cluster, _) = with_copy(2);
    register(&mut cluster, "x1", "web");
    assert_eq!(compare_with_leader(&mut cluster), 0);
    cluster.run(SECOND * 121);
    assert_eq!(compare_with_leader(&mut cluster), 30);
}

#[test]
#[ignore = "slow"]
fn new_leader_sends_the_whole_service_only_after_a_removal() {
    let removal = Deregistration { node: "x1".to_owned(), check_id: "db".to_owned(), ..Deregistration::default() };
    for (change, rows) in [(instance("y", "db", "db"), 1), (catalog::Request::Deregister(removal), 30)] {
        let (mut cluster, _) = with_copy(3);
        cluster.kill(cluster.leader().unwrap());
        cluster.ask_as(CLIENT, ROOT, change).unwrap();
        assert_eq!(compare_with_leader(&mut cluster), rows);
    }
}

#[test]
#[ignore = "slow"]
fn copy_answers_neither_a_revoked_token_nor_without_a_server() {
    let (mut cluster, index) = with_copy(4);
    let read = || health_of("db", ReadOptions::default());
    assert!(nodes_in(&cluster.ask(CLIENT, read())).0.is_empty());
    assert_eq!(nodes_in(&cluster.ask_as(CLIENT, ROOT, read())).0.len(), 30);
    let watcher = cluster.call_as(CLIENT, "t", health_of("db", blocking(index)));
    cluster.run(SECOND);
    destroy_token(&mut cluster, "t");
    assert_eq!(cluster.ask_as(CLIENT, "t", read()), Err(Error::UnknownToken));
    assert_eq!(cluster.wait_for_reply(watcher), Err(Error::UnknownToken));
    cluster.isolate(CLIENT);
    assert!(cluster.ask_as(CLIENT, ROOT, read()).is_err());
}

#[test]
fn read_in_flight_does_not_answer_a_later_call() {
    let (mut cluster, _) = with_copy(5);
    // The reply is still on the slow link during the write and the second call.
    cluster.call_as(CLIENT, "t", health_of("db", ReadOptions::default()));
    cluster.limit_bandwidth(CLIENT, Some(1_000));
    cluster.run(SECOND / 50);
    cluster.ask_as(cluster.leader().unwrap(), ROOT, instance("y", "db", "db")).unwrap();
    let later = cluster.call_as(CLIENT, "t", health_of("db", ReadOptions::default()));
    cluster.limit_bandwidth(CLIENT, None);
    assert_eq!(nodes_in(&cluster.wait_for_reply(later)).0.len(), 31);
}

fn checks_in(state: &str, read: ReadOptions) -> health::Request {
    health::Request::State { state: state.to_owned(), filter: catalog::Filter::default(), read }
}

/// Returns the registration of an instance of `db` whose check has this status, and which has one tag.
fn tagged(node: &str, status: &str, tag: &str) -> catalog::Request {
    let catalog::Request::Register(mut registration) = instance(node, "db", "db") else { panic!("no registration") };
    registration.service.as_mut().unwrap().tags = Some(vec![tag.to_owned()]);
    status.clone_into(&mut registration.checks[0].status);
    catalog::Request::Register(registration)
}

/// Returns the text of the messages that the client agent has received since the last call.
fn text_received(cluster: &mut Cluster) -> String {
    let received = cluster.take_messages().into_iter().filter(|(_, envelope)| envelope.to == peer_id(CLIENT));
    cluster.record_messages();
    format!("{:?}", received.map(|(_, envelope)| envelope.body).collect::<Vec<_>>())
}

#[test]
#[ignore = "slow"]
fn copies_of_states_receive_only_readable_changes() {
    let (mut cluster, _) = with_copy(7);
    let compare = |cluster: &mut Cluster| {
        for state in ["any", "passing", "critical"] {
            let request = checks_in(state, ReadOptions::default());
            let copied = cluster.ask_as(CLIENT, "t", request.clone());
            assert_eq!(copied, cluster.ask_as(cluster.leader().unwrap(), "t", request), "{state}");
        }
        text_received(cluster)
    };
    assert!(compare(&mut cluster).contains("x29"));

    let removal = |node: &str| Deregistration { node: node.to_owned(), ..Deregistration::default() };
    for change in [
        tagged("x1", "critical", "a"),
        tagged("x1", "critical", "b"),
        tagged("hidden", "critical", "a"),
        catalog::Request::Deregister(removal("hidden")),
        tagged("x1", "passing", "b"),
        catalog::Request::Deregister(removal("x2")),
    ] {
        cluster.ask_as(1, ROOT, change).unwrap();
        let text = compare(&mut cluster);
        assert!(!text.contains("x29") && !text.contains("hidden"), "{text}");
    }

    // The new leader has no journal.
    cluster.kill(cluster.leader().unwrap());
    cluster.ask_as(CLIENT, ROOT, tagged("x1", "passing", "c")).unwrap();
    assert!(!compare(&mut cluster).contains("x29"));
}

#[test]
fn list_of_services_wakes_for_a_new_tag_but_not_for_a_new_instance() {
    let (mut cluster, _) = with_copy(8);
    let services = |read| catalog::Request::Services { node_meta: catalog::Meta::new(), read };
    let index = cluster.committed_index();
    let watcher = cluster.call_as(CLIENT, "t", services(blocking(index)));
    cluster.run(SECOND);
    register(&mut cluster, "y", "db");
    assert!(!cluster.has_reply(watcher));

    cluster.ask_as(1, ROOT, tagged("y", "passing", "a")).unwrap();
    let Ok(Response::ServiceNames(read)) = cluster.wait_for_reply(watcher) else { panic!("no list of services") };
    assert_eq!(read.value["db"], ["a"]);
}

/// Starts a server with a limit on reads per second, and a client agent.
fn limited(reads: Option<u32>) -> Cluster {
    let mut cluster =
        Cluster::servers_with(6, 1, |config| config.limits.rates.reads = reads.map(|it| Rate::new(it.into(), it)));
    cluster.start(client(CLIENT));
    cluster.join(CLIENT, 1);
    cluster.run(SECOND * 2);
    cluster.ask(1, put("a/1", "1")).unwrap();
    cluster
}

fn list(index: Index) -> Request {
    kv::Request::List { prefix: "a/".into(), read: blocking(index) }.into()
}

fn batch_of(reply: Reply) -> Batch {
    let Ok(Response::Changes(read)) = reply else { panic!("no batch: {reply:?}") };
    *read.value
}

/// Returns the second read of a stream of the prefix `a/`.
fn open_stream(cluster: &mut Cluster, host: u64) -> changes::Request {
    let selection = Selection::new(Vec::new(), vec!["a/".into()], &[]).unwrap();
    let mut request = changes::Request::new(selection, None, Consistency::Default);
    request.continue_after(&batch_of(cluster.ask(host, request.clone())), SECOND * 10);
    request
}

fn events_of(cluster: &mut Cluster, calls: &[CallId]) -> Vec<usize> {
    calls.iter().map(|call| batch_of(cluster.wait_for_reply(*call)).events.len()).collect()
}

#[test]
fn equal_streams_share_a_read_and_outlive_its_owner() {
    let mut cluster = limited(None);
    let early = open_stream(&mut cluster, CLIENT);
    cluster.ask(1, put("a/2", "2")).unwrap();
    let late = open_stream(&mut cluster, CLIENT);
    cluster.ask(1, put("a/3", "3")).unwrap();
    cluster.record_messages();
    for (order, events, rows) in [([&early, &late], [2, 1], 2), ([&late, &early], [1, 2], 3)] {
        let calls = order.map(|request| cluster.call(CLIENT, request.clone()));
        assert_eq!((events_of(&mut cluster, &calls), rows_received(&mut cluster)), (events.to_vec(), rows));
    }
    let current = open_stream(&mut cluster, CLIENT);
    let calls = [(); 4].map(|()| cluster.call(CLIENT, current.clone()));
    cluster.run(SECOND);
    cluster.hang_up(calls[0]);
    cluster.run(SECOND);
    cluster.record_messages();
    cluster.ask(1, put("a/4", "4")).unwrap();
    assert_eq!((events_of(&mut cluster, &calls[1..]), rows_received(&mut cluster)), (vec![1; 3], 1));
}

#[test]
fn admitted_streams_slow_down_and_leave_the_limit_to_other_reads() {
    let mut cluster = limited(Some(5));
    let stream = open_stream(&mut cluster, 1);
    cluster.ask(1, put("a/2", "2")).unwrap();
    let began = cluster.now();
    let calls = [(); 30].map(|()| cluster.call(1, stream.clone()));
    cluster.ask(1, list(Index(0))).unwrap();
    assert_eq!(events_of(&mut cluster, &calls), [1; 30]);
    assert!(cluster.now().since(began) > SECOND * 4);
}

#[test]
fn blocked_queries_wake_while_the_read_limit_is_used_up() {
    let mut cluster = limited(Some(1));
    let index = cluster.committed_index();
    let watchers = [(); 3].map(|()| {
        cluster.run(SECOND);
        cluster.call(CLIENT, list(index))
    });
    cluster.run(SECOND);
    while cluster.ask(CLIENT, list(Index(0))).is_ok() {
        cluster.run(SECOND / 10);
    }
    cluster.record_messages();
    cluster.ask(1, put("a/2", "2")).unwrap();
    for call in watchers {
        assert!(matches!(cluster.wait_for_reply(call), Ok(Response::KvEntries(read)) if read.value.len() == 2));
    }
    assert_eq!(rows_received(&mut cluster), 1);
}
