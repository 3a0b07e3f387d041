//! Checks what an agent reports about its gossip pools: statistics, member lists, coordinates and warnings.

use lictor_core::api::{Error, ReadOptions, Response, agent, coordinate, kv};
use lictor_core::config::{Config, DATACENTER_ID_TAG};
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::gossip::{Key, Name};
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::io::PoolEvent;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::rpc::Body;
use uuid::Uuid;

use super::routes;
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "status/pools";

fn check_statistic(cluster: &mut Cluster, wan: bool, name: &str, expected: &dyn ToString) -> CheckOutcome {
    let section = if wan { "serf_wan" } else { "serf_lan" };
    let actual = match cluster.try_call(US, agent::Request::AgentInfo) {
        Some(Ok(Response::AgentInfo(info))) => info.stats.get(section).and_then(|rows| rows.get(name)).cloned(),
        _ => None,
    };
    same!(RULE, actual, Some(expected.to_string()), "{section}.{name}");
    Ok(())
}

/// Checks that a pool's statistics follow its members immediately, and follow its clock within a second.
pub(super) fn statistics(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, wan) = (Cluster::single(&peers::wan_server(US, "dc1"), rng), rng.one_in(2));
    // The numbers of live members, failed members and members that have left.
    let mut counts = [1, 0, 0];
    for number in 10..15 {
        let identity = if wan { peers::wan_identity(number, "dc2") } else { peers::client(number).identity() };
        let claims =
            [peers::alive(identity.clone(), 1), peers::dead(&identity.name, 1), peers::left(&identity.name, 1)];
        let state = rng.below(3) as usize;
        cluster.gossip(9, wan, &claims[..=state]);
        counts[state] += 1;
    }
    // The first tick of the LAN pool's event clock is skipped.
    let event_time = if wan { 1 } else { 2 };
    for (name, value) in [("members", 6), ("failed", counts[1]), ("left", counts[2]), ("event_time", event_time)] {
        check_statistic(&mut cluster, wan, name, &value)?;
    }
    let (name, time) = (if wan { "n10.dc2" } else { "n10" }, rng.between(2, 50));
    let intent = Intent { time: LamportTime(time), kind: IntentKind::Stay, incarnation: Incarnation(1) };
    cluster.gossip(9, wan, &[Message::Intent { name: Name::from(name), intent }]);
    cluster.run(secs(1));
    // An idle agent refreshes its statistics with its next input.
    cluster.try_call(US, agent::Request::Members { wan });
    check_statistic(&mut cluster, wan, "member_time", &(time + 1))?;

    cluster.gossip(9, true, &[peers::alive(peers::wan_identity(20, "dc1"), 1), peers::dead("n20.dc1", 1)]);
    for (node, succeeds) in [(name, true), ("n20", true), ("n5", true), ("x", false)] {
        let reply = cluster.try_call(US, agent::Request::ForceLeave { node: node.to_owned(), prune: true });
        let is_right = match &reply {
            Some(Err(Error::Invalid(text))) => !succeeds && text.contains("'x'"),
            reply => succeeds && *reply == Some(Ok(Response::Done(true))),
        };
        require!(is_right, RULE, "the reply to pruning {node} is {reply:?}");
    }
    Ok(())
}

/// Checks that a single server describes the WAN pool in the same way, whether or not the server has a WAN pool.
pub(super) fn single_server(rng: &mut Rng) -> CheckOutcome {
    let mut config = if rng.one_in(2) { peers::wan_server(US, "dc1") } else { peers::server(US) };
    let encryption = &mut config.gossip.encryption;
    (encryption.key, encryption.verify_outgoing) = (Key::new(&[1; 16]).ok().filter(|_| !rng.one_in(3)), !rng.one_in(3));
    let is_encrypted = encryption.key.is_some() && encryption.verify_outgoing;
    let mut cluster = Cluster::single(&config, rng);
    let members = match cluster.try_call(US, agent::Request::Members { wan: true }) {
        Some(Ok(Response::Members(members))) => members.into_iter().map(|it| (it.name, it.port)).collect(),
        _ => Vec::new(),
    };
    same!(RULE, members, vec![("n5.dc1".to_owned(), 8302)], "the WAN members");
    check_statistic(&mut cluster, true, "members", &1)?;
    check_statistic(&mut cluster, true, "encrypted", &is_encrypted)?;
    let own = coordinate::NodeCoordinate { node: "n5".to_owned(), coordinate: Default::default() };
    let expected =
        Response::DatacenterCoordinates(vec![coordinate::Datacenter { name: "dc1".to_owned(), places: vec![own] }]);
    same!(RULE, cluster.try_call(US, coordinate::Request::Datacenters), Some(Ok(expected)), "the WAN coordinates");
    let reply = cluster.try_call(US, agent::Request::ForceLeave { node: "n5".to_owned(), prune: true });
    same!(RULE, reply, Some(Ok(Response::Done(true))), "the reply to pruning the agent itself");
    Ok(())
}

/// Checks the warning about a server that claims this datacenter's name without being in the LAN pool. The warning is
/// immediate if the two datacenter IDs differ, and comes after a minute if one of the IDs is missing.
pub(super) fn same_name(rng: &mut Rng) -> CheckOutcome {
    let own = rng.one_in(2).then(|| Uuid::from_u128(1));
    let (other, is_local) = (rng.pick(&[None, Some(1), Some(2)]).map(Uuid::from_u128), rng.one_in(4));
    let mut cluster = Cluster::single(&Config { datacenter_id: own, ..peers::wan_server(US, "dc1") }, rng);
    if is_local {
        cluster.gossip(9, false, &[peers::alive(peers::server(10).identity(), 1)]);
    }
    let mut identity = peers::wan_identity(10, "dc1");
    identity.tags.extend(other.map(|id| (DATACENTER_ID_TAG.to_owned(), id.to_string())));
    cluster.gossip(9, true, &[peers::alive(identity, 1)]);
    let has_both = own.is_some() && other.is_some();
    for (delay, warns) in [(0, has_both && own != other), (59_999, false), (1, !has_both), (5_000, false)] {
        cluster.run(millis(delay));
        let warning = PoolEvent::SameDatacenter { name: "n10.dc1".to_owned(), address: address(10, true) };
        let expected = (warns && !is_local).then_some(warning).into_iter().collect::<Vec<_>>();
        same!(RULE, cluster.take_pool_events(true), expected, "the warnings for the IDs {own:?} and {other:?}");
    }
    Ok(())
}

/// Checks that the error for a leader below the floor names exactly the old servers and the failed servers.
pub(super) fn upgrade_blockers(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&peers::client(US), rng);
    let mut expected = Vec::new();
    for number in 10..16 {
        // Server 10 is the leader. The other servers are alive (0), have failed (1) or have left (2).
        let (is_old, state) = if number == 10 { (true, 0) } else { (rng.one_in(2), rng.below(3) as usize) };
        let config = Config { protocol: if is_old { Protocol::V9 } else { Protocol::NEWEST }, ..peers::server(number) };
        let claims = [peers::alive(config.identity(), 1), peers::dead(&config.name, 1), peers::left(&config.name, 1)];
        cluster.gossip(9, false, &claims[..=state]);
        if state == 1 || state == 0 && is_old {
            expected.push((config.name, if is_old { "version 9" } else { "not responding" }));
        }
    }
    let report = Body::LeaderReply(Some(routes::leader_info(10, 1)));
    cluster.tell(US, peers::envelope_from("dc1", 11, report));
    let reply = cluster.try_call(US, kv::Request::GetWithTtl { key: "k".into(), read: ReadOptions::default() });
    let is_right = matches!(&reply, Some(Err(Error::NotYet { behind })) if behind.len() == expected.len()
        && behind.iter().zip(&expected).all(|(text, (name, cause))| text.contains(name) && text.contains(cause)));
    require!(is_right, RULE, "the reply is {reply:?}, but should name {expected:?}");
    Ok(())
}
