//! Checks which members an agent contacts on its own to complete its pools, and when the agent stops doing so.

use std::collections::BTreeSet;

use lictor_core::api::agent;
use lictor_core::config::{Config, DATACENTER_ID_TAG};
use lictor_core::gossip::Identity;
use lictor_core::gossip::message::Message;
use lictor_core::io::PoolEvent;
use lictor_core::rng::Rng;
use uuid::Uuid;

use super::site::{self, Site, US, address, number_at, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, routes, same};

const RULE: &str = "join/automatic";

/// Refuses the agent's pending joins in one pool, and returns their receivers.
fn refuse_joins(site: &mut Site, wan: bool) -> BTreeSet<usize> {
    let mut joins = site.take_joins();
    joins.retain(|to, _| *to == address(number_at(*to), wan));
    joins.iter().for_each(|(to, seq)| site.end_join(wan, (*to, *seq), false));
    joins.into_keys().map(number_at).collect()
}

/// Checks that a server adds the live servers of its datacenter to the WAN pool, unless they are already there.
pub(super) fn local_servers(rng: &mut Rng) -> CheckOutcome {
    let mut site = Site::new(&site::wan_server(US, "dc1"), rng);
    let mut missing = BTreeSet::new();
    for number in 10..16 {
        let (has_wan, has_failed) = (!rng.one_in(5), rng.one_in(5));
        let config = if has_wan { site::wan_server(number, "dc1") } else { site::server(number) };
        let claims = [site::alive(config.identity(), 1), site::dead(&config.name, 1)];
        site.gossip(9, false, &claims[..=usize::from(has_failed)]);
        let (identity, state) = (site::wan_identity(number, "dc1"), rng.below(4));
        match state {
            0 => site.gossip(9, true, &[site::alive(identity, 1)]),
            1 => site.gossip(9, true, &[site::alive(identity.clone(), 1), site::dead(&identity.name, 1)]),
            2 => site.gossip(9, true, &[site::alive(Identity { address: address(number + 50, true), ..identity }, 1)]),
            _ => {}
        }
        missing.extend((has_wan && !has_failed && state != 0).then_some(number));
    }
    for delay in [100, 5_000] {
        site.wait(ms(delay - 1));
        same(RULE, "the WAN joins before a check", &refuse_joins(&mut site, true), &BTreeSet::new())?;
        site.wait(ms(1));
        same(RULE, "the WAN joins of a check", &refuse_joins(&mut site, true), &missing)?;
    }
    Ok(())
}

fn remote_server(number: usize, datacenter: u128) -> Message {
    let mut identity = site::wan_identity(number, &format!("dc{datacenter}"));
    identity.tags.insert(DATACENTER_ID_TAG.to_owned(), Uuid::from_u128(datacenter).to_string());
    site::alive(identity, 1)
}

/// Checks that a restarted server contacts the remote servers that it knew, until it has reached all datacenters.
pub(super) fn remote_servers(rng: &mut Rng) -> CheckOutcome {
    let mut config = site::wan_server(US, "dc1");
    config.gossip.rejoin_after_leave = rng.one_in(2);
    let mut site = Site::new(&config, rng);
    let mut former: BTreeSet<usize> = (20..*rng.pick(&[23, 27, 30])).collect();
    site.is_full = rng.one_in(2);
    site.gossip(9, true, &former.iter().map(|number| remote_server(*number, 2)).collect::<Vec<_>>());
    site.gossip(9, true, &[remote_server(10, 1), remote_server(40, 3), remote_server(41, 3)]);
    site.gossip(9, true, &[site::dead("n21.dc2", 1), site::left("n41.dc3", 1)]);
    former.insert(40);
    site.wait(secs(5));
    if std::mem::take(&mut site.is_full) {
        same(RULE, "the number of stored IDs on a full disk", &site.us().datacenter_ids().count(), &0)?;
        site.wait(secs(5));
    }
    let files = std::mem::take(&mut site.files);
    site.wait(secs(5));
    holds(RULE, !site.files.contains_key("agent/wan"), "an unchanged list of remote servers was written again")?;
    site.files = files;
    if rng.one_in(3) {
        site.call(US, agent::Request::Leave);
        site.wait(secs(10));
        former.retain(|_| config.gossip.rejoin_after_leave);
    }
    for step in 0..5 {
        match step {
            // The second restart shows that servers stay in the file although they were not reached.
            0 | 1 => site.start(&config, rng),
            2 => {
                site.call(US, agent::Request::ForceLeave { node: address(21, true).to_string(), prune: false });
                former.remove(&21);
            }
            3 => {
                site.gossip(9, true, &[remote_server(20, 2)]);
                former.remove(&20);
            }
            _ => {
                site.gossip(9, true, &[remote_server(40, 3)]);
                former.clear();
            }
        }
        site.wait(secs(if step < 2 { 0 } else { 5 }));
        let tried = refuse_joins(&mut site, true);
        let problem = format_args!("step {step}: the server tried {tried:?}, but expected up to eight of {former:?}");
        holds(RULE, tried.is_subset(&former) && tried.len() == former.len().min(8), problem)?;
    }
    Ok(())
}

/// Checks that a restarted agent stops looking for a former member once the member's name or address is in the pool.
pub(super) fn returned_members(rng: &mut Rng) -> CheckOutcome {
    let mut config = site::client(US);
    (config.gossip.retry_interval, config.gossip.options.reconnect_interval) = (secs(2), secs(2));
    let mut site = Site::new(&config, rng);
    let claims = [site::alive(site::client(10).identity(), 1), site::dead("n10", 1)];
    site.gossip(9, false, &claims[..=rng.below(2) as usize]);
    site.wait(ms(500));
    site.packets.clear();
    site.start(&config, rng);
    let (name, host) = (*rng.pick(&["n10", "n11"]), *rng.pick(&[10, 11]));
    site.gossip(9, false, &[site::alive(Config { name: name.to_owned(), ..site::client(host) }.identity(), 1)]);
    refuse_joins(&mut site, false);
    site.wait(secs(2));
    let expected = (name != "n10" && host != 10).then_some(10).into_iter().collect();
    same(RULE, format_args!("the joins with {name} on host {host}"), &refuse_joins(&mut site, false), &expected)?;
    same(RULE, "the warnings of an agent that is not alone", &site.take_pool_events(false), &Vec::new())
}

/// Checks that a client agent repeats `retry_join` until it knows a leader and a live server, or until it leaves.
pub(super) fn client_retries(rng: &mut Rng) -> CheckOutcome {
    let mut config = site::client(US);
    (config.gossip.retry_join, config.gossip.retry_interval) = (vec![address(30, false).to_string()], secs(1));
    let mut site = Site::new(&config, rng);
    let servers = [site::alive(site::server(11).identity(), 1), site::dead("n11", 1)];
    site.gossip(9, false, &[site::alive(site::client(9).identity(), 1)]);
    site.gossip(9, false, &servers);
    refuse_joins(&mut site, false);
    let success = vec![PoolEvent::RetrySucceeded { contacted: 0 }];
    same(RULE, "the notices after another agent has joined", &site.take_pool_events(false), &success)?;
    let (has_server, has_leader) = (rng.one_in(2), !rng.one_in(3));
    if has_server {
        site.gossip(9, false, &[site::alive(site::server(10).identity(), 1)]);
    }
    routes::report(&mut site, 10, has_leader.then_some((10, 1)));
    site.wait(secs(1));
    let subject = format_args!("the number of joins (live server: {has_server}, leader: {has_leader})");
    same(RULE, subject, &refuse_joins(&mut site, false).len(), &usize::from(!(has_server && has_leader)))?;

    config.gossip.retry_join = vec!["servers.test".to_owned()];
    let mut site = Site::new(&config, rng);
    site.call(US, agent::Request::Leave);
    site.wait(secs(12));
    same(RULE, "the number of lookups by an agent that left at once", &site.lookups.len(), &1)
}
