//! Checks to which server an agent forwards each call. The test stands in for the servers.

use lictor_core::api::{Call, Consistency, Error, ReadOptions, Response, agent, kv};
use lictor_core::config::Config;
use lictor_core::gossip::Name;
use lictor_core::gossip::member::{Intent, IntentKind};
use lictor_core::gossip::message::Message;
use lictor_core::id::{Incarnation, LamportTime, Term};
use lictor_core::io::Input;
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, ForwardOutcome, LeaderInfo};
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, US, peer, secs};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "router/routes";
const SERVERS: [usize; 3] = [10, 11, 12];

/// The receiver of a forwarded call and the call's term, or `None` if the agent holds the call.
type Route = Option<(usize, u64)>;

fn read(consistency: Consistency) -> Call {
    Call::new(kv::Request::Get { key: "k".into(), read: ReadOptions { consistency, ..ReadOptions::default() } })
}

fn write() -> Call {
    Call::new(kv::Request::Put { key: "k".into(), value: "v".into(), flags: 0, mode: kv::PutMode::Set })
}

/// Starts a client agent that knows `servers`. The agent is in a leave that takes a day, which pauses anti-entropy.
/// Otherwise, the calls of anti-entropy would change the routes at random times.
fn start(mut config: Config, servers: &[usize], rng: &mut Rng) -> Cluster {
    (config.gossip.options.gossip_interval, config.gossip.options.leave_timeout) = (secs(86_400), secs(86_400));
    let mut cluster = Cluster::single(&config, rng);
    cluster.gossip(9, false, &[peers::alive(peers::client(9).identity(), 1)]);
    cluster.try_call(US, agent::Request::Leave);
    cluster.run(config.limits.leader_wait);
    let known: Vec<_> = servers.iter().map(|number| peers::alive(peers::server(*number).identity(), 1)).collect();
    cluster.gossip(9, false, &known);
    cluster
}

pub(super) fn leader_info(server: usize, term: u64) -> LeaderInfo {
    LeaderInfo { id: peer(server), address: peers::server(server).address, term: Term(term) }
}

/// Makes the server `from` report a leader and its term.
pub(super) fn report(cluster: &mut Cluster, from: usize, leader: Route) {
    cluster.message(from, Body::LeaderReply(leader.map(|(server, term)| leader_info(server, term))));
}

fn disconnect(cluster: &mut Cluster, server: usize) {
    cluster.feed(US, Input::Disconnected { to: peers::server(server).address, unsent: Vec::new() });
}

/// Reports through gossip that a server has failed and returned.
fn fail_briefly(cluster: &mut Cluster, server: usize, incarnation: u64) {
    cluster.gossip(9, false, &[peers::dead(&format!("n{server}"), incarnation)]);
    cluster.gossip(9, false, &[peers::alive(peers::server(server).identity(), incarnation + 1)]);
}

fn take_route(cluster: &mut Cluster) -> Route {
    cluster.take_forwards().pop().map(|(to, forward)| (to, forward.term.0))
}

/// Returns the route of a new call, and cancels the call.
fn route_of(cluster: &mut Cluster, call: Call) -> Route {
    cluster.messages.clear();
    let id = cluster.send(US, call);
    cluster.feed(US, Input::Hangup { id });
    take_route(cluster)
}

fn check_read(cluster: &mut Cluster, when: &str, expected: Route) -> CheckOutcome {
    same!(RULE, route_of(cluster, read(Consistency::Default)), expected, "the route of a read {when}");
    Ok(())
}

/// Sends current and outdated reports about the leader, and checks which of them a client agent believes.
pub(super) fn reports(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = start(peers::client(US), &SERVERS, rng);
    let (mut known, mut ended_term): (Route, u64) = (None, 0);
    for step in 1..40 {
        let from = *rng.pick(&SERVERS);
        if rng.one_in(10) {
            fail_briefly(&mut cluster, from, step);
            known.take_if(|(leader, _)| *leader == from);
            check_read(&mut cluster, "after a server has failed", known)?;
            continue;
        }
        let term = step / 6 + rng.between(1, 3);
        let reported = (!rng.one_in(3)).then_some((SERVERS[term as usize / 2 % 3], term));
        let is_from_leader = reported.is_some_and(|(leader, _)| leader == from);
        let when = format!("after n{from} reported {reported:?} to an agent that knew {known:?}");
        let held = known.is_none().then(|| cluster.send(US, read(Consistency::Default)));
        report(&mut cluster, from, reported);
        ended_term = known.take_if(|(leader, _)| *leader == from && !is_from_leader).map_or(ended_term, |it| it.1);
        // Only a former leader itself can take back its step-down.
        let oldest_credible = known.map_or(ended_term + u64::from(!is_from_leader), |(_, term)| term + 1);
        known = reported.filter(|_| term >= oldest_credible).or(known);
        if let Some(id) = held {
            same!(RULE, take_route(&mut cluster), known, "the route of a held read {when}");
            cluster.feed(US, Input::Hangup { id });
        }
        check_read(&mut cluster, &when, known)?;
    }
    Ok(())
}

/// Checks that a client agent sends a write only within one heartbeat interval after the leader has confirmed its term.
pub(super) fn confirmations(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, leader) = (start(peers::client(US), &SERVERS, rng), Some((10, 5)));
    report(&mut cluster, 11, leader);
    cluster.send(US, write());
    let queries = rng.between(1, 5);
    for _ in 0..queries {
        same!(RULE, std::mem::take(&mut cluster.messages), vec![(10, Body::LeaderQuery)], "the messages for a write");
        cluster.run(millis(99));
        let id = cluster.send(US, write());
        cluster.feed(US, Input::Hangup { id });
        same!(RULE, cluster.messages, Vec::new(), "the messages between two requests for a confirmation");
        cluster.run(millis(1));
    }
    check_read(&mut cluster, &format!("after {queries} unanswered queries"), leader.filter(|_| queries < 5))?;
    report(&mut cluster, 10, leader);
    let sent = cluster.take_forwards();
    same!(RULE, sent.len(), 1, "the number of writes after a confirmation");

    // A successful write is a confirmation too.
    cluster.run(millis(100));
    let id = cluster.send(US, write());
    same!(RULE, take_route(&mut cluster), None, "the route of a write after the confirmation has expired");
    cluster.answer(&sent[0], ForwardOutcome::Reply(Ok(Response::Done(true))));
    same!(RULE, take_route(&mut cluster), leader, "the route of a held write after a successful write");
    cluster.feed(US, Input::Hangup { id });
    cluster.run(millis(99));
    report(&mut cluster, 11, Some((11, 4)));
    disconnect(&mut cluster, 12);
    same!(RULE, route_of(&mut cluster, write()), leader, "the route of a write after unrelated events");
    let (change, mut expected) = (rng.below(3), None);
    match change {
        0 => disconnect(&mut cluster, 10),
        1 => report(&mut cluster, 11, Some((10, 6))),
        _ => {
            // A rebuilt cluster starts at a lower term.
            fail_briefly(&mut cluster, 10, 1);
            expected = Some((11, 1));
            report(&mut cluster, 11, expected);
        }
    }
    same!(RULE, route_of(&mut cluster, write()), expected, "the route of a write after change {change}");
    Ok(())
}

/// Makes the leader unreachable, and checks when another server starts and stops relaying a client agent's calls.
pub(super) fn relays(rng: &mut Rng) -> CheckOutcome {
    let (mut cluster, leader, relay) = (start(peers::client(US), &SERVERS, rng), Some((10, 5)), Some((11, 0)));
    report(&mut cluster, 10, leader);
    for (responsive, expected) in [(10, leader), (11, None)] {
        cluster.message(10, Body::Announce);
        let id = cluster.send(US, read(Consistency::Default));
        cluster.run(millis(499));
        cluster.message(responsive, Body::Announce);
        check_read(&mut cluster, "before a timeout", leader)?;
        cluster.run(millis(1));
        cluster.feed(US, Input::Hangup { id });
        check_read(&mut cluster, &format!("after a timeout with a message from n{responsive}"), expected)?;
    }
    cluster.run(millis(1_999));
    let id = cluster.send(US, read(Consistency::Default));
    report(&mut cluster, 11, leader);
    cluster.run(millis(1));
    report(&mut cluster, 12, Some((11, 4)));
    same!(RULE, take_route(&mut cluster), None, "the route after an early report and an outdated report");
    report(&mut cluster, 11, leader);
    same!(RULE, take_route(&mut cluster), relay, "the route of a held read after an election timeout");
    cluster.feed(US, Input::Hangup { id });
    if rng.one_in(2) {
        fail_briefly(&mut cluster, 10, 1);
    }
    for (from, reported) in [(12, leader), (12, None), (11, leader)] {
        report(&mut cluster, from, reported);
        disconnect(&mut cluster, 12);
        check_read(&mut cluster, &format!("after n{from} reported {reported:?}"), relay)?;
    }
    match rng.below(5) {
        0 => report(&mut cluster, 11, None),
        1 => report(&mut cluster, 11, Some((12, 4))),
        2 => disconnect(&mut cluster, 11),
        3 => fail_briefly(&mut cluster, 11, 1),
        _ => {
            cluster.message(10, Body::Announce);
            return check_read(&mut cluster, "after the leader has responded", leader);
        }
    }
    cluster.send(US, read(Consistency::Default));
    same!(RULE, take_route(&mut cluster), None, "the route after the loss of the relay");
    let moved = LeaderInfo { id: peer(10), ..leader_info(20, 5) };
    let (from, body, expected) = match rng.below(3) {
        0 => (10, Body::Announce, leader),
        1 => (12, Body::LeaderReply(Some(moved)), Some((20, 5))),
        _ => (12, Body::LeaderReply(Some(leader_info(10, 6))), Some((10, 6))),
    };
    cluster.message(from, body);
    same!(RULE, take_route(&mut cluster), expected, "the route of a held read once a leader is reachable");
    Ok(())
}

/// Returns a client agent's order of servers. Each closed connection moves a server to the end, so the order is
/// unchanged afterwards.
fn preference(cluster: &mut Cluster, servers: usize) -> Vec<usize> {
    let next = |_| {
        let (server, _) = route_of(cluster, read(Consistency::Stale))?;
        disconnect(cluster, server);
        Some(server)
    };
    (0..servers).filter_map(next).collect()
}

/// Checks that a client agent shuffles its servers every two to three minutes, even while the pool keeps changing.
pub(super) fn shuffles(rng: &mut Rng) -> CheckOutcome {
    // Two random orders of 13 servers are equal once in six billion draws.
    let servers: Vec<usize> = (10..23).collect();
    let mut cluster = start(peers::client(US), &servers, rng);
    let mut order = preference(&mut cluster, servers.len());
    let is_random = !order.is_sorted() && !order.iter().rev().is_sorted();
    require!(is_random && servers.iter().all(|it| order.contains(it)), RULE, "the first order is {order:?}");
    for (step, (time, is_shuffled)) in (30..).zip([(119_999, false), (60_001, true), (59_999, false), (120_001, true)])
    {
        cluster.run(millis(time));
        cluster.gossip(9, false, &[peers::alive(peers::client(step).identity(), 1)]);
        let before = std::mem::replace(&mut order, preference(&mut cluster, servers.len()));
        same!(RULE, (order != before), is_shuffled, "whether the order changed within {time} ms");
    }
    let mut cluster = start(peers::client(US), &servers[..2], rng);
    let first = preference(&mut cluster, 2);
    let is_swapped = (30..90).any(|step| {
        cluster.gossip(9, false, &[peers::alive(peers::client(step).identity(), 1)]);
        cluster.run(secs(110));
        preference(&mut cluster, 2) != first
    });
    require!(is_swapped, RULE, "two servers kept their order through more than 30 shuffles");
    Ok(())
}

/// Checks how a server chooses between the two servers of a remote datacenter, and how long it trusts their run IDs.
pub(super) fn remote(rng: &mut Rng) -> CheckOutcome {
    let mut cluster = Cluster::single(&peers::wan_server(US, "dc1"), rng);
    cluster.gossip(9, true, &[10, 11].map(|number| peers::alive(peers::wan_identity(number, "dc2"), 1)));
    let in_dc2 = |call| Call { datacenter: Some("dc2".to_owned()), ..call };
    let take_runs =
        |cluster: &mut Cluster| cluster.take_forwards().iter().map(|(to, it)| (*to, it.run)).collect::<Vec<_>>();
    let id = cluster.send(US, in_dc2(write()));
    let sent = cluster.take_forwards();
    same!(RULE, sent.len(), 1, "the number of requests for a run ID");
    let mut order = if sent[0].0 == 10 { [10, 11] } else { [11, 10] };
    cluster.answer(&sent[0], ForwardOutcome::OtherRun { named: 0, run: 7 });
    cluster.feed(US, Input::Hangup { id });
    same!(RULE, take_runs(&mut cluster), vec![(order[0], 7)], "the receiver and run ID of a write");

    let (age, closed) = (*rng.pick(&[0, 99, 100]), *rng.pick(&[0, 0, 1, 2]));
    cluster.run(millis(age));
    order[..closed].iter().for_each(|server| disconnect(&mut cluster, *server));
    order.rotate_left(closed);
    let id = cluster.send(US, in_dc2(write()));
    cluster.feed(US, Input::Hangup { id });
    let expected = vec![(order[0], if age < 100 && closed == 0 { 7 } else { 0 })];
    same!(RULE, take_runs(&mut cluster), expected, "a write after {age} ms and {closed} disconnections");

    cluster.send(US, in_dc2(read(Consistency::Stale)));
    cluster.run(secs(1));
    let moves = rng.one_in(2);
    order.rotate_left(usize::from(moves));
    cluster.message_from("dc2", order[0], Body::LeaderReply(None));
    cluster.messages.clear();
    cluster.run(secs(1));
    same!(RULE, take_route(&mut cluster), None, "the route of a read before the search has found a server");
    cluster.message_from("dc2", order[0], Body::LeaderReply(None));
    cluster.run(millis(250));
    same!(RULE, take_route(&mut cluster), moves.then_some((order[0], 0)), "the route of a resent read");
    cluster.gossip(9, true, &[peers::dead(&format!("n{}.dc2", order[0]), 1)]);
    same!(RULE, take_route(&mut cluster), Some((order[1], 0)), "the route of a read after its server has failed");
    Ok(())
}

/// Checks that a server gets no calls while it is leaving, and gets calls again as soon as it stays.
pub(super) fn refuted_leaves(rng: &mut Rng) -> CheckOutcome {
    let wan = rng.one_in(2);
    let mut cluster =
        if wan { Cluster::single(&peers::wan_server(US, "dc1"), rng) } else { start(peers::client(US), &[], rng) };
    let identity = if wan { peers::wan_identity(10, "dc2") } else { peers::server(10).identity() };
    let name = Name::from(identity.name.as_str());
    let intent = |time, kind| {
        let intent = Intent { time: LamportTime(time), kind, incarnation: Incarnation(1) };
        Message::Intent { name: name.clone(), intent }
    };
    let call = Call { datacenter: Some("dc2".to_owned()), ..read(Consistency::Stale) };
    cluster.gossip(9, wan, &[peers::alive(identity, 1), intent(5, IntentKind::Leave)]);
    same!(RULE, route_of(&mut cluster, call.clone()), None, "the route to a leaving server");
    cluster.gossip(9, wan, &[intent(6, IntentKind::Stay)]);
    same!(RULE, route_of(&mut cluster, call), Some((10, 0)), "the route to a server that stays");
    Ok(())
}

/// Checks when a client agent sends its network coordinate. A rejected coordinate is resent after one interval. An
/// accepted coordinate that does not change is resent after 40 skipped intervals.
pub(super) fn coordinates(rng: &mut Rng) -> CheckOutcome {
    let mut config = peers::client(US);
    config.gossip.send_coordinates = true;
    let mut cluster = start(config, &SERVERS, rng);
    let initial = cluster.us().gossip().coordinate().clone();
    // The first update is due 7.5 to 15 seconds after the start, of which 7 seconds have passed.
    let (mut expected, mut is_jittered) = (millis(500)..=secs(8), false);
    for round in 0..6 {
        let since = cluster.now;
        while cluster.messages.is_empty() && cluster.now.since(since) <= *expected.end() {
            let due = cluster.us().poll_timeout().unwrap_or(Instant::NEVER);
            cluster.run(due.since(cluster.now).clamp(Duration::from_micros(1), secs(60)));
        }
        // On very rare seeds, one of the disabled probes runs and moves the coordinate.
        if *cluster.us().gossip().coordinate() != initial {
            return Ok(());
        }
        report(&mut cluster, 10, Some((10, 5)));
        let (sent, took) = (cluster.take_forwards(), cluster.now.since(since));
        let problem = format_args!("{} updates were sent after {took:?}, but expected one in {expected:?}", sent.len());
        require!(sent.len() == 1 && expected.contains(&took), "coordinates/updates", "{problem}");
        is_jittered |= round > 0 && took > *expected.start() + millis(10);
        let (reply, intervals) = if round == 2 { (Ok(Response::Done(true)), 41) } else { (Err(Error::DiskFull), 1) };
        cluster.answer(&sent[0], ForwardOutcome::Reply(reply));
        expected = secs(15) * intervals..=millis(16_875) * intervals;
    }
    require!(is_jittered, "coordinates/updates", "the intervals between coordinate updates have no jitter");
    Ok(())
}
