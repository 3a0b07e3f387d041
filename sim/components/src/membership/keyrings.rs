//! Checks when an agent writes its keyring files, and how a server coordinates a keyring operation across datacenters.

use std::collections::BTreeMap;

use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{self, Call, Error, Reply, Response, agent};
use lictor_core::config::Config;
use lictor_core::error::Busy;
use lictor_core::gossip::{Gossip, Key};
use lictor_core::io::PoolEvent;
use lictor_core::keyring::{self, LOCAL, REMOTE};
use lictor_core::rng::Rng;
use lictor_core::rpc::ForwardOutcome;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, address};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "keyring/agent";
/// The numbers of the remote servers. Server 2 is in the datacenter `dc2`, and so on.
const REMOTE_SERVERS: [usize; 2] = [2, 3];

fn key(number: u8) -> Key {
    Key::new(&[number; 16]).expect("the key length should be valid")
}

fn encoded(number: u8) -> String {
    keyring::format_key(&key(number))
}

/// Adds a key to a configuration. The agent still accepts the test's plaintext gossip.
fn with_key(mut config: Config, number: u8) -> Config {
    (config.gossip.encryption.key, config.gossip.encryption.verify_incoming) = (Some(key(number)), false);
    config
}

fn keys_of(gossip: &Gossip) -> Vec<u8> {
    gossip.encryption().iter().flat_map(|it| it.keyring.keys()).map(|key| key.as_bytes()[0]).collect()
}

fn rings(reply: Option<Reply>) -> Vec<Ring> {
    if let Some(Ok(Response::Keyrings(rings))) = reply { rings } else { Vec::new() }
}

/// Checks that a configured key is stored once it has worked in its pool. The stored key then takes precedence.
pub(super) fn files(rng: &mut Rng) -> CheckOutcome {
    let config = rng.pick(&[peers::client(US), peers::server(US), peers::wan_server(US, "dc1")]).clone();
    let mut cluster = Cluster::single(&with_key(config.clone(), 1), rng);
    let stored = |cluster: &Cluster| [LOCAL, REMOTE].map(|file| cluster.files.contains_key(file));
    let mut expected = [false; 2];
    for wan in [false, true].into_iter().filter(|wan| !wan || config.wan.is_some()) {
        cluster.run(millis(rng.between(1, 900)));
        same!(RULE, stored(&cluster), expected, "the keyring files of a pool without other members");
        cluster.is_full = rng.one_in(2);
        let other = if wan { peers::wan_identity(10, "dc2") } else { peers::client(10).identity() };
        cluster.gossip(10, wan, &[peers::alive(other, 1)]);
        if std::mem::take(&mut cluster.is_full) {
            cluster.run(millis(4_999));
            same!(RULE, stored(&cluster), expected, "the keyring files before a retry");
            cluster.run(millis(1));
        }
        expected = [true, wan || config.server && config.wan.is_none()];
        same!(RULE, stored(&cluster), expected, "the keyring files once the key has worked");
    }
    if config.wan.is_none() {
        cluster.files.remove(REMOTE);
    }
    let configured = *rng.pick(&[1, 2]);
    cluster.start_agent(&with_key(config.clone(), configured), rng);
    same!(
        RULE,
        (stored(&cluster), keys_of(cluster.us().gossip())),
        (expected, vec![1]),
        "the files and keys after a restart"
    );
    let unused = [LOCAL, REMOTE].into_iter().filter(|file| configured != 1 && (*file == LOCAL || config.wan.is_some()));
    let warnings = unused.map(|file| PoolEvent::KeyUnused { file }).collect::<Vec<_>>();
    same!(RULE, cluster.take_pool_events(false), warnings, "the warnings about the configured key");
    Ok(())
}

/// Checks that a single server reports each result for both pools, whether or not the server has a WAN pool.
pub(super) fn single_server(rng: &mut Rng) -> CheckOutcome {
    let config = if rng.one_in(3) { peers::wan_server(US, "dc1") } else { peers::server(US) };
    let mut cluster = Cluster::single(&with_key(config, 1), rng);
    let both =
        |ring: Ring| [true, false].map(|wan| Ring { wan, datacenter: "dc1".to_owned(), ..ring.clone() }).to_vec();
    let refused = keyring::parse_key("!").err().map(|error| error.to_string());
    let keys = BTreeMap::from([(encoded(1), 1), (encoded(2), 1)]);
    for (request, expected) in [
        (Request::Install("!".to_owned()), Ring { refused, ..Ring::default() }),
        (Request::Install(encoded(2)), Ring { nodes: 1, ..Ring::default() }),
        (Request::List, Ring { nodes: 1, keys, ..Ring::default() }),
    ] {
        same!(RULE, rings(cluster.try_call(US, request.clone())), both(expected), "the result of {request:?}");
    }
    same!(RULE, cluster.connection_keys, vec![key(1), key(2)], "the keys that authenticate connections");
    let failed = rings(cluster.try_call(US, Request::Use(encoded(3))));
    let names = failed.iter().flat_map(|ring| ring.errors.keys()).map(String::as_str).collect::<Vec<_>>();
    same!(RULE, names, vec!["n5.dc1", "n5"], "the members that lack a key");
    Ok(())
}

/// The way in which a remote datacenter answers a keyring request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Success,
    /// A member has rejected the change, so the datacenter has kept its keys.
    Rejected,
    /// The call has failed, so the change may have taken effect.
    Unknown,
}

/// Checks that exactly the servers in `answers` have received `request`, and answers for them.
fn answer_all(cluster: &mut Cluster, request: &Request, answers: &[(usize, Answer)]) -> CheckOutcome {
    let (mut sent, inquiries): (Vec<_>, Vec<_>) =
        cluster.take_forwards().into_iter().partition(|(_, it)| matches!(it.call.request, api::Request::Keyring(_)));
    for inquiry in &inquiries {
        cluster.answer(inquiry, ForwardOutcome::OtherRun { named: 0, run: 7 });
    }
    sent.extend(cluster.take_forwards());
    sent.sort_by_key(|(to, _)| *to);
    let actual: Vec<_> = sent.iter().map(|(to, forward)| (*to, forward.call.request.clone())).collect();
    same!(
        RULE,
        actual,
        answers.iter().map(|(to, _)| (*to, request.clone().into())).collect::<Vec<_>>(),
        "the remote requests"
    );
    for (call, (server, answer)) in sent.iter().zip(answers) {
        let errors = (*answer == Answer::Rejected).then(|| ("n9".to_owned(), "no".to_owned())).into_iter().collect();
        let ring = Ring { datacenter: format!("dc{server}"), nodes: 1, errors, ..Ring::default() };
        let reply =
            if *answer == Answer::Unknown { Err(Error::ShuttingDown) } else { Ok(Response::Keyrings(vec![ring])) };
        cluster.answer(call, ForwardOutcome::Reply(reply));
    }
    Ok(())
}

fn add_datacenter(cluster: &mut Cluster, server: usize, rng: &mut Rng) {
    cluster.mocks_remote_servers = true;
    cluster.start_agent(&with_key(peers::wan_server(server, &format!("dc{server}")), 1), rng);
    cluster.try_call(US, agent::Request::Join { addresses: vec![address(server, true).to_string()], wan: true });
}

/// Joins three datacenters, one of them during a keyring operation, and installs a second key in all of them.
fn start_datacenters(rng: &mut Rng) -> Result<Cluster, String> {
    let mut cluster = Cluster::single(&with_key(peers::wan_server(US, "dc1"), 1), rng);
    let successes = REMOTE_SERVERS.map(|server| (server, Answer::Success));
    add_datacenter(&mut cluster, 2, rng);
    let id = cluster.send(US, Call::new(Request::List));
    add_datacenter(&mut cluster, 3, rng);
    successes.chunks(1).try_for_each(|answers| answer_all(&mut cluster, &Request::List, answers))?;
    same!(RULE, rings(cluster.take_reply(id)).len(), 4, "the number of pools after a datacenter has joined late");
    same!(
        RULE,
        rings(cluster.try_call(US, Request::Use(encoded(2)))).len(),
        2,
        "the number of pools that reject a key"
    );
    cluster.send(US, Call::new(Request::Install(encoded(2))));
    answer_all(&mut cluster, &Request::Install(encoded(2)), &successes)?;
    Ok(cluster)
}

/// Checks that a keyring change takes effect in all datacenters or is rolled back. The remote servers take part in WAN
/// gossip, but the test answers the calls for their LAN pools.
pub(super) fn datacenters(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start_datacenters(rng)?;
    let successes = REMOTE_SERVERS.map(|server| (server, Answer::Success));
    let (change, inverse, changed) = if rng.one_in(2) {
        (Request::Use(encoded(2)), Request::Use(encoded(1)), vec![2, 1])
    } else {
        (Request::Remove(encoded(2)), Request::Install(encoded(2)), vec![1])
    };
    let own_keys = |cluster: &Cluster| (keys_of(cluster.us().gossip()), cluster.us().wan().map_or_default(keys_of));
    let id = cluster.send(US, Call::new(change.clone()));
    same!(RULE, own_keys(&cluster), (vec![1, 2], vec![1, 2]), "the keys before the remote change");
    let choices = [Answer::Success, Answer::Success, Answer::Success, Answer::Rejected, Answer::Unknown];
    let [answers, rollbacks] = [(); 2].map(|()| REMOTE_SERVERS.map(|server| (server, *rng.pick(&choices))));
    cluster.is_full = rng.one_in(2);
    answer_all(&mut cluster, &change, &answers)?;
    let succeeds = answers == successes && !cluster.is_full;
    let needs_rollback = |(server, _): &(usize, Answer)| !succeeds && !answers.contains(&(*server, Answer::Rejected));
    answer_all(&mut cluster, &inverse, &rollbacks.into_iter().filter(needs_rollback).collect::<Vec<_>>())?;
    let subject = format!("{change:?} with the answers {answers:?} and the rollbacks {rollbacks:?}");
    let expected = if succeeds { changed } else { vec![1, 2] };
    same!(RULE, own_keys(&cluster), (expected.clone(), expected), "the keys after {subject}");

    // Each pool has a datacenter, may have failed, and may have failed to roll back.
    let mut expected = vec![("dc1".to_owned(), answers == successes && !succeeds, false); 2];
    for ((server, answer), (_, rollback)) in answers.into_iter().zip(rollbacks) {
        let is_stuck = !succeeds && answer == Answer::Success && rollback != Answer::Success;
        expected.push((format!("dc{server}"), is_stuck || answer != Answer::Success, is_stuck));
    }
    let summary = |ring: Ring| {
        let error = ring.error();
        (ring.datacenter, error.is_some(), error.is_some_and(|text| text.contains("roll")))
    };
    same!(RULE, rings(cluster.take_reply(id)).into_iter().map(summary).collect::<Vec<_>>(), expected, "{subject}");
    if rng.one_in(4) {
        require!(
            (0..16).all(|_| cluster.try_call(US, Request::List).is_none()),
            RULE,
            "one of 16 operations ended early"
        );
        let busy = Error::Busy { what: Busy::KeyOperations, limit: 16 };
        same!(RULE, cluster.try_call(US, Request::List), Some(Err(busy)), "the reply to a 17th operation");
    }
    Ok(())
}

/// Checks that a keyring operation names the members that should be in a pool but are missing after a restart.
pub(super) fn missing_members(rng: &mut Rng) -> CheckOutcome {
    let config = with_key(peers::wan_server(US, "dc1"), 1);
    let mut cluster = Cluster::single(&config, rng);
    cluster.gossip(9, true, &[peers::alive(peers::wan_identity(20, "dc2"), 1)]);
    cluster.gossip(9, false, &[10, 11, 12, 13].map(|number| peers::alive(peers::client(number).identity(), 1)));
    cluster.gossip(9, false, &[peers::dead("n11", 1), peers::left("n12", 1)]);
    cluster.run(millis(500));
    cluster.start_agent(&config, rng);
    cluster.gossip(9, false, &[14, 15].map(|number| peers::alive(peers::wan_server(number, "dc1").identity(), 1)));
    cluster.gossip(9, false, &[peers::dead("n14", 1), peers::left("n15", 1)]);
    let remote = address(20, true).to_string();
    let forgotten = *rng.pick(&["n10", "n11", remote.as_str()]);
    cluster.try_call(US, agent::Request::ForceLeave { node: forgotten.to_owned(), prune: false });
    let id = cluster.send(US, Call::new(Request::List));
    cluster.run(millis(3_000));
    let rings = rings(cluster.take_reply(id));
    let names: Vec<&str> = rings.iter().flat_map(|ring| ring.errors.keys()).map(String::as_str).collect();
    let expected = [remote.as_str(), "n14.dc1", "n10", "n11", "n13", "n14"].into_iter().filter(|it| *it != forgotten);
    same!(RULE, names, expected.collect::<Vec<_>>(), "the members that did not list their keys");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_that_all_remote_datacenters_reject_is_answered_immediately() -> CheckOutcome {
        for change in [Request::Use(encoded(2)), Request::Remove(encoded(2))] {
            let mut cluster = start_datacenters(&mut Rng::seeded(1))?;
            let id = cluster.send(US, Call::new(change.clone()));
            answer_all(&mut cluster, &change, &REMOTE_SERVERS.map(|server| (server, Answer::Rejected)))?;
            let failed: Vec<bool> = rings(cluster.take_reply(id)).iter().map(|ring| ring.error().is_some()).collect();
            assert_eq!(failed, [false, false, true, true], "the pools that rejected {change:?}");
        }
        Ok(())
    }
}
