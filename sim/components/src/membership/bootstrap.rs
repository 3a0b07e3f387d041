//! Tests an agent in both roles of the bootstrap protocol: proposing a new cluster and answering a proposal. The test
//! simulates the other servers.

use lictor_core::config::Config;
use lictor_core::gossip::Name;
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::id::{Incarnation, LamportTime};
use lictor_core::io::ServerEvent;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, BootstrapMessage};
use lictor_core::time::Duration;

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, secs, voters};
use crate::harness::{CheckOutcome, RngExt as _};
use BootstrapMessage::{Declined, Promised, Proposed, Withdrawn};

const RULE: &str = "bootstrap/protocol";
/// The interval between resends, which is the election timeout.
const RESEND: Duration = secs(1);
const PROMISE_FILE: &str = "agent/founding";

fn expecting(number: usize, servers: u32) -> Config {
    let mut config = peers::server(number);
    config.gossip.bootstrap_expect = servers;
    config
}

fn announce(cluster: &mut Cluster, config: &Config) {
    cluster.gossip(9, false, &[peers::alive(config.identity(), 1)]);
}

fn take_sent(cluster: &mut Cluster) -> Vec<(usize, BootstrapMessage)> {
    let message = |(to, body)| if let Body::Bootstrap(message) = body { Some((to, message)) } else { None };
    cluster.messages.drain(..).filter_map(message).collect()
}

/// Sends a message from the server `from`, and checks the messages that the agent sends in response.
fn exchange(
    cluster: &mut Cluster,
    from: usize,
    message: BootstrapMessage,
    expected: &[(usize, BootstrapMessage)],
) -> CheckOutcome {
    let subject = format!("the response to {message:?} from n{from}");
    cluster.message(from, Body::Bootstrap(message));
    same!(RULE, &take_sent(cluster)[..], expected, "{subject}");
    Ok(())
}

/// Checks that the agent sends `expected` after exactly one resend interval.
fn check_resend(cluster: &mut Cluster, expected: &[(usize, BootstrapMessage)]) -> CheckOutcome {
    cluster.run(RESEND - millis(1));
    same!(RULE, take_sent(cluster), Vec::new(), "the messages before a resend");
    cluster.run(millis(1));
    same!(RULE, &take_sent(cluster)[..], expected, "the resent messages");
    Ok(())
}

/// Adds a third server that keeps the cluster from bootstrapping, for example because its `bootstrap_expect` differs.
/// Checks that the agent reports the correct reason.
pub(super) fn obstacles(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&expecting(US, 3), rng);
    announce(&mut cluster, &expecting(6, 3));
    let waiting = |found, names: &str| ServerEvent::WaitingForOthers { found, expects: 3, names: names.to_owned() };
    same!(RULE, cluster.take_server_events(), vec![waiting(1, "n5"), waiting(2, "n5, n6")], "the first notices");
    let (mut third, mut then, name) = (expecting(7, 3), None, "n7".to_owned());
    let expected = match rng.below(6) {
        0 => {
            third.settings.bootstrap = true;
            Some(ServerEvent::BootstrapsAlone { name })
        }
        1 => {
            third.gossip.bootstrap_expect = *rng.pick(&[2, 4]);
            Some(ServerEvent::ExpectMismatch { name, expects: third.gossip.bootstrap_expect, we: 3 })
        }
        2 => {
            then = Some(peers::dead("n7", 1));
            Some(ServerEvent::WaitingForFailed { name })
        }
        3 => {
            then = Some(peers::left("n7", 1));
            Some(waiting(2, "n5, n6, n7"))
        }
        4 => {
            let intent = Intent { time: LamportTime(1), kind: IntentKind::Leave, incarnation: Incarnation(1) };
            then = Some(Message::Intent { name: Name::from("n7"), intent });
            None
        }
        _ => {
            // The server with the lowest ID makes the proposal.
            third = expecting(2, 3);
            None
        }
    };
    cluster.gossip(9, false, &[peers::alive(third.identity(), 1)].into_iter().chain(then).collect::<Vec<_>>());
    announce(&mut cluster, &peers::client(8));
    cluster.run(RESEND * 2);
    let actual = (cluster.take_server_events(), take_sent(&mut cluster));
    same!(RULE, actual, (expected.into_iter().collect(), Vec::new()), "the outputs despite an obstacle");
    Ok(())
}

/// Answers the agent's proposal in random ways.
pub(super) fn proposer(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&expecting(US, 3), rng);
    announce(&mut cluster, &expecting(6, 3));
    announce(&mut cluster, &expecting(7, 3));
    cluster.notices.clear();
    let sent = take_sent(&mut cluster);
    let number = if let Some((_, Proposed { number, .. })) = sent.first() { *number } else { 0 };
    let (proposal, stale) = (Proposed { number, configuration: voters(&[US, 6, 7]) }, number ^ 1);
    same!(RULE, sent, vec![(6, proposal.clone()), (7, proposal.clone())], "the proposals");
    announce(&mut cluster, &peers::client(8));
    exchange(&mut cluster, 7, Promised { number: stale }, &[(7, Withdrawn { number: stale })])?;
    exchange(&mut cluster, 7, Declined { number: stale, settled: true }, &[])?;
    exchange(&mut cluster, 7, Declined { number, settled: false }, &[])?;
    exchange(&mut cluster, 7, proposal.clone(), &[(7, Declined { number, settled: false })])?;
    exchange(&mut cluster, 9, Promised { number }, &[])?;
    exchange(&mut cluster, 6, Promised { number }, &[])?;
    check_resend(&mut cluster, &[(7, proposal.clone())])?;
    let (withdrawals, name) = ([6, 7].map(|to| (to, Withdrawn { number })), "n7".to_owned());
    let expected = match rng.below(4) {
        0 => {
            exchange(&mut cluster, 7, Declined { number, settled: true }, &withdrawals)?;
            check_resend(&mut cluster, &[])?;
            ServerEvent::AlreadyInCluster { name }
        }
        1 => {
            cluster.gossip(9, false, &[peers::dead("n7", 1)]);
            same!(RULE, &take_sent(&mut cluster)[..], &withdrawals[..], "the messages after a failure");
            exchange(&mut cluster, 7, Promised { number }, &withdrawals[1..])?;
            ServerEvent::WaitingForFailed { name }
        }
        2 => {
            announce(&mut cluster, &expecting(10, 3));
            let sent = take_sent(&mut cluster);
            let number = if let Some((_, Proposed { number, .. })) = sent.last() { *number } else { 0 };
            let proposals = [6, 7, 10].map(|to| (to, Proposed { number, configuration: voters(&[US, 6, 7, 10]) }));
            same!(RULE, sent, [&withdrawals[..], &proposals[..]].concat(), "the messages after a fourth server");
            [6, 7, 10].into_iter().try_for_each(|from| exchange(&mut cluster, from, Promised { number }, &[]))?;
            ServerEvent::Bootstrapped { members: 4 }
        }
        _ => {
            exchange(&mut cluster, 7, Promised { number }, &[])?;
            exchange(&mut cluster, 7, Promised { number }, &[])?;
            exchange(&mut cluster, 7, proposal, &[(7, Declined { number, settled: true })])?;
            ServerEvent::Bootstrapped { members: 3 }
        }
    };
    let is_blank = !matches!(expected, ServerEvent::Bootstrapped { .. });
    same!(
        RULE,
        (cluster.take_server_events(), cluster.us().raft().is_blank()),
        (vec![expected], is_blank),
        "the result"
    );
    Ok(())
}

/// Checks that an agent keeps its bootstrap promise. After accepting one proposal, the agent must accept no competing
/// proposal until it is released from the promise.
pub(super) fn promiser(rng: &mut Rng) -> CheckOutcome {
    let config = expecting(US, *rng.pick(&[0, 3]));
    let mut cluster = Cluster::single(&config, rng);
    let meet = |cluster: &mut Cluster| [2, 3].into_iter().for_each(|number| announce(cluster, &expecting(number, 3)));
    let propose = |number, servers: &[usize]| Proposed { number, configuration: voters(servers) };
    let (all, declined) = ([2, 3, US], |to, number| [(to, Declined { number, settled: false })]);
    announce(&mut cluster, &expecting(2, 3));
    exchange(&mut cluster, 2, propose(1, &[2, US]), &declined(2, 1))?;
    exchange(&mut cluster, 3, propose(1, &all), &declined(3, 1))?;
    meet(&mut cluster);
    exchange(&mut cluster, 2, propose(1, *rng.pick(&[&[2, 4, US], &[2, 3, 4], &[3, 4, US]])), &declined(2, 1))?;
    cluster.is_full = true;
    exchange(&mut cluster, 3, propose(2, &all), &[])?;
    cluster.is_full = false;
    cluster.run(RESEND);
    let promise = [(2, Promised { number: 7 })];
    exchange(&mut cluster, 2, propose(7, &all), &promise)?;
    check_resend(&mut cluster, &promise)?;
    let is_corrupt = rng.one_in(5);
    if is_corrupt || rng.one_in(2) {
        cluster.files.entry(PROMISE_FILE.to_owned()).or_default().truncate(if is_corrupt { 5 } else { usize::MAX });
        cluster.start_agent(&config, rng);
        meet(&mut cluster);
    }
    exchange(&mut cluster, 3, propose(8, &all), &declined(3, 8))?;
    if is_corrupt {
        return exchange(&mut cluster, 2, propose(7, &all), &declined(2, 7));
    }
    exchange(&mut cluster, 2, propose(9, &all), &promise)?;
    check_resend(&mut cluster, &promise)?;
    let (mut next, release) = (all, rng.below(6));
    match release {
        0 => exchange(&mut cluster, 2, Withdrawn { number: 7 }, &[])?,
        1 => {
            cluster.gossip(9, false, &[peers::left("n2", 1)]);
            next = [3, 4, US];
        }
        2 => {
            // The proposer has lost its disk, and returns with a new ID.
            let replacement = Config { id: peers::peer(1), ..expecting(2, 3) };
            cluster.gossip(9, false, &[peers::alive(replacement.identity(), 2)]);
            next = [1, 3, US];
        }
        3 => exchange(&mut cluster, 2, Withdrawn { number: 9 }, &[])?,
        4 => exchange(&mut cluster, 3, Withdrawn { number: 7 }, &[])?,
        _ => cluster.gossip(9, false, &[peers::dead("n2", 1)]),
    }
    let is_released = release < 3;
    same!(RULE, cluster.files.contains_key(PROMISE_FILE), !is_released, "whether the promise is on disk");
    exchange(
        &mut cluster,
        3,
        propose(8, &next),
        &if is_released { [(3, Promised { number: 8 })] } else { declined(3, 8) },
    )
}
