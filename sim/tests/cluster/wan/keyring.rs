//! Tests interrupted keyring changes. The server that handles a change stops responding after another datacenter has
//! applied the change.

use std::collections::BTreeSet;

use lictor_core::api::keyring::Request;
use lictor_core::api::{self, Error, Reply, Response};
use lictor_core::gossip::Gossip;
use lictor_core::id::CallId;
use lictor_core::keyring::{format_key, parse_key};
use lictor_core::rpc::Body;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::peer_id;

use super::joined_datacenters;
use crate::support::SECOND;

const OLD: &str = "pUqJrVyVRj5jsiYEkM/tFQ==";
const NEW: &str = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
/// The client agent of `dc1`.
const CLIENT: u64 = 4;

fn primary_key(gossip: &Gossip) -> String {
    format_key(gossip.encryption().unwrap().keyring.primary())
}

#[track_caller]
fn assert_success(reply: &Reply) {
    let Ok(Response::Keyrings(rings)) = reply else { panic!("{reply:?}") };
    assert!(rings.iter().all(|ring| ring.error().is_none()), "{rings:?}");
}

/// Returns the servers that the client agent has sent a keyring request to. Also restarts the recording of messages.
fn take_receivers(cluster: &mut Cluster) -> BTreeSet<u64> {
    let mut messages = cluster.take_messages();
    cluster.record_messages();
    messages.retain(|(_, envelope)| {
        envelope.from == peer_id(CLIENT)
            && matches!(&envelope.body, Body::Forward(forward) if matches!(forward.call.request, api::Request::Keyring(_)))
    });
    (1..=3).filter(|n| messages.iter().any(|(_, envelope)| envelope.to == peer_id(*n))).collect()
}

/// Starts a change of the primary key, and runs until `dc2` has applied the change but `dc1` has not. Returns the
/// cluster, the call and the server that handles the call.
fn start_change(seed: u64) -> (Cluster, CallId, u64) {
    let mut cluster = joined_datacenters(seed, |config| config.gossip.encryption.key = Some(parse_key(OLD).unwrap()));
    assert_success(&cluster.ask(CLIENT, Request::Install(NEW.to_owned())));
    cluster.set_latency(Duration::from_millis(20)..Duration::from_millis(21));
    cluster.record_messages();
    let call = cluster.call(CLIENT, Request::Use(NEW.to_owned()));
    assert!(cluster.run_until(SECOND * 5, |cluster| primary_key(cluster.agent(14).gossip()) == NEW));
    assert_eq!(primary_key(cluster.agent(CLIENT).gossip()), OLD);
    let server = take_receivers(&mut cluster).pop_first().expect("a server has received the change");
    (cluster, call, server)
}

#[test]
fn keyring_change_stays_with_a_paused_server() {
    let (mut cluster, call, server) = start_change(1);
    cluster.pause(server, SECOND * 3);
    assert_success(&cluster.wait_for_reply(call));
    assert!(take_receivers(&mut cluster).is_subset(&BTreeSet::from([server])));
    for (n, agent) in cluster.agents() {
        assert!([Some(agent.gossip()), agent.wan()].into_iter().flatten().all(|it| primary_key(it) == NEW), "n{n}");
    }
}

#[test]
#[ignore = "slow"]
fn keyring_change_has_an_unknown_outcome_if_its_server_is_lost() {
    let stops: [fn(&mut Cluster, u64); 3] = [Cluster::power_off, Cluster::kill, Cluster::restart];
    for stop in stops {
        let (mut cluster, call, server) = start_change(2);
        stop(&mut cluster, server);
        assert!(cluster.run_until(SECOND * 70, |cluster| cluster.has_reply(call)));
        assert_eq!(cluster.wait_for_reply(call), Err(Error::LeaderUnreachable));
        assert!(take_receivers(&mut cluster).iter().all(|n| *n == server));
        assert_eq!(primary_key(cluster.agent(CLIENT).gossip()), OLD, "no server has started the change again");
    }
}

#[test]
#[ignore = "slow"]
fn client_agent_lists_the_keys_while_another_datacenter_is_silent() {
    let mut cluster = joined_datacenters(3, |config| config.gossip.encryption.key = Some(parse_key(OLD).unwrap()));
    cluster.partition(&[1, 2, 3, 4], &[11, 12, 13, 14]);
    let reply = cluster.ask(CLIENT, Request::List);
    let Ok(Response::Keyrings(rings)) = &reply else { panic!("{reply:?}") };
    assert!(rings.iter().any(|ring| ring.datacenter == "dc2" && ring.error().is_some()), "{rings:?}");
}
