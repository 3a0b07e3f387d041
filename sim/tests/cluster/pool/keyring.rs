//! Tests of encrypted gossip: loading keys from the configuration and from disk, and rotating keys in a running
//! cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{Consistency, Response, agent};
use lictor_core::config::Config;
use lictor_core::gossip::message::{Message, PushPull, Record};
use lictor_core::gossip::packet::{self, Malformed};
use lictor_core::gossip::{Name, Profile, State, Status, Tags};
use lictor_core::id::{CallId, Incarnation, LamportTime};
use lictor_core::io::{Input, Notice, PoolEvent};
use lictor_core::keyring::{LOCAL, REMOTE, parse_key};
use lictor_core::rpc::Body;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::{gossip_address, peer_id, server};
use lictor_tests::sweep;

use crate::quiet::{client, expecting_server, three_servers};
use crate::support::{ClusterExt as _, DONE, SECOND, get, value};

const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";

fn encrypted(mut config: Config, key: &str) -> Config {
    config.gossip.encryption.key = Some(parse_key(key).unwrap());
    config
}

/// Starts three servers and two client agents with encrypted gossip.
fn start_cluster(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    for n in 1..=5 {
        let config = if n <= 3 { expecting_server(n, 3) } else { client(n) };
        cluster.start(encrypted(config, OLD));
        if n > 1 {
            cluster.join(n, 1);
        }
    }
    cluster.wait_for("all know each other", SECOND * 20, |cluster| {
        cluster.leader().is_some() && cluster.agents().all(|(_, agent)| agent.gossip().live() == 5)
    });
    cluster.clear_notices();
    cluster
}

/// Helpers for running keyring operations and observing their effects.
trait Keyrings {
    /// Runs a keyring operation. Returns the results for the WAN pool and the LAN pool.
    fn operate(&mut self, n: u64, request: Request) -> (Ring, Ring);

    fn failures(&self) -> usize;
}

impl Keyrings for Cluster {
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
        self.notices().iter().filter(|(_, notice)| matches!(notice, Notice::Pool(PoolEvent::Failed { .. }))).count()
    }
}

fn keys(pairs: &[(&str, usize)]) -> BTreeMap<String, usize> {
    pairs.iter().map(|(key, nodes)| ((*key).to_owned(), *nodes)).collect()
}

#[test]
#[ignore = "slow"]
fn key_rotation_succeeds_despite_packet_loss() {
    let mut cluster = start_cluster(1);
    cluster.set_packet_loss(8);
    cluster.set_packet_duplication(5);
    // Two servers cannot reach each other, but both reach all other agents.
    cluster.partition(&[2], &[3]);
    for (round, (old, new)) in [(OLD, NEW), (NEW, OLD), (OLD, NEW)].into_iter().enumerate() {
        // Any agent accepts the request. Client agents forward it.
        let at = [1, 4, 5][round];
        for request in [Request::Install(new.to_owned()), Request::Use(new.to_owned()), Request::Remove(old.to_owned())]
        {
            let (wan, lan) = self::retry(&mut cluster, at, &request);
            assert_eq!((wan.error(), lan.error(), lan.nodes), (None, None, 5), "{request:?}");
            cluster.run(SECOND * 3);
        }
        cluster.heal();
        let (wan, lan) = cluster.operate(1, Request::List);
        assert_eq!((wan.keys, lan.keys), (keys(&[(new, 1)]), keys(&[(new, 5)])));
    }
    cluster.run(SECOND * sweep(20, 60));
    assert_eq!(cluster.failures(), 0, "{:#?}", cluster.notices());
}

/// Retries an operation until all members respond, as an operator would. Gives up after four attempts.
fn retry(cluster: &mut Cluster, at: u64, request: &Request) -> (Ring, Ring) {
    for _ in 0..3 {
        let (wan, lan) = cluster.operate(at, request.clone());
        if lan.error().is_none() {
            return (wan, lan);
        }
    }
    cluster.operate(at, request.clone())
}

#[test]
fn changed_keyring_survives_a_crash() {
    let mut cluster = start_cluster(2);
    for n in 1..=5 {
        assert_eq!((cluster.has_file(n, LOCAL), cluster.has_file(n, REMOTE)), (true, n <= 3));
    }
    for request in [Request::Install(NEW.to_owned()), Request::Use(NEW.to_owned()), Request::Remove(OLD.to_owned())] {
        assert_eq!(cluster.operate(3, request).1.error(), None);
        // Every agent that answered has persisted the keyring.
        cluster.power_off(2);
        cluster.power_off(5);
        cluster.run(SECOND);
        cluster.restart(2);
        cluster.restart(5);
        cluster.wait_for("they are back", SECOND * 20, |cluster| {
            cluster.agents().all(|(_, agent)| agent.gossip().live() == 5)
        });
    }
    assert_eq!(cluster.operate(1, Request::List).1.keys, keys(&[(NEW, 5)]));
    let unused = PoolEvent::KeyUnused { file: LOCAL };
    assert_eq!([1, 2, 5].map(|n| cluster.pool_events(n).contains(&unused)), [false, true, true]);
    assert_eq!(cluster.put_at(4, "k", "v"), DONE);
    assert_eq!(value(&cluster.ask(5, get("k", Consistency::Default))).as_deref(), Some("v"));
}

#[test]
fn agent_with_a_different_key_cannot_join_and_both_sides_report_it() {
    let mut cluster = start_cluster(3);
    cluster.start(encrypted(server(6), NEW));
    cluster.start(server(7));
    for n in [6, 7] {
        let addresses = vec![gossip_address(1).to_string()];
        let error = cluster.ask(n, agent::Request::Join { addresses, wan: false }).unwrap_err().to_string();
        assert!(error.contains("gossip encryption key differs"), "{error}");
        assert_eq!(cluster.agent(n).gossip().live(), 1);
    }
    let refused = |n, reason| PoolEvent::RefusedAgent { from: gossip_address(n).ip(), reason };
    let expected = [refused(6, Malformed::Undecryptable), refused(7, Malformed::Unencrypted)];
    let mut events = cluster.pool_events(1);
    events.retain(|event| matches!(event, PoolEvent::RefusedAgent { .. }));
    assert_eq!(events, expected);
    assert_eq!(cluster.agent(1).gossip().live(), 5);
}

#[test]
fn invalid_and_unknown_keys_are_rejected() {
    let mut cluster = start_cluster(4);
    for (key, why) in [("bad", "illegal base64 data at input byte 0"), ("YWJj", "key size must be 16, 24 or 32 bytes")]
    {
        let (wan, lan) = cluster.operate(1, Request::Install(key.to_owned()));
        assert_eq!((wan.error().as_deref(), lan.error().as_deref()), (Some(why), Some(why)));
    }
    let (wan, lan) = cluster.operate(1, Request::Use(NEW.to_owned()));
    assert_eq!(wan.errors["n1.dc1"], "Requested key is not in the keyring");
    assert_eq!(lan.error().as_deref(), Some("5/5 nodes reported failure"));
}

#[test]
fn forged_members_do_not_flood_the_catalog() {
    let mut cluster = three_servers(5);
    let leader = cluster.leader().unwrap();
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
        reply_to: gossip_address(60),
        clock: LamportTime(1),
        event_clock: LamportTime(1),
        members: (0..5000).map(record).collect(),
        events: Vec::new(),
    };
    let mut packer = packet::Packer::new(crc32c::crc32c(b"lan:dc1"), packet::MAX_STREAM_BYTES);
    assert!(packer.push(&packet::encode(&Message::PushPull(Box::new(state)))));
    cluster.input(leader, Input::Stream { from: gossip_address(60), bytes: packer.finish() });
    cluster.run(SECOND * 20);
    let members = cluster.agent(leader).gossip().members().count();
    assert!(
        members <= 3 + 65 && cluster.catalog().len() <= 3 + 65,
        "{members} members, {} nodes",
        cluster.catalog().len()
    );
    let servers = cluster.agent(leader).gossip().members().filter(|member| member.name.as_str().starts_with('n'));
    assert!(servers.into_iter().all(|member| member.status() == Status::Alive));
}

/// Returns the number of agents whose primary key is `key`.
fn users(cluster: &Cluster, key: &str) -> usize {
    let key = parse_key(key).unwrap();
    cluster.agents().filter(|(_, agent)| *agent.gossip().encryption().unwrap().keyring.primary() == key).count()
}

#[test]
fn every_keyring_change_reports_a_failed_member() {
    let mut cluster = start_cluster(6);
    assert_eq!(cluster.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    cluster.power_off(3);
    cluster.wait_for("the others notice", SECOND * 60, |cluster| {
        cluster.agents().all(|(_, agent)| agent.gossip().member("n3").unwrap().status() == Status::Failed)
    });
    for request in [Request::Use(NEW.to_owned()), Request::Remove(NEW.to_owned()), Request::Install(NEW.to_owned())] {
        // The client agent forwards the request to a server and waits for the complete result.
        let (_, lan) = cluster.operate(5, request.clone());
        assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n3"], "{request:?}");
        assert_eq!(lan.error().as_deref(), Some("1/5 nodes reported failure"));
    }
    let (_, lan) = cluster.operate(2, Request::List);
    assert_eq!((lan.keys, lan.nodes), (keys(&[(OLD, 4), (NEW, 4)]), 5));
    assert_eq!(users(&cluster, OLD), 4);
    cluster.restart(3);
    cluster
        .wait_for("it is back", SECOND * 60, |cluster| cluster.agents().all(|(_, agent)| agent.gossip().live() == 5));
    assert_eq!(cluster.operate(2, Request::Use(NEW.to_owned())).1.error(), None);
    assert_eq!(users(&cluster, NEW), 5);
}

#[test]
#[ignore = "slow"]
fn isolated_restarted_agent_does_not_change_keys() {
    let mut cluster = start_cluster(7);
    assert_eq!(cluster.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    cluster.run(SECOND * 2);
    for round in 0..2 {
        cluster.power_off(2);
        cluster.isolate(2);
        cluster.restart(2);
        let (_, lan) = cluster.operate(2, Request::Use(NEW.to_owned()));
        assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n1", "n3", "n4", "n5"], "round {round}");
        assert_eq!(users(&cluster, OLD), 5);
        // By the next attempt, the members are known to have failed.
        cluster.run(SECOND * 60);
    }
    cluster.heal();
    cluster
        .wait_for("it is back", SECOND * 90, |cluster| cluster.agents().all(|(_, agent)| agent.gossip().live() == 5));
    assert_eq!(cluster.operate(2, Request::Use(NEW.to_owned())).1.error(), None);
}

#[test]
fn change_is_rolled_back_if_a_disk_is_full() {
    let mut cluster = start_cluster(8);
    assert_eq!(cluster.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    cluster.fill_disk(4, true);
    let (_, lan) = cluster.operate(1, Request::Use(NEW.to_owned()));
    assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n4"]);
    assert!(lan.errors["n4"].contains("no space left on the disk"), "{lan:?}");
    assert_eq!(users(&cluster, OLD), 5);
    let (_, lan) = cluster.operate(1, Request::Remove(NEW.to_owned()));
    assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n4"]);
    cluster.fill_disk(4, false);
    cluster.run(SECOND * 10);
    assert_eq!(cluster.operate(3, Request::List).1.keys, keys(&[(OLD, 5), (NEW, 5)]));
    for request in [Request::Use(NEW.to_owned()), Request::Remove(OLD.to_owned())] {
        assert_eq!(cluster.operate(1, request).1.error(), None);
    }
}

#[test]
fn key_that_never_worked_can_be_corrected_in_the_configuration() {
    let mut cluster = Cluster::new(7);
    cluster.start(encrypted(server(1), NEW));
    cluster.start(encrypted(client(2), OLD));
    cluster.join(2, 1);
    cluster.run(SECOND * 10);
    assert_eq!(cluster.agent(2).gossip().live(), 1);
    assert!(!cluster.has_file(2, LOCAL));
    cluster.start(encrypted(client(2), NEW));
    cluster.join(2, 1);
    cluster.wait_for("they meet", SECOND * 20, |cluster| cluster.agent(2).gossip().live() == 2);
    cluster.run(SECOND * 5);
    assert!(cluster.has_file(2, LOCAL) && cluster.has_file(1, LOCAL));
    // The persisted keyring takes precedence over the configured key.
    cluster.start(encrypted(client(2), OLD));
    cluster.join(2, 1);
    cluster.wait_for("they meet again", SECOND * 20, |cluster| cluster.agent(2).gossip().live() == 2);
}

/// Starts one server and two client agents (hosts 2 and 3), and installs the gossip key `NEW`. Then sets the network
/// latency to 10 ms.
fn start_single_server(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed);
    cluster.start(encrypted(expecting_server(1, 1), OLD));
    for n in [2, 3] {
        cluster.start(encrypted(client(n), OLD));
        cluster.join(n, 1);
    }
    cluster.wait_for("all know each other", SECOND * 20, |cluster| {
        cluster.leader().is_some() && cluster.agents().all(|(_, agent)| agent.gossip().live() == 3)
    });
    assert_eq!(cluster.operate(1, Request::Install(NEW.to_owned())).1.error(), None);
    cluster.run(SECOND * 2);
    cluster.set_latency(Duration::from_millis(10)..Duration::from_millis(11));
    cluster
}

#[test]
fn restarted_server_waits_for_a_member_whose_address_was_taken() {
    let mut cluster = start_single_server(12);
    for n in 1..=3 {
        cluster.power_off(n);
    }

    // n2 returns at the address of n3, which stays down.
    cluster.start_copy(2, 3, "n2");
    cluster.restart(1);

    // The server meets n2 during the first attempt, and already knows n2 at the second.
    for attempt in 0..2 {
        let (_, lan) = cluster.operate(1, Request::Use(NEW.to_owned()));
        assert_eq!(lan.errors.keys().collect::<Vec<_>>(), ["n3"], "attempt {attempt}");
        assert_eq!(users(&cluster, OLD), 2);
    }

    cluster.ask(1, agent::Request::ForceLeave { node: "n3".to_owned(), prune: false }).unwrap();
    assert_eq!(cluster.operate(1, Request::Use(NEW.to_owned())).1.error(), None);
}

#[track_caller]
fn assert_succeeds(cluster: &mut Cluster, call: CallId) {
    let reply = cluster.wait_for_reply(call);
    let Ok(Response::Keyrings(rings)) = reply else { panic!("{reply:?}") };
    assert!(rings.iter().all(|ring| ring.error().is_none()), "{rings:?}");
}

#[test]
fn slow_change_is_sent_once_and_runs_once_despite_duplicates() {
    let mut cluster = start_single_server(9);
    cluster.set_packet_duplication(100);
    cluster.record_messages();
    let call = cluster.call(2, Request::Use(NEW.to_owned()));
    // By this point the server has confirmed its run ID. The change then waits for agent 2, which does not answer the
    // probe.
    cluster.run(Duration::from_millis(25));
    cluster.cut(1, 2);
    cluster.run(SECOND * 2);
    cluster.heal();
    assert_succeeds(&mut cluster, call);
    assert_eq!(users(&cluster, NEW), 3);

    let mut copies = Vec::new();
    let messages = cluster.take_messages();
    for (_, envelope) in messages.iter().filter(|(_, envelope)| envelope.from == peer_id(2)) {
        match &envelope.body {
            Body::Forward(forward) if forward.call.request == Request::Use(NEW.to_owned()).into() => {
                copies.push(forward.id);
            }
            Body::CancelForward { id, .. } => assert!(!copies.contains(id), "the change was cancelled"),
            _ => {}
        }
    }
    assert_eq!(copies.len(), 1);
}

#[test]
fn change_that_is_resent_after_a_lost_reply_does_not_undo_a_later_change() {
    let mut cluster = start_single_server(10);
    let call = cluster.call(2, Request::Use(NEW.to_owned()));
    assert!(cluster.run_until(SECOND, |cluster| users(cluster, NEW) == 3));
    cluster.cut(1, 2);
    cluster.run(Duration::from_millis(50));
    cluster.heal();
    assert_eq!(cluster.operate(1, Request::Use(OLD.to_owned())).1.error(), None);
    assert!(!cluster.has_reply(call), "the reply was lost, and the resend is not due yet");
    assert_succeeds(&mut cluster, call);
    assert_eq!(users(&cluster, OLD), 3);
}
