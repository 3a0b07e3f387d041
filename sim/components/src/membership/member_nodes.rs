//! Checks which catalog nodes the leader treats as the nodes of gossip members, and how it repairs them.

use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_ALIVE, SERF_CHECK_ID, SERF_CHECK_NAME, SERF_FAILED};
use lictor_core::api::{Error, Request, agent};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::leader_timers::{config, must, set_space, start, writes_after, writes_within};
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, ip, peer, secs};
use crate::harness::pool::START;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "leader/member-nodes";

/// The time for which a leader pings a silent member before it acts on gossip's verdict.
pub(super) const CONFIRMATION: Duration = Duration::from_millis(750);

/// Returns the registration of a node with the ID and the address of the agent `number`.
pub(super) fn registration(name: &str, number: usize) -> Registration {
    let (id, address) = (peer(number).0.to_string(), ip(number).to_string());
    Registration {
        node: Node { name: name.to_owned(), id, address, ..Node::default() },
        service: None,
        checks: Vec::new(),
    }
}

pub(super) fn register(registration: Registration) -> Request {
    catalog::Request::Register(Box::new(registration)).into()
}

/// Returns a passing check with the output of a live member.
pub(super) fn check(node: &str, id: &str) -> Check {
    let [node, id, name, status, output] = [node, id, SERF_CHECK_NAME, PASSING, SERF_ALIVE].map(str::to_owned);
    Check { node, id, name, status, output, ..Check::default() }
}

/// Checks a node's gossip health check. `is_live` is `None` if the check must not exist.
fn check_status(cluster: &Cluster, node: &str, is_live: Option<bool>) -> CheckOutcome {
    let actual = cluster.us().store().check(node, SERF_CHECK_ID).map(|it| (&*it.name, (&*it.status, &*it.output)));
    let state = |is_live| if is_live { (PASSING, SERF_ALIVE) } else { (CRITICAL, SERF_FAILED) };
    same!(RULE, actual, is_live.map(|it| (SERF_CHECK_NAME, state(it))), "the check of {node}");
    Ok(())
}

/// Registers a node under the name or the ID of a member that is alive, has failed or has left.
pub(super) fn registrations(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(&config(), rng);
    cluster.ignores_pings = true;
    cluster.gossip(10, false, &[peers::alive(peers::client(10).identity(), 1)]);
    let (is_live, has_same_id) = (*rng.pick(&[Some(true), Some(false), None]), rng.one_in(2));
    if is_live != Some(true) {
        cluster.gossip(10, false, &[if is_live.is_some() { peers::dead("n10", 1) } else { peers::left("n10", 1) }]);
    }
    if is_live == Some(false) {
        cluster.run(CONFIRMATION);
    }
    check_status(&cluster, "n10", is_live)?;
    let removal = Deregistration { node: "n10".to_owned(), ..Deregistration::default() };
    must(&mut cluster, catalog::Request::Deregister(removal).into())?;
    if is_live == Some(true) {
        let reply = cluster.try_call(US, register(registration("clone", 10)));
        let is_rejected =
            matches!(&reply, Some(Err(Error::BadDefinition(why))) if why.contains(&peer(10).0.to_string()));
        require!(is_rejected, RULE, "a registration with a live agent's ID returned {reply:?}");
    }
    let mut node = registration("n10", if has_same_id { 10 } else { 11 });
    let check_id = *rng.pick(&[None, Some("other"), Some(SERF_CHECK_ID)]);
    node.checks.extend(check_id.map(|id| check("n10", id)));
    must(&mut cluster, register(node))?;
    let has_own_check = check_id == Some(SERF_CHECK_ID);
    check_status(&cluster, "n10", if has_own_check { Some(true) } else { is_live.filter(|_| has_same_id) })?;
    // A late registration of a departed agent is undone. An external node may reuse the name.
    let is_late = is_live.is_none() && (has_same_id || has_own_check);
    writes_after(&mut cluster, "a late registration", secs(5), u64::from(is_late))?;
    same!(RULE, cluster.us().store().node("n10").is_none(), is_late, "whether the node was removed");
    Ok(())
}

/// Damages one field of the leader's node. The next full pass must repair that field and keep the node's metadata.
pub(super) fn repairs(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(&config(), rng);
    let (mut damaged, damage) = (registration("n5", US), rng.below(5));
    damaged.node.meta.insert("rack".to_owned(), "7".to_owned());
    let intact = damaged.node.clone();
    match damage {
        0 => {}
        1 => damaged.node.address = ip(9).to_string(),
        2 => damaged.service = Some(Service::of_server("n5", 1)),
        3 => damaged.checks.push(Check { output: String::new(), ..check("n5", SERF_CHECK_ID) }),
        _ => damaged.checks.push(Check { status: CRITICAL.to_owned(), ..check("n5", SERF_CHECK_ID) }),
    }
    must(&mut cluster, register(damaged))?;
    let delay = (START + secs(60)).since(cluster.now);
    let entries = u64::from(damage > 0);
    if rng.one_in(3) {
        set_space(&mut cluster, false);
        writes_within(&mut cluster, "a repair on a full disk", delay, 0)?;
        let before = cluster.us().store().index();
        set_space(&mut cluster, true);
        same!(RULE, cluster.us().store().index().0 - before.0, entries, "the entries as soon as the disk has space");
    } else {
        writes_after(&mut cluster, "a repair", delay, entries)?;
    }
    let store = cluster.us().store();
    let node = store.node("n5").map(|node| (&node.id, &node.address, &node.meta));
    same!(RULE, node, Some((&intact.id, &intact.address, &intact.meta)), "the repaired node");
    same!(
        RULE,
        store.services_of("n5").map(|service| service.port).collect::<Vec<_>>(),
        vec![8300],
        "the service ports"
    );
    check_status(&cluster, "n5", Some(true))
}

/// Replaces a failed member with one whose name differs only in case. Their shared node must follow the live member.
pub(super) fn namesakes(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(&config(), rng);
    cluster.ignores_pings = true;
    cluster.gossip(10, false, &[peers::alive(peers::client(10).identity(), 1)]);
    cluster.gossip(10, false, &[peers::dead("n10", 1)]);
    cluster.run(CONFIRMATION);
    let mut successor = peers::client(*rng.pick(&[10, 11])).identity();
    "N10".clone_into(&mut successor.name);
    cluster.gossip(11, false, &[peers::alive(successor, 2)]);
    check_status(&cluster, "N10", Some(true))?;
    writes_within(&mut cluster, "a live member's node", secs(60), 0)?;

    // A member that answers the leader's pings keeps its check. The silence counts from the next round of pings.
    cluster.ignores_pings = false;
    cluster.gossip(11, false, &[peers::dead("N10", 2)]);
    writes_within(&mut cluster, "a member that answers", CONFIRMATION * 4, 0)?;
    cluster.ignores_pings = true;
    cluster.run(millis(150));
    cluster.run(CONFIRMATION.saturating_sub(millis(1)));
    check_status(&cluster, "N10", Some(true))?;
    cluster.run(millis(1));
    check_status(&cluster, "N10", Some(false))?;
    cluster.try_call(US, agent::Request::ForceLeave { node: "n10".to_owned(), prune: rng.one_in(2) });
    check_status(&cluster, "N10", None)
}
