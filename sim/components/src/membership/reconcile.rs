//! Checks that a leader keeps the catalog and the raft configuration in line with the gossip pool.

use std::collections::BTreeMap;

use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use lictor_core::api::{Response, agent};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;

use super::member_nodes::CONFIRMATION;
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, ip, peer, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "leader/reconciles";

fn leader() -> Config {
    Config { bootstrap: Some(peers::voters(&[US])), ..peers::server(US) }
}

/// Starts a server, and returns at the moment at which it becomes the leader.
fn elect(config: &Config, rng: &mut Rng) -> Result<Cluster, String> {
    let mut cluster = Cluster::single(config, rng);
    cluster.run(secs(0));
    {
        require!(cluster.us().raft().is_leader(), RULE, "a single server did not become the leader at once");
        Ok(())
    }
    .map(|()| cluster)
}

/// Returns the address and the gossip status of each node except the leader.
fn nodes(cluster: &Cluster) -> BTreeMap<String, (String, String)> {
    let store = cluster.us().store();
    let status = |name: &str| store.check(name, SERF_CHECK_ID).map_or_default(|check| check.status.clone());
    let others = store.nodes().filter(|node| node.name != "n5");
    others.map(|node| (node.name.clone(), (node.address.clone(), status(&node.name)))).collect()
}

/// Makes random membership changes in the gossip pool, and checks after each change that the catalog matches the pool.
pub(super) fn members(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = elect(&leader(), rng)?;
    cluster.ignores_pings = true;
    let mut model: BTreeMap<String, (String, String)> = BTreeMap::new();
    for incarnation in 1..16 {
        let number = rng.between(10, 12) as usize;
        let (mut identity, name) = (peers::client(number).identity(), format!("n{number}"));
        let (before, index) = (model.clone(), cluster.us().store().index());
        let is_live = model.get(&name).is_some_and(|(_, status)| status == PASSING);
        match (rng.below(6), model.get_mut(&name)) {
            (0 | 1, Some((_, status))) => {
                cluster.gossip(number, false, &[peers::dead(&name, incarnation)]);
                cluster.run(CONFIRMATION);
                CRITICAL.clone_into(status);
            }
            (2, _) => {
                cluster.gossip(number, false, &[peers::left(&name, incarnation)]);
                model.remove(&name);
            }
            (3, Some(_)) if !is_live => {
                cluster.try_call(US, agent::Request::ForceLeave { node: name.clone(), prune: rng.one_in(2) });
                model.remove(&name);
            }
            (4, _) => {
                // A member with an unknown role, or of another datacenter, gets no node.
                let mut stranger = peers::client(20).identity();
                stranger.tags.insert((*rng.pick(&["role", "dc"])).to_owned(), "other".to_owned());
                cluster.gossip(20, false, &[peers::alive(stranger, incarnation)]);
            }
            _ => {
                identity.address.set_ip(ip(number + 100 * rng.below(2) as usize));
                model.insert(name, (identity.address.ip().to_string(), PASSING.to_owned()));
                cluster.gossip(number, false, &[peers::alive(identity, incarnation)]);
            }
        }
        cluster.run(secs(0));
        same!(RULE, nodes(&cluster), model, "the nodes");
        same!(RULE, (cluster.us().store().index() > index), (model != before), "whether the leader wrote");
    }
    if let Some((name, (address, _))) =
        model.iter().find(|(_, (_, status))| status == CRITICAL).map(|(a, b)| (a.clone(), b.clone()))
    {
        // The failed agent returns under a new name.
        let mut renamed = peers::client(name[1..].parse().unwrap_or(0)).identity();
        (renamed.name, renamed.address) =
            ("renamed".to_owned(), format!("{address}:8301").parse().unwrap_or(renamed.address));
        cluster.gossip(10, false, &[peers::alive(renamed, 1)]);
        cluster.run(secs(60));
        model.remove(&name);
        model.insert("renamed".to_owned(), (address, PASSING.to_owned()));
    }
    same!(RULE, nodes(&cluster), model, "the final nodes");
    Ok(())
}

/// Edits the catalog directly. Checks that the leader's periodic full reconciliation reverts the edits at the expected
/// times.
pub(super) fn full_passes(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = elect(&leader(), rng)?;
    let count = *rng.pick(&[2, 2, 2, 140]);
    let known: Vec<_> = (10..10 + count).map(|number| peers::alive(peers::client(number).identity(), 1)).collect();
    cluster.gossip(10, false, &known);
    cluster.run(secs(10));
    same!(RULE, nodes(&cluster).len(), count, "the number of nodes");
    let done = Some(Ok(Response::Done(true)));
    for (name, check) in [("orphan", SERF_CHECK_ID), ("external", "other")] {
        let node = Node { name: name.to_owned(), address: ip(9).to_string(), ..Node::default() };
        let (id, status) = (check.to_owned(), PASSING.to_owned());
        let check = Check { node: name.to_owned(), name: id.clone(), id, status, ..Check::default() };
        let request = catalog::Request::Register(Box::new(Registration { node, service: None, checks: vec![check] }));
        same!(RULE, cluster.try_call(US, request), done, "the reply to a registration");
    }
    let removal = catalog::Request::Deregister(Deregistration { node: "n10".to_owned(), ..Deregistration::default() });
    same!(RULE, cluster.try_call(US, removal), done, "the reply to a deregistration");
    // The pass at 60 s restores the member and notices the orphan. The orphan is removed two minutes later.
    for (time, has_member, has_orphan) in
        [(49_999, false, true), (1, true, true), (119_999, true, true), (1, true, false)]
    {
        cluster.run(millis(time));
        let present = ["n10", "orphan", "external"].map(|name| cluster.us().store().node(name).is_some());
        same!(RULE, present, [has_member, has_orphan, true], "the nodes at {}", cluster.now);
    }
    Ok(())
}

/// Announces a new server through gossip, and checks that the leader adds it to the raft configuration. The leader must
/// refuse if the new server's protocol is too old, or if both servers have `bootstrap` set.
pub(super) fn servers(rng: &mut Rng) -> CheckOutcome {
    let (mut config, mut other) = (leader(), peers::server(10));
    (config.settings.bootstrap, other.settings.bootstrap) = (rng.one_in(2), rng.one_in(2));
    let mut cluster = elect(&config, rng)?;
    cluster.run(secs(2));
    cluster.notices.clear();
    let (name, needed) = ("n10".to_owned(), cluster.us().store().protocol());
    other.protocol = if rng.one_in(4) { Protocol(needed.0.saturating_sub(1)) } else { needed };
    let refusal = if other.protocol < needed {
        Some(ServerEvent::TooOld { name, knows: other.protocol, needed })
    } else {
        (config.settings.bootstrap && other.settings.bootstrap).then_some(ServerEvent::SecondBootstrap { name })
    };
    let roles = |cluster: &Cluster| {
        cluster.us().raft().members().servers.iter().map(|(id, it)| (*id, it.voter)).collect::<Vec<_>>()
    };
    let with = |number: Option<usize>| {
        [(peer(US), true)].into_iter().chain(number.map(|it| (peer(it), false))).collect::<Vec<_>>()
    };
    cluster.gossip(10, false, &[peers::alive(other.identity(), 1)]);
    cluster.gossip(11, false, &[peers::alive(peers::client(11).identity(), 1)]);
    cluster.run(secs(if refusal.is_some() { 70 } else { 1 }));
    same!(RULE, roles(&cluster), with(refusal.is_none().then_some(10)), "the raft members");
    same!(RULE, cluster.take_server_events(), refusal.clone().into_iter().collect::<Vec<_>>(), "the notices");
    if refusal.is_none() && rng.one_in(2) {
        // The server has lost its disk, and returns at the same address with a new ID.
        other.id = peer(12);
        cluster.gossip(10, false, &[peers::alive(other.identity(), 2)]);
        cluster.run(secs(0));
        same!(RULE, roles(&cluster), with(Some(12)), "the raft members after a replacement");
    }
    cluster.gossip(10, false, &[peers::left("n10", 2)]);
    cluster.run(secs(0));
    same!(RULE, roles(&cluster), with(None), "the raft members after a leave");
    Ok(())
}

/// Checks that a new leader warns exactly once if no token can manage access control.
pub(super) fn lockout(rng: &mut Rng) -> CheckOutcome {
    let mut config = leader();
    config.acl.datacenter = Some("dc1".to_owned());
    config.acl.by_default = *rng.pick(&[DefaultPolicy::Allow, DefaultPolicy::Deny, DefaultPolicy::Deny]);
    config.acl.master_token = rng.one_in(3).then(|| "root".to_owned());
    let mut cluster = elect(&config, rng)?;
    cluster.run(secs(3));
    let warnings =
        cluster.notices.iter().filter(|(.., notice)| matches!(notice, Notice::NoManagementToken { .. })).count();
    let is_locked_out = config.acl.by_default == DefaultPolicy::Deny && config.acl.master_token.is_none();
    same!("leader/lockout-warning", warnings, usize::from(is_locked_out), "the number of warnings");
    Ok(())
}
