//! Checks which members an agent contacts on its own to complete its pools, and when the agent stops doing so.

use std::collections::BTreeSet;

use lictor_core::api::agent;
use lictor_core::config::{Config, DATACENTER_ID_TAG};
use lictor_core::gossip::Identity;
use lictor_core::gossip::message::Message;
use lictor_core::io::PoolEvent;
use lictor_core::rng::Rng;
use uuid::Uuid;

use super::routes;
use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address, host_at, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "join/automatic";

/// Refuses the agent's pending joins in one pool, and returns their receivers.
fn refuse_joins(cluster: &mut Cluster, wan: bool) -> BTreeSet<usize> {
    let mut joins = cluster.take_joins();
    joins.retain(|to, _| *to == address(host_at(*to), wan));
    joins.iter().for_each(|(to, seq)| cluster.end_join(wan, (*to, *seq), false));
    joins.into_keys().map(host_at).collect()
}

/// Checks that a server adds the live servers of its datacenter to the WAN pool, unless they are already there.
pub(super) fn local_servers(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&peers::wan_server(US, "dc1"), rng);
    let mut missing = BTreeSet::new();
    for number in 10..16 {
        let (has_wan, has_failed) = (!rng.one_in(5), rng.one_in(5));
        let config = if has_wan { peers::wan_server(number, "dc1") } else { peers::server(number) };
        let claims = [peers::alive(config.identity(), 1), peers::dead(&config.name, 1)];
        cluster.gossip(9, false, &claims[..=usize::from(has_failed)]);
        let (identity, state) = (peers::wan_identity(number, "dc1"), rng.below(4));
        match state {
            0 => cluster.gossip(9, true, &[peers::alive(identity, 1)]),
            1 => cluster.gossip(9, true, &[peers::alive(identity.clone(), 1), peers::dead(&identity.name, 1)]),
            2 => cluster.gossip(
                9,
                true,
                &[peers::alive(Identity { address: address(number + 50, true), ..identity }, 1)],
            ),
            _ => {}
        }
        missing.extend((has_wan && !has_failed && state != 0).then_some(number));
    }
    for delay in [100, 5_000] {
        cluster.run(millis(delay - 1));
        same!(RULE, refuse_joins(&mut cluster, true), BTreeSet::new(), "the WAN joins before a check");
        cluster.run(millis(1));
        same!(RULE, refuse_joins(&mut cluster, true), missing, "the WAN joins of a check");
    }
    Ok(())
}

fn remote_server(number: usize, datacenter: u128) -> Message {
    let mut identity = peers::wan_identity(number, &format!("dc{datacenter}"));
    identity.tags.insert(DATACENTER_ID_TAG.to_owned(), Uuid::from_u128(datacenter).to_string());
    peers::alive(identity, 1)
}

/// Checks that a restarted server contacts the remote servers that it knew, until it has reached all datacenters.
pub(super) fn remote_servers(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::wan_server(US, "dc1");
    config.gossip.rejoin_after_leave = rng.one_in(2);
    let mut cluster = Cluster::single(&config, rng);
    let mut former: BTreeSet<usize> = (20..*rng.pick(&[23, 27, 30])).collect();
    cluster.is_full = rng.one_in(2);
    cluster.gossip(9, true, &former.iter().map(|number| remote_server(*number, 2)).collect::<Vec<_>>());
    cluster.gossip(9, true, &[remote_server(10, 1), remote_server(40, 3), remote_server(41, 3)]);
    cluster.gossip(9, true, &[peers::dead("n21.dc2", 1), peers::left("n41.dc3", 1)]);
    former.insert(40);
    cluster.run(secs(5));
    if std::mem::take(&mut cluster.is_full) {
        same!(RULE, cluster.us().datacenter_ids().count(), 0, "the number of stored IDs on a full disk");
        cluster.run(secs(5));
    }
    let files = std::mem::take(&mut cluster.files);
    cluster.run(secs(5));
    require!(!cluster.files.contains_key("agent/wan"), RULE, "an unchanged list of remote servers was written again");
    cluster.files = files;
    if rng.one_in(3) {
        cluster.try_call(US, agent::Request::Leave);
        cluster.run(secs(10));
        former.retain(|_| config.gossip.rejoin_after_leave);
    }
    for step in 0..5 {
        match step {
            // The second restart shows that servers stay in the file although they were not reached.
            0 | 1 => cluster.start_agent(&config, rng),
            2 => {
                cluster.try_call(US, agent::Request::ForceLeave { node: address(21, true).to_string(), prune: false });
                former.remove(&21);
            }
            3 => {
                cluster.gossip(9, true, &[remote_server(20, 2)]);
                former.remove(&20);
            }
            _ => {
                cluster.gossip(9, true, &[remote_server(40, 3)]);
                former.clear();
            }
        }
        cluster.run(secs(if step < 2 { 0 } else { 5 }));
        let tried = refuse_joins(&mut cluster, true);
        let problem = format_args!("step {step}: the server tried {tried:?}, but expected up to eight of {former:?}");
        require!(tried.is_subset(&former) && tried.len() == former.len().min(8), RULE, "{problem}");
    }
    Ok(())
}

/// Checks that a restarted agent stops looking for a former member once the member's name or address is in the pool.
pub(super) fn returned_members(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::client(US);
    (config.gossip.retry_interval, config.gossip.options.reconnect_interval) = (secs(2), secs(2));
    let mut cluster = Cluster::single(&config, rng);
    let claims = [peers::alive(peers::client(10).identity(), 1), peers::dead("n10", 1)];
    cluster.gossip(9, false, &claims[..=rng.below(2) as usize]);
    cluster.run(millis(500));
    cluster.packets.clear();
    cluster.start_agent(&config, rng);
    let (name, host) = (*rng.pick(&["n10", "n11"]), *rng.pick(&[10, 11]));
    cluster.gossip(9, false, &[peers::alive(Config { name: name.to_owned(), ..peers::client(host) }.identity(), 1)]);
    refuse_joins(&mut cluster, false);
    cluster.run(secs(2));
    let expected = (name != "n10" && host != 10).then_some(10).into_iter().collect();
    same!(RULE, refuse_joins(&mut cluster, false), expected, "the joins with {name} on host {host}");
    same!(RULE, cluster.take_pool_events(false), Vec::new(), "the warnings of an agent that is not alone");
    Ok(())
}

/// Checks that a client agent repeats `retry_join` until it knows a leader and a live server, or until it leaves.
pub(super) fn client_retries(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::client(US);
    (config.gossip.retry_join, config.gossip.retry_interval) = (vec![address(30, false).to_string()], secs(1));
    let mut cluster = Cluster::single(&config, rng);
    let servers = [peers::alive(peers::server(11).identity(), 1), peers::dead("n11", 1)];
    cluster.gossip(9, false, &[peers::alive(peers::client(9).identity(), 1)]);
    cluster.gossip(9, false, &servers);
    refuse_joins(&mut cluster, false);
    let success = vec![PoolEvent::RetrySucceeded { contacted: 0 }];
    same!(RULE, cluster.take_pool_events(false), success, "the notices after another agent has joined");
    let (has_server, has_leader) = (rng.one_in(2), !rng.one_in(3));
    if has_server {
        cluster.gossip(9, false, &[peers::alive(peers::server(10).identity(), 1)]);
    }
    routes::report(&mut cluster, 10, has_leader.then_some((10, 1)));
    cluster.run(secs(1));
    let subject = format_args!("the number of joins (live server: {has_server}, leader: {has_leader})");
    same!(RULE, refuse_joins(&mut cluster, false).len(), usize::from(!(has_server && has_leader)), "{subject}");

    config.gossip.retry_join = vec!["servers.test".to_owned()];
    let mut cluster = Cluster::single(&config, rng);
    cluster.try_call(US, agent::Request::Leave);
    cluster.run(secs(12));
    same!(RULE, cluster.lookups.len(), 1, "the number of lookups by an agent that left at once");
    Ok(())
}
