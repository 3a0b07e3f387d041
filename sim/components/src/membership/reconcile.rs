//! Checks that a leader keeps the catalog and the raft configuration in line with the gossip pool.

use std::collections::BTreeMap;

use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID};
use lictor_core::api::{Response, agent};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::io::{Notice, ServerEvent};
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;

use super::site::{self, Site, US, ip, peer, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, same};

const RULE: &str = "leader/reconciles";

fn leader() -> Config {
    Config { bootstrap: Some(site::voters(&[US])), ..site::server(US) }
}

/// Starts a server, and returns at the moment at which it becomes the leader.
fn elect(config: &Config, rng: &mut Rng) -> Result<Site, String> {
    let mut site = Site::new(config, rng);
    site.wait(secs(0));
    holds(RULE, site.us().raft().is_leader(), "a single server did not become the leader at once").map(|()| site)
}

/// Returns the address and the gossip status of each node except the leader.
fn nodes(site: &Site) -> BTreeMap<String, (String, String)> {
    let store = site.us().store();
    let status = |name: &str| store.check(name, SERF_CHECK_ID).map(|check| check.status.clone()).unwrap_or_default();
    let others = store.nodes().filter(|node| node.name != "n5");
    others.map(|node| (node.name.clone(), (node.address.clone(), status(&node.name)))).collect()
}

/// Makes random membership changes in the gossip pool, and checks after each change that the catalog matches the pool.
pub(super) fn members(rng: &mut Rng) -> CheckOutcome {
    let mut site = elect(&leader(), rng)?;
    let mut model: BTreeMap<String, (String, String)> = BTreeMap::new();
    for incarnation in 1..16 {
        let number = rng.between(10, 12) as usize;
        let (mut identity, name) = (site::client(number).identity(), format!("n{number}"));
        let (before, index) = (model.clone(), site.us().store().index());
        let is_live = model.get(&name).is_some_and(|(_, status)| status == PASSING);
        match (rng.below(6), model.get_mut(&name)) {
            (0 | 1, Some((_, status))) => {
                site.gossip(number, false, &[site::dead(&name, incarnation)]);
                CRITICAL.clone_into(status);
            }
            (2, _) => {
                site.gossip(number, false, &[site::left(&name, incarnation)]);
                model.remove(&name);
            }
            (3, Some(_)) if !is_live => {
                site.call(US, agent::Request::ForceLeave { node: name.clone(), prune: rng.one_in(2) });
                model.remove(&name);
            }
            (4, _) => {
                // A member with an unknown role, or of another datacenter, gets no node.
                let mut stranger = site::client(20).identity();
                stranger.tags.insert((*rng.pick(&["role", "dc"])).to_owned(), "other".to_owned());
                site.gossip(20, false, &[site::alive(stranger, incarnation)]);
            }
            _ => {
                identity.address.set_ip(ip(number + 100 * rng.below(2) as usize));
                model.insert(name, (identity.address.ip().to_string(), PASSING.to_owned()));
                site.gossip(number, false, &[site::alive(identity, incarnation)]);
            }
        }
        site.wait(secs(0));
        same(RULE, "the nodes", &nodes(&site), &model)?;
        same(RULE, "whether the leader wrote", &(site.us().store().index() > index), &(model != before))?;
    }
    if let Some((name, (address, _))) =
        model.iter().find(|(_, (_, status))| status == CRITICAL).map(|(a, b)| (a.clone(), b.clone()))
    {
        // The failed agent returns under a new name.
        let mut renamed = site::client(name[1..].parse().unwrap_or(0)).identity();
        (renamed.name, renamed.address) =
            ("renamed".to_owned(), format!("{address}:8301").parse().unwrap_or(renamed.address));
        site.gossip(10, false, &[site::alive(renamed, 1)]);
        site.wait(secs(60));
        model.remove(&name);
        model.insert("renamed".to_owned(), (address, PASSING.to_owned()));
    }
    same(RULE, "the final nodes", &nodes(&site), &model)
}

/// Edits the catalog directly. Checks that the leader's periodic full reconciliation reverts the edits at the expected
/// times.
pub(super) fn full_passes(rng: &mut Rng) -> CheckOutcome {
    let mut site = elect(&leader(), rng)?;
    let count = *rng.pick(&[2, 2, 2, 140]);
    let known: Vec<_> = (10..10 + count).map(|number| site::alive(site::client(number).identity(), 1)).collect();
    site.gossip(10, false, &known);
    site.wait(secs(10));
    same(RULE, "the number of nodes", &nodes(&site).len(), &count)?;
    let done = Some(Ok(Response::Done(true)));
    for (name, check) in [("orphan", SERF_CHECK_ID), ("external", "other")] {
        let node = Node { name: name.to_owned(), address: ip(9).to_string(), ..Node::default() };
        let (id, status) = (check.to_owned(), PASSING.to_owned());
        let check = Check { node: name.to_owned(), name: id.clone(), id, status, ..Check::default() };
        let request = catalog::Request::Register(Box::new(Registration { node, service: None, checks: vec![check] }));
        same(RULE, "the reply to a registration", &site.call(US, request), &done)?;
    }
    let removal = catalog::Request::Deregister(Deregistration { node: "n10".to_owned(), ..Deregistration::default() });
    same(RULE, "the reply to a deregistration", &site.call(US, removal), &done)?;
    // The pass at 60 s restores the member and notices the orphan. The orphan is removed two minutes later.
    for (time, has_member, has_orphan) in
        [(49_999, false, true), (1, true, true), (119_999, true, true), (1, true, false)]
    {
        site.wait(ms(time));
        let present = ["n10", "orphan", "external"].map(|name| site.us().store().node(name).is_some());
        same(RULE, format_args!("the nodes at {}", site.now), &present, &[has_member, has_orphan, true])?;
    }
    Ok(())
}

/// Announces a new server through gossip, and checks that the leader adds it to the raft configuration. The leader must
/// refuse if the new server's protocol is too old, or if both servers have `bootstrap` set.
pub(super) fn servers(rng: &mut Rng) -> CheckOutcome {
    let (mut config, mut other) = (leader(), site::server(10));
    (config.settings.bootstrap, other.settings.bootstrap) = (rng.one_in(2), rng.one_in(2));
    let mut site = elect(&config, rng)?;
    site.wait(secs(2));
    site.notices.clear();
    let (name, needed) = ("n10".to_owned(), site.us().store().protocol());
    other.protocol = if rng.one_in(4) { Protocol(needed.0.saturating_sub(1)) } else { needed };
    let refusal = if other.protocol < needed {
        Some(ServerEvent::TooOld { name, knows: other.protocol, needed })
    } else {
        (config.settings.bootstrap && other.settings.bootstrap).then_some(ServerEvent::SecondBootstrap { name })
    };
    let roles =
        |site: &Site| site.us().raft().members().servers.iter().map(|(id, it)| (*id, it.voter)).collect::<Vec<_>>();
    let with =
        |number: Option<usize>| [(peer(US), true)].into_iter().chain(number.map(|it| (peer(it), false))).collect();
    site.gossip(10, false, &[site::alive(other.identity(), 1)]);
    site.gossip(11, false, &[site::alive(site::client(11).identity(), 1)]);
    site.wait(secs(if refusal.is_some() { 70 } else { 1 }));
    same(RULE, "the raft members", &roles(&site), &with(refusal.is_none().then_some(10)))?;
    same(RULE, "the notices", &site.take_server_events(), &refusal.clone().into_iter().collect())?;
    if refusal.is_none() && rng.one_in(2) {
        // The server has lost its disk, and returns at the same address with a new ID.
        other.id = peer(12);
        site.gossip(10, false, &[site::alive(other.identity(), 2)]);
        site.wait(secs(0));
        same(RULE, "the raft members after a replacement", &roles(&site), &with(Some(12)))?;
    }
    site.gossip(10, false, &[site::left("n10", 2)]);
    site.wait(secs(0));
    same(RULE, "the raft members after a leave", &roles(&site), &with(None))
}

/// Checks that a new leader warns exactly once if no token can manage access control.
pub(super) fn lockout(rng: &mut Rng) -> CheckOutcome {
    let mut config = leader();
    config.acl.datacenter = Some("dc1".to_owned());
    config.acl.by_default = *rng.pick(&[DefaultPolicy::Allow, DefaultPolicy::Deny, DefaultPolicy::Deny]);
    config.acl.master_token = rng.one_in(3).then(|| "root".to_owned());
    let mut site = elect(&config, rng)?;
    site.wait(secs(3));
    let warnings = site.notices.iter().filter(|(_, notice)| matches!(notice, Notice::NoManagementToken { .. })).count();
    let is_locked_out = config.acl.by_default == DefaultPolicy::Deny && config.acl.master_token.is_none();
    same("leader/lockout-warning", "the number of warnings", &warnings, &usize::from(is_locked_out))
}
