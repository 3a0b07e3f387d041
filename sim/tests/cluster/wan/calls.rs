//! Tests calls to other datacenters.

use lictor_core::api::prepared::{Failover, Query, Service};
use lictor_core::api::{
    Call, Consistency, Error, ReadOptions, Response, catalog, event, keyring, kv, prepared, snapshot,
};
use lictor_core::id::{CallId, Index, Term};
use lictor_core::io::{Input, Notice};
use lictor_core::protocol::Protocol;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::snapshot::Decoder;
use lictor_core::wire::cluster_tag;
use lictor_sim::Cluster;
use lictor_sim::cluster::{address, peer_id};
use lictor_tests::sweep;
use uuid::Uuid;

use super::joined_datacenters;
use crate::support::{ClusterExt as _, DONE, SECOND, create, get, put, value};

#[test]
fn calls_reach_their_target_datacenter() {
    let mut cluster = joined_datacenters(1, |_| {});
    // The callers are a client agent, the leader and followers.
    for (at, key) in [(4, "a"), (1, "b"), (2, "c"), (3, "d")] {
        assert_eq!(cluster.ask_in(at, "dc2", put(key, "there")), DONE, "{at}");
        for consistency in [Consistency::Default, Consistency::Consistent] {
            assert_eq!(value(&cluster.ask_in(at, "dc2", get(key, consistency))).as_deref(), Some("there"));
            assert_eq!(value(&cluster.ask(14, get(key, consistency))).as_deref(), Some("there"));
            assert_eq!(value(&cluster.ask(at, get(key, consistency))), None, "it is not here");
        }
        cluster.run(SECOND);
        assert_eq!(value(&cluster.ask_in(at, "dc2", get(key, Consistency::Stale))).as_deref(), Some("there"));
        assert_eq!(cluster.ask_in(at, "dc9", put(key, "lost")), Err(Error::NoPathToDatacenter));
    }
}

#[test]
#[ignore = "slow"]
fn first_write_after_restarts_in_the_other_datacenter_succeeds() {
    for seed in 0..sweep(1, 3) {
        let mut cluster = joined_datacenters(seed, |_| {});
        for restarted in 11..=13 {
            (1..=4).for_each(|at| assert_eq!(cluster.ask_in(at, "dc2", put("k", "1")), DONE, "seed {seed}, at {at}"));
            cluster.power_off(restarted);
            cluster.restart(restarted);
            cluster.run(SECOND * 5);
        }
        (1..=4).for_each(|at| assert_eq!(cluster.ask_in(at, "dc2", put("k", "2")), DONE, "seed {seed}, at {at}"));
    }
}

#[test]
#[ignore = "slow"]
fn writes_in_flight_succeed_once_whichever_server_is_killed() {
    let mut cluster = joined_datacenters(1, |_| {});
    for (round, victim) in [1, 2, 3, 11, 12, 13].into_iter().enumerate() {
        cluster.run(SECOND * 3);
        let mut calls = Vec::new();
        for n in 0..sweep(12, 40) {
            calls.push(cluster.call_in([4, victim % 3 + 1][n % 2], "dc2", create(round * 100 + n)));
            cluster.run(SECOND / 1000);
        }
        cluster.kill(victim);
        calls.into_iter().for_each(|call| assert_eq!(cluster.wait_for_reply(call), DONE, "{victim}"));
        cluster.power_on(victim);
    }
}

#[test]
fn calls_leave_a_remote_server_that_has_lost_its_leader() {
    let mut cluster = joined_datacenters(1, |_| {});
    assert_eq!(cluster.put_at(14, "k", "1"), DONE);
    let read = ReadOptions { index: cluster.agent(11).raft().log().last().index.next(), ..ReadOptions::default() };
    cluster.record_messages();
    let waiting = cluster.call_in(1, "dc2", kv::Request::Get { key: "k".into(), read });
    cluster.run(SECOND);
    let sent = cluster.take_messages();
    let is_used = |n: &u64| sent.iter().any(|(_, it)| (it.from, it.to) == (peer_id(1), peer_id(*n)));
    let (used, others): (Vec<u64>, Vec<u64>) = (11..=13).partition(is_used);
    cluster.partition(&used, &others);
    assert_eq!(cluster.ask_in(1, "dc2", create(1)), DONE);
    assert_eq!(cluster.put_at(others[0], "k", "2"), DONE);
    cluster.run(SECOND);
    assert_eq!(value(&cluster.take_reply(waiting).unwrap().1).as_deref(), Some("2"));
}

#[test]
#[ignore = "slow"]
fn blocked_query_wakes_across_datacenters() {
    let mut cluster = joined_datacenters(2, |_| {});
    for at in sweep(vec![4], vec![4, 2]) {
        assert_eq!(cluster.put_at(14, "k", "1"), DONE);
        let Ok(Response::KvEntries(read)) = cluster.ask_in(at, "dc2", get("k", Consistency::Default)) else { panic!() };
        let read = ReadOptions { index: read.meta.index, ..ReadOptions::default() };
        let waiting = cluster.call_in(at, "dc2", kv::Request::Get { key: "k".into(), read: read.clone() });
        // This is longer than the timeout of any non-blocking call.
        cluster.run(SECOND * 60);
        assert!(!cluster.has_reply(waiting));
        let written = cluster.now();
        assert_eq!(cluster.put_at(14, "k", "2"), DONE);
        let woken = cluster.wait_for_reply(waiting);
        assert_eq!(value(&woken).as_deref(), Some("2"));
        assert!(cluster.now().since(written) < SECOND / 10);
        // When a client disconnects, its blocked query is removed.
        let given_up = cluster.call_in(at, "dc2", kv::Request::Get { key: "never".into(), read });
        cluster.run(SECOND);
        let blocked = |cluster: &Cluster| (11..=13).map(|n| cluster.agent(n).open_calls().0).sum::<usize>();
        assert_eq!(blocked(&cluster), 1);
        cluster.hang_up(given_up);
        cluster.run(SECOND);
        assert_eq!(blocked(&cluster), 0);
    }
}

#[test]
#[ignore = "slow"]
fn wait_time_gets_its_jitter_only_once_across_datacenters() {
    let mut cluster = joined_datacenters(2, |_| {});
    // Queries of one key would share a forwarded call, and thus its jitter.
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k"];
    for key in keys {
        assert_eq!(cluster.put_at(14, key, "1"), DONE);
    }
    let Ok(Response::KvEntries(read)) = cluster.ask_in(4, "dc2", get("k", Consistency::Default)) else { panic!() };
    let wait = SECOND * sweep(16, 32);
    let read = ReadOptions { index: read.meta.index, wait: Some(wait), ..ReadOptions::default() };
    let calls = keys.map(|key| cluster.call_in(4, "dc2", kv::Request::Get { key: key.into(), read: read.clone() }));
    cluster.run(wait + wait / 16 + SECOND / 10);
    for call in calls {
        assert_eq!(value(&cluster.take_reply(call).expect("the wait time is over").1).as_deref(), Some("1"));
    }
}

#[test]
fn restarted_server_does_not_pass_on_a_write_again() {
    let mut cluster = joined_datacenters(2, |_| {});
    cluster.record_messages();
    assert_eq!(cluster.ask_in(4, "dc2", put("k", "1")), DONE);
    let is_write = |body: &Body| matches!(body, Body::Forward(it) if it.call.request == put("k", "1").into());
    let mut sent = cluster.take_messages().into_iter().map(|(_, envelope)| envelope);
    let envelope = sent.rfind(|it| it.from == peer_id(4) && is_write(&it.body)).unwrap();
    assert_eq!(cluster.put_at(14, "k", "2"), DONE);

    let server = (1..=3).find(|n| peer_id(*n) == envelope.to).unwrap();
    cluster.restart(server);
    cluster.wait_for("the server reaches dc2", SECOND * 30, |cluster| {
        cluster.ask_in(server, "dc2", get("k", Consistency::Default)).is_ok()
    });
    cluster.input(server, Input::Packet(envelope.into()));
    cluster.run(SECOND * 2);
    assert_eq!(value(&cluster.ask(14, get("k", Consistency::Default))).as_deref(), Some("2"));
}

#[test]
#[ignore = "slow"]
fn unreachable_datacenter_is_reported_in_time() {
    let mut cluster = joined_datacenters(3, |_| {});
    assert_eq!(cluster.put_at(14, "k", "1"), DONE);
    (11..=14).for_each(|n| cluster.power_off(n));
    let blocking = ReadOptions { index: Index(1 << 40), ..ReadOptions::default() };
    for at in [4, 1] {
        let begun = cluster.now();
        let read = cluster.call_in(at, "dc2", get("k", Consistency::Default));
        let watch = cluster.call_in(at, "dc2", kv::Request::Get { key: "k".into(), read: blocking.clone() });
        let write = cluster.call_in(at, "dc2", put("k", "2"));
        for call in [read, watch] {
            assert_eq!(cluster.wait_for_reply(call), Err(Error::DatacenterUnreachable("dc2".to_owned())));
        }
        assert!(matches!(
            cluster.wait_for_reply(write),
            Err(Error::DatacenterSilent(name) | Error::DatacenterUnreachable(name)) if name == "dc2"
        ));
        assert!(cluster.now().since(begun) < SECOND * 10, "{:?}", cluster.now().since(begun));
        assert_eq!(cluster.put_at(at, "here", "1"), DONE, "this one is unharmed");
    }
    (11..=14).for_each(|n| cluster.restart(n));
    cluster.wait_for("it answers again", SECOND * 10, |cluster| {
        cluster
            .ask_in(4, "dc2", get("k", Consistency::Default))
            .is_ok_and(|read| value(&Ok(read)).as_deref() == Some("1"))
    });
}

#[test]
fn call_from_another_datacenter_is_not_forwarded_again() {
    let mut cluster = joined_datacenters(4, |_| {});
    let forward = |datacenter: Option<&str>, id, run| {
        let call = Call { datacenter: datacenter.map(str::to_owned), ..Call::new(put("k", "1")) };
        let body = Body::Forward(Forward { id: CallId(id), origin: 1, term: Term(0), run, call });
        Envelope {
            from: peer_id(11),
            to: peer_id(1),
            address: address(11),
            cluster: cluster_tag("dc2"),
            body,
            knows: Protocol::NEWEST,
            reads: Protocol::NEWEST,
        }
    };
    let dropped = |cluster: &Cluster| {
        cluster.notices().iter().filter(|(n, notice)| *n == 1 && matches!(notice, Notice::Dropped { .. })).count()
    };
    // The forwarded call has no target datacenter.
    cluster.input(1, Input::Packet(forward(None, 1, 0).into()));
    assert_eq!(dropped(&cluster), 1);
    // A write must carry the ID of the server's current run, so that it cannot be applied twice.
    cluster.record_messages();
    cluster.input(1, Input::Packet(forward(Some("dc1"), 4, 0).into()));
    let told = cluster.take_messages().into_iter().find_map(|(_, envelope)| match envelope.body {
        Body::ForwardReply { outcome: ForwardOutcome::OtherRun { named: 0, run }, .. } => Some(run),
        _ => None,
    });
    let run = told.expect("it tells its run");
    // The call targets the sender's datacenter, or a datacenter that does not exist.
    for (id, datacenter) in [(2, "dc2"), (3, "dc9")] {
        cluster.input(1, Input::Packet(forward(Some(datacenter), id, run).into()));
    }
    cluster.run(SECOND * 2);
    for at in [4, 14] {
        assert_eq!(value(&cluster.ask(at, get("k", Consistency::Default))), None);
    }
    cluster.input(1, Input::Packet(forward(Some("dc1"), 4, run).into()));
    cluster.run(SECOND * 2);
    assert_eq!(value(&cluster.ask(4, get("k", Consistency::Default))).as_deref(), Some("1"));
}

#[test]
#[ignore = "slow"]
fn agent_without_the_store_downloads_a_snapshot_in_chunks() {
    let mut cluster = joined_datacenters(8, |config| config.snapshots.piece_bytes = 100);
    for (at, text) in [(4, "here"), (14, "there")] {
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            assert_eq!(cluster.put_at(at, key, text), DONE);
        }
    }
    // Client agents have no store, and servers have only the store of their own datacenter.
    for (number, (at, datacenter, text)) in
        [(4, "dc1", "here"), (4, "dc2", "there"), (1, "dc2", "there"), (2, "dc2", "there")].into_iter().enumerate()
    {
        let save = snapshot::Request::Save { read: ReadOptions::default() };
        assert!(matches!(cluster.ask_in(at, datacenter, save), Err(Error::NoStateHere(_))), "{at}");
        let (id, mut decoder, mut is_last) = (Uuid::from_u128(number as u128), Decoder::new(), false);
        while !is_last {
            let request = snapshot::Request::Read { id, number: decoder.pieces(), read: ReadOptions::default() };
            let Ok(Response::SnapshotPiece(read)) = cluster.ask_in(at, datacenter, request) else { panic!("no piece") };
            decoder.feed(&read.value.bytes).unwrap();
            is_last = read.value.is_last;
        }
        assert!(decoder.pieces() > 8, "{}", decoder.pieces());
        let saved = decoder.finish().unwrap();
        let answer = saved.store.read(&get("h", Consistency::Stale)).expect("an answer");
        assert!(
            matches!(answer.reply, Ok(Response::KvEntries(read)) if read.value[0].value == text),
            "{at} {datacenter}"
        );
    }
    let gone = snapshot::Request::Read { id: Uuid::from_u128(99), number: 1, read: ReadOptions::default() };
    assert_eq!(cluster.ask_in(4, "dc2", gone), Err(Error::SnapshotGone));
}

#[test]
fn events_are_fired_in_their_target_datacenter() {
    let mut cluster = joined_datacenters(5, |_| {});
    let event = event::Event { name: "deploy".to_owned(), ..event::Event::default() };
    assert!(matches!(cluster.ask_in(4, "dc2", event::Request::Fire(event)), Ok(Response::Fired(_))));
    cluster.run(SECOND * 2);
    assert_eq!((cluster.heard(14), cluster.heard(4)), (vec!["deploy".to_owned()], vec![]));
}

#[test]
fn prepared_query_fails_over_to_another_datacenter() {
    let mut cluster = joined_datacenters(6, |_| {});
    let failover = Failover { nearest_n: 0, datacenters: Some(vec!["dc9".to_owned(), "dc2".to_owned()]) };
    let service = Service { service: "web".to_owned(), failover, ..Service::default() };
    let query = Query { name: "web".to_owned(), service, ..Query::default() };
    assert!(matches!(cluster.ask(4, prepared::Request::Create(Box::new(query))), Ok(Response::QueryCreated(_))));
    let execute = || prepared::Request::Execute {
        name: "web".to_owned(),
        limit: 0,
        near: None,
        agent: String::new(),
        client: None,
        read: ReadOptions::default(),
    };
    let found = |cluster: &mut Cluster| match cluster.ask(4, execute()) {
        Ok(Response::Executed(read)) => (read.value.instances.len(), read.value.datacenter, read.value.failovers),
        other => panic!("{other:?}"),
    };
    assert_eq!(found(&mut cluster), (0, "dc1".to_owned(), 1));
    let registration = |node: &str| {
        let (name, address) = (node.to_owned(), "10.0.0.99".to_owned());
        let service = catalog::Service { name: "web".to_owned(), ..catalog::Service::default() };
        catalog::Registration {
            node: catalog::Node { name, address, ..catalog::Node::default() },
            service: Some(service),
            ..catalog::Registration::default()
        }
    };
    assert_eq!(cluster.ask_in(4, "dc2", catalog::Request::Register(Box::new(registration("far")))), DONE);
    assert_eq!(found(&mut cluster), (1, "dc2".to_owned(), 1));
    assert_eq!(cluster.ask(4, catalog::Request::Register(Box::new(registration("near")))), DONE);
    assert_eq!(found(&mut cluster), (1, "dc1".to_owned(), 0));
}

#[test]
fn keys_are_changed_in_all_pools() {
    const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
    const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
    let key = lictor_core::keyring::parse_key(OLD).unwrap();
    let mut cluster = joined_datacenters(7, |config| config.gossip.encryption.key = Some(key.clone()));
    let mut operate = |request: keyring::Request| match cluster.ask(4, request) {
        Ok(Response::Keyrings(rings)) => rings,
        other => panic!("{other:?}"),
    };
    for request in [
        keyring::Request::Install(NEW.to_owned()),
        keyring::Request::Use(NEW.to_owned()),
        keyring::Request::Remove(OLD.to_owned()),
        keyring::Request::List,
    ] {
        let rings = operate(request.clone());
        let pools: Vec<_> = rings.iter().map(|ring| (ring.wan, ring.datacenter.as_str(), ring.nodes)).collect();
        assert_eq!(pools, [(true, "dc1", 6), (false, "dc1", 4), (false, "dc2", 4)], "{request:?}");
        assert!(rings.iter().all(|ring| ring.error().is_none()), "{request:?}: {rings:?}");
        if request == keyring::Request::List {
            assert!(
                rings.iter().all(|ring| ring.keys.keys().eq([NEW])),
                "{:?}",
                rings.iter().map(|ring| &ring.keys).collect::<Vec<_>>()
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn keys_are_changed_in_all_datacenters_or_in_none() {
    const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
    const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
    let key = lictor_core::keyring::parse_key(OLD).unwrap();
    let mut cluster = joined_datacenters(8, |config| config.gossip.encryption.key = Some(key.clone()));
    let operate = |cluster: &mut Cluster, request: keyring::Request| match cluster.ask(2, request) {
        Ok(Response::Keyrings(rings)) => rings,
        other => panic!("{other:?}"),
    };
    assert!(operate(&mut cluster, keyring::Request::Install(NEW.to_owned())).iter().all(|ring| ring.error().is_none()));
    // A client agent in one of the datacenters cannot persist its keyring. In one case, the failure occurs before any
    // keyring has changed. In the other case, it occurs after the other datacenter has changed its keyring.
    for (full, datacenter) in [(14, "dc2"), (4, "dc1")] {
        cluster.fill_disk(full, true);
        for request in [keyring::Request::Use(NEW.to_owned()), keyring::Request::Remove(NEW.to_owned())] {
            let rings = operate(&mut cluster, request.clone());
            let failed: Vec<_> = rings.iter().filter(|ring| ring.error().is_some()).collect();
            assert_eq!((failed.len(), failed[0].datacenter.as_str()), (1, datacenter), "{request:?}: {rings:?}");
            assert!(failed[0].errors.keys().eq([&format!("n{full}")]), "{rings:?}");
            for (n, agent) in cluster.agents() {
                for gossip in [Some(agent.gossip()), agent.wan()].into_iter().flatten() {
                    let ring = &gossip.encryption().unwrap().keyring;
                    assert_eq!((ring.primary(), ring.keys().len()), (&key, 2), "agent {n} after {request:?}");
                }
            }
        }
        cluster.fill_disk(full, false);
        cluster.run(SECOND * 10);
    }
    assert!(operate(&mut cluster, keyring::Request::Use(NEW.to_owned())).iter().all(|ring| ring.error().is_none()));
}
