//! Encrypted gossip: keys from the configuration and the disk, and their replacement while the cluster works.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{Consistency, Response, agent};
use lictor_core::config::Config;
use lictor_core::gossip::message::{Message, PushPull, Record};
use lictor_core::gossip::packet::{self, Malformed};
use lictor_core::gossip::{Name, Profile, State, Status, Tags};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::io::{Input, Notice, PoolEvent};
use lictor_core::keyring::{LOCAL, REMOTE, parse_key};
use lictor_core::time::Duration;

use crate::world::{DONE, SECOND, World, client, expecting_server, get, gossip_address, server, value};

const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";

fn encrypted(mut config: Config, key: &str) -> Config {
    config.gossip.encryption.key = Some(parse_key(key).unwrap());
    config
}

/// Three servers and two clients, with an encrypted pool.
fn cluster(seed: u64) -> World {
    let mut world = World::new(seed);
    for n in 1..=5 {
        let config = if n <= 3 { expecting_server(n, 3) } else { client(n) };
        world.start(encrypted(config, OLD));
        if n > 1 {
            world.join(n, 1);
        }
    }
    world.wait_for("all know each other", SECOND * 20, |world| {
        world.leader().is_some() && world.agents().all(|(_, agent)| agent.gossip().live() == 5)
    });
    world.notices.clear();
    world
}

impl World {
    /// Carries out an operation on the keyrings. Returns the result in the pool of all datacenters, and in the datacenter's.
    fn operate(&mut self, n: u64, request: Request) -> (Ring, Ring) {
        match self.ask(n, request) {
            Ok(Response::Keyrings(rings)) => {
                let [wan, lan] = <[Ring; 2]>::try_from(rings).unwrap();
                assert!(wan.wan && !lan.wan && wan.nodes <= 1);
                (wan, lan)
            }
            other => panic!("{other:?}"),
        }
    }

    fn failures(&self) -> usize {
        self.notices.iter().filter(|(_, notice)| matches!(notice, Notice::Pool(PoolEvent::Failed { .. }))).count()
    }
}

fn keys(pairs: &[(&str, usize)]) -> BTreeMap<String, usize> {
    pairs.iter().map(|(key, nodes)| ((*key).to_owned(), *nodes)).collect()
}

#[test]
fn keys_are_replaced_while_packets_are_lost() {
    let mut world = cluster(1);
    world.network.drop_rate = 8;
    world.network.duplicate_rate = 5;
    // Two servers that cannot reach each other, while both reach the others.
    world.network.partition(&[2], &[3]);
    for (round, (old, new)) in [(OLD, NEW), (NEW, OLD), (OLD, NEW)].into_iter().enumerate() {
        // Any agent takes the request: those that are no servers pass it on.
        let at = [1, 4, 5][round];
        for request in [Request::Install(new.to_owned()), Request::Use(new.to_owned()), Request::Remove(old.to_owned())]
        {
            let (wan, lan) = self::retry(&mut world, at, &request);
            assert_eq!((wan.error(), lan.error(), lan.nodes), (None, None, 5), "{request:?}");
            world.run(SECOND * 3);
        }
        world.network.heal();
        let (wan, lan) = world.operate(1, Request::List);
        assert_eq!((wan.keys, lan.keys), (keys(&[(new, 1)]), keys(&[(new, 5)])));
    }
    world.run(SECOND * 60);
    assert_eq!(world.failures(), 0, "{:#?}", world.notices);
}

/// Repeats an operation until all members have answered, as an operator does.
fn retry(world: &mut World, at: u64, request: &Request) -> (Ring, Ring) {
    for _ in 0..3 {
        let (wan, lan) = world.operate(at, request.clone());
        if lan.error().is_none() {
            return (wan, lan);
        }
    }
    world.operate(at, request.clone())
}

#[test]
fn changed_keyring_survives_a_crash() {
    let mut world = cluster(2);
    for n in 1..=5 {
        assert_eq!((world.files(n).contains(LOCAL), world.files(n).contains(REMOTE)), (true, n <= 3));
    }
    for request in [Request::Install(NEW.to_owned()), Request::Use(NEW.to_owned()), Request::Remove(OLD.to_owned())] {
        assert_eq!(world.operate(3, request).1.error(), None);
        // Whoever has answered has it on the disk.
        world.crash(2);
        world.crash(5);
        world.run(SECOND);
        world.restart(2);
        world.restart(5);
        world.wait_for("they are back", SECOND * 20, |world| {
            world.agents().all(|(_, agent)| agent.gossip().live() == 5)
        });
    }
    assert_eq!(world.operate(1, Request::List).1.keys, keys(&[(NEW, 5)]));
    let unused = PoolEvent::KeyUnused { file: LOCAL };
    assert_eq!([1, 2, 5].map(|n| world.pool_events(n).contains(&unused)), [false, true, true]);
    assert_eq!(world.put(4, "k", "v"), DONE);
    assert_eq!(value(&world.ask(5, get("k", Consistency::Default))).as_deref(), Some("v"));
}

#[test]
fn agent_with_another_key_stays_out_and_both_sides_say_why() {
    let mut world = cluster(3);
    world.start(encrypted(server(6), NEW));
    world.start(server(7));
    for n in [6, 7] {
        let addresses = vec![gossip_address(1).to_string()];
        let error = world.ask(n, agent::Request::Join { addresses, wan: false }).unwrap_err().to_string();
        assert!(error.contains("another gossip encryption key"), "{error}");
        assert_eq!(world.agent(n).gossip().live(), 1);
    }
    let refused = |n, reason| PoolEvent::RefusedAgent { from: gossip_address(n).ip(), reason };
    let expected = [refused(6, Malformed::Undecryptable), refused(7, Malformed::Unencrypted)];
    let mut events = world.pool_events(1);
    events.retain(|event| matches!(event, PoolEvent::RefusedAgent { .. }));
    assert_eq!(events, expected);
    assert_eq!(world.agent(1).gossip().live(), 5);
}

#[test]
fn keys_that_are_not_keys_reach_nobody() {
    let mut world = cluster(4);
    for (key, why) in [("bad", "illegal base64 data at input byte 0"), ("YWJj", "key size must be 16, 24 or 32 bytes")]
    {
        let (wan, lan) = world.operate(1, Request::Install(key.to_owned()));
        assert_eq!((wan.error().as_deref(), lan.error().as_deref()), (Some(why), Some(why)));
    }
    let (wan, lan) = world.operate(1, Request::Use(NEW.to_owned()));
    assert_eq!(wan.errors["n1.dc1"], "Requested key is not in the keyring");
    assert_eq!(lan.error().as_deref(), Some("5/5 nodes reported failure"));
}

#[test]
fn invented_members_do_not_fill_the_catalog() {
    let mut world = World::three_servers(5);
    let leader = world.leader().unwrap();
    let record = |n: u16| Record {
        name: Name::from(format!("ghost{n}").as_str()),
        incarnation: Incarnation(1),
        state: State::Alive,
        profile: Profile { address: ([10, 9, 0, 1], 1 + n).into(), tags: Arc::new(Tags::new()) },
        age: Duration::ZERO,
        intent: None,
    };
    let state = PushPull {
        seq: 1,
        is_reply: false,
        from: Name::from("ghost0"),
        reply_to: gossip_address(99),
        clock: LamportTime(1),
        event_clock: LamportTime(1),
        members: (0..5000).map(record).collect(),
        events: Vec::new(),
    };
    let mut packer = packet::Packer::new(crc32c::crc32c(b"lan:dc1"), packet::MAX_STREAM_BYTES);
    assert!(packer.push(&packet::encode(&Message::PushPull(Box::new(state)))));
    world.input(leader, Input::Stream { from: gossip_address(99), bytes: packer.finish() });
    world.run(SECOND * 20);
    let members = world.agent(leader).gossip().members().count();
    assert!(members <= 3 + 65 && world.catalog().len() <= 3 + 65, "{members} members, {} nodes", world.catalog().len());
    let servers = world.agent(leader).gossip().members().filter(|member| member.name.as_str().starts_with('n'));
    assert!(servers.into_iter().all(|member| member.status() == Status::Alive));
}

/// The number of hosts whose agents encrypt with a key.
fn users(world: &World, key: &str) -> usize {
    let key = parse_key(key).unwrap();
    world.agents().filter(|(_, agent)| *agent.gossip().encryption().unwrap().keyring.primary() == key).count()
}

#[test]
fn member_that_has_failed_is_named_by_every_command() {
    let mut world = cluster(6);
    assert_eq!(world.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    world.crash(3);
    world.wait_for("the others notice", SECOND * 60, |world| {
        world.agents().all(|(_, agent)| agent.gossip().member("n3").unwrap().status() == Status::Failed)
    });
    for request in [Request::Use(NEW.to_owned()), Request::Remove(NEW.to_owned()), Request::Install(NEW.to_owned())] {
        // A client agent asks a server, and waits for as long as it takes.
        let (_, lan) = world.operate(5, request.clone());
        assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n3"], "{request:?}");
        assert_eq!(lan.error().as_deref(), Some("1/5 nodes reported failure"));
    }
    let (_, lan) = world.operate(2, Request::List);
    assert_eq!((lan.keys, lan.nodes), (keys(&[(OLD, 4), (NEW, 4)]), 5));
    assert_eq!(users(&world, OLD), 4);
    world.restart(3);
    world.wait_for("it is back", SECOND * 60, |world| world.agents().all(|(_, agent)| agent.gossip().live() == 5));
    assert_eq!(world.operate(2, Request::Use(NEW.to_owned())).1.error(), None);
    assert_eq!(users(&world, NEW), 5);
}

#[test]
fn restarted_agent_changes_no_keys_alone() {
    let mut world = cluster(7);
    assert_eq!(world.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    world.run(SECOND * 2);
    for round in 0..2 {
        world.crash(2);
        world.isolate(2);
        world.restart(2);
        let (_, lan) = world.operate(2, Request::Use(NEW.to_owned()));
        assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n1", "n3", "n4", "n5"], "round {round}");
        assert_eq!(users(&world, OLD), 5);
        // The next time, it knows them as failed.
        world.run(SECOND * 60);
    }
    world.network.heal();
    world.wait_for("it is back", SECOND * 90, |world| world.agents().all(|(_, agent)| agent.gossip().live() == 5));
    assert_eq!(world.operate(2, Request::Use(NEW.to_owned())).1.error(), None);
}

#[test]
fn change_that_a_full_disk_refuses_is_taken_back() {
    let mut world = cluster(8);
    assert_eq!(world.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    world.fill_disk(4, true);
    let (_, lan) = world.operate(1, Request::Use(NEW.to_owned()));
    assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n4"]);
    assert!(lan.errors["n4"].starts_with("no space left on the disk"), "{lan:?}");
    assert_eq!(users(&world, OLD), 5);
    let (_, lan) = world.operate(1, Request::Remove(NEW.to_owned()));
    assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n4"]);
    world.fill_disk(4, false);
    world.run(SECOND * 10);
    assert_eq!(world.operate(3, Request::List).1.keys, keys(&[(OLD, 5), (NEW, 5)]));
    for request in [Request::Use(NEW.to_owned()), Request::Remove(OLD.to_owned())] {
        assert_eq!(world.operate(1, request).1.error(), None);
    }
}

#[test]
fn key_that_never_worked_can_be_corrected_in_the_configuration() {
    let mut world = World::new(7);
    world.start(encrypted(server(1), NEW));
    world.start(encrypted(client(2), OLD));
    world.join(2, 1);
    world.run(SECOND * 10);
    assert_eq!(world.agent(2).gossip().live(), 1);
    assert!(!world.files(2).contains(LOCAL));
    world.start(encrypted(client(2), NEW));
    world.join(2, 1);
    world.wait_for("they meet", SECOND * 20, |world| world.agent(2).gossip().live() == 2);
    world.run(SECOND * 5);
    assert!(world.files(2).contains(LOCAL) && world.files(1).contains(LOCAL));
    // What has worked counts from now on.
    world.start(encrypted(client(2), OLD));
    world.join(2, 1);
    world.wait_for("they meet again", SECOND * 20, |world| world.agent(2).gossip().live() == 2);
}
