//! Calls to other datacenters.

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
use uuid::Uuid;

use super::neighbours;
use crate::world::{DONE, SECOND, World, address, get, peer_id, put, value};

#[test]
fn calls_reach_the_datacenter_that_they_name() {
    let mut world = neighbours(1, |_| {});
    // A client agent, the leader and followers.
    for (at, key) in [(4, "a"), (1, "b"), (2, "c"), (3, "d")] {
        assert_eq!(world.ask_in(at, "dc2", put(key, "there")), DONE, "{at}");
        for consistency in [Consistency::Default, Consistency::Consistent] {
            assert_eq!(value(&world.ask_in(at, "dc2", get(key, consistency))).as_deref(), Some("there"));
            assert_eq!(value(&world.ask(14, get(key, consistency))).as_deref(), Some("there"));
            assert_eq!(value(&world.ask(at, get(key, consistency))), None, "it is not here");
        }
        world.run(SECOND);
        assert_eq!(value(&world.ask_in(at, "dc2", get(key, Consistency::Stale))).as_deref(), Some("there"));
        assert_eq!(world.ask_in(at, "dc9", put(key, "lost")), Err(Error::NoPathToDatacenter));
    }
}

#[test]
fn first_write_after_restarts_in_the_other_datacenter_succeeds() {
    for seed in 0..3 {
        let mut world = neighbours(seed, |_| {});
        for restarted in 11..=13 {
            (1..=4).for_each(|at| assert_eq!(world.ask_in(at, "dc2", put("k", "1")), DONE, "seed {seed}, at {at}"));
            world.crash(restarted);
            world.restart(restarted);
            world.run(SECOND * 5);
        }
        (1..=4).for_each(|at| assert_eq!(world.ask_in(at, "dc2", put("k", "2")), DONE, "seed {seed}, at {at}"));
    }
}

#[test]
fn blocked_query_wakes_across_datacenters() {
    let mut world = neighbours(2, |_| {});
    for at in [4, 2] {
        assert_eq!(world.put(14, "k", "1"), DONE);
        let Ok(Response::KvEntries(read)) = world.ask_in(at, "dc2", get("k", Consistency::Default)) else { panic!() };
        let read = ReadOptions { index: read.meta.index, ..ReadOptions::default() };
        let waiting = world.call_in(at, "dc2", kv::Request::Get { key: "k".into(), read: read.clone() });
        // Longer than any call waits for an answer.
        world.run(SECOND * 60);
        assert!(!world.has_reply(waiting));
        let written = world.now;
        assert_eq!(world.put(14, "k", "2"), DONE);
        let woken = world.wait_for_reply(waiting);
        assert_eq!(value(&woken).as_deref(), Some("2"));
        assert!(world.now.since(written) < SECOND / 10);
        // Whoever hangs up leaves nothing behind.
        let given_up = world.call_in(at, "dc2", kv::Request::Get { key: "never".into(), read });
        world.run(SECOND);
        let blocked = |world: &World| (11..=13).map(|n| world.agent(n).open_calls().0).sum::<usize>();
        assert_eq!(blocked(&world), 1);
        world.input(at, Input::Hangup { id: given_up });
        world.run(SECOND);
        assert_eq!(blocked(&world), 0);
    }
}

#[test]
fn unreachable_datacenter_is_named_in_time() {
    let mut world = neighbours(3, |_| {});
    assert_eq!(world.put(14, "k", "1"), DONE);
    (11..=14).for_each(|n| world.crash(n));
    let blocking = ReadOptions { index: Index(1 << 40), ..ReadOptions::default() };
    for at in [4, 1] {
        let begun = world.now;
        let read = world.call_in(at, "dc2", get("k", Consistency::Default));
        let watch = world.call_in(at, "dc2", kv::Request::Get { key: "k".into(), read: blocking.clone() });
        let write = world.call_in(at, "dc2", put("k", "2"));
        for call in [read, watch] {
            assert_eq!(world.wait_for_reply(call), Err(Error::DatacenterUnreachable("dc2".to_owned())));
        }
        assert!(matches!(
            world.wait_for_reply(write),
            Err(Error::DatacenterSilent(name) | Error::DatacenterUnreachable(name)) if name == "dc2"
        ));
        assert!(world.now.since(begun) < SECOND * 10, "{:?}", world.now.since(begun));
        assert_eq!(world.put(at, "here", "1"), DONE, "this one is unharmed");
    }
    (11..=14).for_each(|n| world.restart(n));
    world.wait_for("it answers again", SECOND * 10, |world| {
        world
            .ask_in(4, "dc2", get("k", Consistency::Default))
            .is_ok_and(|read| value(&Ok(read)).as_deref() == Some("1"))
    });
}

#[test]
fn call_from_another_datacenter_goes_no_further() {
    let mut world = neighbours(4, |_| {});
    let forward = |datacenter: Option<&str>, id, run| {
        let call = Call { datacenter: datacenter.map(str::to_owned), ..Call::new(put("k", "1")) };
        let body = Body::Forward(Forward { id: CallId(id), origin: 1, term: Term(0), run, call });
        Envelope {
            from: peer_id(11),
            to: peer_id(1),
            address: address(11),
            cluster: cluster_tag("dc2"),
            body,
            knows: Protocol::default(),
            reads: Protocol::default(),
        }
    };
    let dropped = |world: &World| {
        world.notices.iter().filter(|(n, notice)| *n == 1 && matches!(notice, Notice::Dropped { .. })).count()
    };
    // It names no datacenter.
    world.input(1, Input::Message(forward(None, 1, 0)));
    assert_eq!(dropped(&world), 1);
    // A write must name the run that does it, so that none is done twice.
    world.network.recorded = Some(Vec::new());
    world.input(1, Input::Message(forward(Some("dc1"), 4, 0)));
    let told = world.network.recorded.take().unwrap().into_iter().find_map(|(_, envelope)| match envelope.body {
        Body::ForwardReply { outcome: ForwardOutcome::OtherRun { named: 0, run }, .. } => Some(run),
        _ => None,
    });
    let run = told.expect("it tells its run");
    // It names its sender's datacenter, or one that does not exist.
    for (id, datacenter) in [(2, "dc2"), (3, "dc9")] {
        world.input(1, Input::Message(forward(Some(datacenter), id, run)));
    }
    world.run(SECOND * 2);
    for at in [4, 14] {
        assert_eq!(value(&world.ask(at, get("k", Consistency::Default))), None);
    }
    world.input(1, Input::Message(forward(Some("dc1"), 4, run)));
    world.run(SECOND * 2);
    assert_eq!(value(&world.ask(4, get("k", Consistency::Default))).as_deref(), Some("1"));
}

#[test]
fn state_is_read_piece_by_piece_where_there_is_none() {
    let mut world = neighbours(8, |config| config.snapshots.piece_bytes = 100);
    for (at, text) in [(4, "here"), (14, "there")] {
        for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
            assert_eq!(world.put(at, key, text), DONE);
        }
    }
    // Client agents have no state, and servers not that of another datacenter.
    for (number, (at, datacenter, text)) in
        [(4, "dc1", "here"), (4, "dc2", "there"), (1, "dc2", "there"), (2, "dc2", "there")].into_iter().enumerate()
    {
        let save = snapshot::Request::Save { read: ReadOptions::default() };
        assert!(matches!(world.ask_in(at, datacenter, save), Err(Error::NoStateHere(_))), "{at}");
        let (id, mut decoder, mut is_last) = (Uuid::from_u128(number as u128), Decoder::new(), false);
        while !is_last {
            let request = snapshot::Request::Read { id, number: decoder.pieces(), read: ReadOptions::default() };
            let Ok(Response::SnapshotPiece(read)) = world.ask_in(at, datacenter, request) else { panic!("no piece") };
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
    assert_eq!(world.ask_in(4, "dc2", gone), Err(Error::SnapshotGone));
}

#[test]
fn events_are_fired_where_they_are_meant_for() {
    let mut world = neighbours(5, |_| {});
    let event = event::Event { name: "deploy".to_owned(), ..event::Event::default() };
    assert!(matches!(world.ask_in(4, "dc2", event::Request::Fire(event)), Ok(Response::Fired(_))));
    world.run(SECOND * 2);
    assert_eq!((world.heard(14), world.heard(4)), (vec!["deploy".to_owned()], vec![]));
}

#[test]
fn prepared_query_finds_its_service_elsewhere() {
    let mut world = neighbours(6, |_| {});
    let failover = Failover { nearest_n: 0, datacenters: Some(vec!["dc9".to_owned(), "dc2".to_owned()]) };
    let service = Service { service: "web".to_owned(), failover, ..Service::default() };
    let query = Query { name: "web".to_owned(), service, ..Query::default() };
    assert!(matches!(world.ask(4, prepared::Request::Create(Box::new(query))), Ok(Response::QueryCreated(_))));
    let execute = || prepared::Request::Execute {
        name: "web".to_owned(),
        limit: 0,
        near: None,
        agent: String::new(),
        client: None,
        read: ReadOptions::default(),
    };
    let found = |world: &mut World| match world.ask(4, execute()) {
        Ok(Response::Executed(read)) => (read.value.instances.len(), read.value.datacenter, read.value.failovers),
        other => panic!("{other:?}"),
    };
    assert_eq!(found(&mut world), (0, "dc1".to_owned(), 1));
    let registration = |node: &str| {
        let (name, address) = (node.to_owned(), "10.0.0.99".to_owned());
        let service = catalog::Service { name: "web".to_owned(), ..catalog::Service::default() };
        catalog::Registration {
            node: catalog::Node { name, address, ..catalog::Node::default() },
            service: Some(service),
            ..catalog::Registration::default()
        }
    };
    assert_eq!(world.ask_in(4, "dc2", catalog::Request::Register(Box::new(registration("far")))), DONE);
    assert_eq!(found(&mut world), (1, "dc2".to_owned(), 1));
    assert_eq!(world.ask(4, catalog::Request::Register(Box::new(registration("near")))), DONE);
    assert_eq!(found(&mut world), (1, "dc1".to_owned(), 0));
}

#[test]
fn keys_are_changed_in_all_pools() {
    const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
    const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
    let key = lictor_core::keyring::parse_key(OLD).unwrap();
    let mut world = neighbours(7, |config| config.gossip.encryption.key = Some(key.clone()));
    let mut operate = |request: keyring::Request| match world.ask(4, request) {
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
fn keys_are_changed_in_all_datacenters_or_in_none() {
    const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
    const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
    let key = lictor_core::keyring::parse_key(OLD).unwrap();
    let mut world = neighbours(8, |config| config.gossip.encryption.key = Some(key.clone()));
    let operate = |world: &mut World, request: keyring::Request| match world.ask(2, request) {
        Ok(Response::Keyrings(rings)) => rings,
        other => panic!("{other:?}"),
    };
    assert!(operate(&mut world, keyring::Request::Install(NEW.to_owned())).iter().all(|ring| ring.error().is_none()));
    // A client agent of either datacenter cannot write its keyring down: the one is asked before we change anything, the other after the
    // other datacenter has.
    for (full, datacenter) in [(14, "dc2"), (4, "dc1")] {
        world.fill_disk(full, true);
        for request in [keyring::Request::Use(NEW.to_owned()), keyring::Request::Remove(NEW.to_owned())] {
            let rings = operate(&mut world, request.clone());
            let failed: Vec<_> = rings.iter().filter(|ring| ring.error().is_some()).collect();
            assert_eq!((failed.len(), failed[0].datacenter.as_str()), (1, datacenter), "{request:?}: {rings:?}");
            assert!(failed[0].errors.keys().eq([&format!("n{full}")]), "{rings:?}");
            for (n, agent) in world.agents() {
                for gossip in [Some(agent.gossip()), agent.wan()].into_iter().flatten() {
                    let ring = &gossip.encryption().unwrap().keyring;
                    assert_eq!((ring.primary(), ring.keys().len()), (&key, 2), "agent {n} after {request:?}");
                }
            }
        }
        world.fill_disk(full, false);
        world.run(SECOND * 10);
    }
    assert!(operate(&mut world, keyring::Request::Use(NEW.to_owned())).iter().all(|ring| ring.error().is_none()));
}
