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

use super::site::{self, Site, US, peer, secs};
use super::{CheckOutcome, RngExt as _, holds, ms, same};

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
fn start(mut config: Config, servers: &[usize], rng: &mut Rng) -> Site {
    (config.gossip.options.gossip_interval, config.gossip.options.leave_timeout) = (secs(86_400), secs(86_400));
    let mut site = Site::new(&config, rng);
    site.gossip(9, false, &[site::alive(site::client(9).identity(), 1)]);
    site.call(US, agent::Request::Leave);
    site.wait(config.limits.leader_wait);
    let known: Vec<_> = servers.iter().map(|number| site::alive(site::server(*number).identity(), 1)).collect();
    site.gossip(9, false, &known);
    site
}

fn leader_info(server: usize, term: u64) -> LeaderInfo {
    LeaderInfo { id: peer(server), address: site::server(server).address, term: Term(term) }
}

/// Makes the server `from` report a leader and its term.
pub(super) fn report(site: &mut Site, from: usize, leader: Route) {
    site.message(from, Body::LeaderReply(leader.map(|(server, term)| leader_info(server, term))));
}

fn disconnect(site: &mut Site, server: usize) {
    site.feed(US, Input::Disconnected { to: site::server(server).address, unsent: Vec::new() });
}

/// Reports through gossip that a server has failed and returned.
fn fail_briefly(site: &mut Site, server: usize, incarnation: u64) {
    site.gossip(9, false, &[site::dead(&format!("n{server}"), incarnation)]);
    site.gossip(9, false, &[site::alive(site::server(server).identity(), incarnation + 1)]);
}

fn take_route(site: &mut Site) -> Route {
    site.take_forwards().pop().map(|(to, forward)| (to, forward.term.0))
}

/// Returns the route of a new call, and cancels the call.
fn route_of(site: &mut Site, call: Call) -> Route {
    site.messages.clear();
    let id = site.begin(call);
    site.feed(US, Input::Hangup { id });
    take_route(site)
}

fn check_read(site: &mut Site, when: &str, expected: Route) -> CheckOutcome {
    same(RULE, format_args!("the route of a read {when}"), &route_of(site, read(Consistency::Default)), &expected)
}

/// Sends current and outdated reports about the leader, and checks which of them a client agent believes.
pub(super) fn reports(rng: &mut Rng) -> CheckOutcome {
    let mut site = start(site::client(US), &SERVERS, rng);
    let (mut known, mut ended_term): (Route, u64) = (None, 0);
    for step in 1..40 {
        let from = *rng.pick(&SERVERS);
        if rng.one_in(10) {
            fail_briefly(&mut site, from, step);
            known.take_if(|(leader, _)| *leader == from);
            check_read(&mut site, "after a server has failed", known)?;
            continue;
        }
        let term = step / 6 + rng.between(1, 3);
        let reported = (!rng.one_in(3)).then_some((SERVERS[term as usize / 2 % 3], term));
        let is_from_leader = reported.is_some_and(|(leader, _)| leader == from);
        let when = format!("after n{from} reported {reported:?} to an agent that knew {known:?}");
        let held = known.is_none().then(|| site.begin(read(Consistency::Default)));
        report(&mut site, from, reported);
        ended_term = known.take_if(|(leader, _)| *leader == from && !is_from_leader).map_or(ended_term, |it| it.1);
        // Only a former leader itself can take back its step-down.
        let oldest_credible = known.map_or(ended_term + u64::from(!is_from_leader), |(_, term)| term + 1);
        known = reported.filter(|_| term >= oldest_credible).or(known);
        if let Some(id) = held {
            same(RULE, format_args!("the route of a held read {when}"), &take_route(&mut site), &known)?;
            site.feed(US, Input::Hangup { id });
        }
        check_read(&mut site, &when, known)?;
    }
    Ok(())
}

/// Checks that a client agent sends a write only within one heartbeat interval after the leader has confirmed its term.
pub(super) fn confirmations(rng: &mut Rng) -> CheckOutcome {
    let (mut site, leader) = (start(site::client(US), &SERVERS, rng), Some((10, 5)));
    report(&mut site, 11, leader);
    site.begin(write());
    let queries = rng.between(1, 5);
    for _ in 0..queries {
        same(RULE, "the messages for a write", &std::mem::take(&mut site.messages), &vec![(10, Body::LeaderQuery)])?;
        site.wait(ms(99));
        let id = site.begin(write());
        site.feed(US, Input::Hangup { id });
        same(RULE, "the messages between two requests for a confirmation", &site.messages, &Vec::new())?;
        site.wait(ms(1));
    }
    check_read(&mut site, &format!("after {queries} unanswered queries"), leader.filter(|_| queries < 5))?;
    report(&mut site, 10, leader);
    let sent = site.take_forwards();
    same(RULE, "the number of writes after a confirmation", &sent.len(), &1)?;

    // A successful write is a confirmation too.
    site.wait(ms(100));
    let id = site.begin(write());
    same(RULE, "the route of a write after the confirmation has expired", &take_route(&mut site), &None)?;
    site.answer(&sent[0], ForwardOutcome::Reply(Ok(Response::Done(true))));
    same(RULE, "the route of a held write after a successful write", &take_route(&mut site), &leader)?;
    site.feed(US, Input::Hangup { id });
    site.wait(ms(99));
    report(&mut site, 11, Some((11, 4)));
    disconnect(&mut site, 12);
    same(RULE, "the route of a write after unrelated events", &route_of(&mut site, write()), &leader)?;
    let (change, mut expected) = (rng.below(3), None);
    match change {
        0 => disconnect(&mut site, 10),
        1 => report(&mut site, 11, Some((10, 6))),
        _ => {
            // A rebuilt cluster starts at a lower term.
            fail_briefly(&mut site, 10, 1);
            expected = Some((11, 1));
            report(&mut site, 11, expected);
        }
    }
    same(RULE, format_args!("the route of a write after change {change}"), &route_of(&mut site, write()), &expected)
}

/// Makes the leader unreachable, and checks when another server starts and stops relaying a client agent's calls.
pub(super) fn relays(rng: &mut Rng) -> CheckOutcome {
    let (mut site, leader, relay) = (start(site::client(US), &SERVERS, rng), Some((10, 5)), Some((11, 0)));
    report(&mut site, 10, leader);
    for (responsive, expected) in [(10, leader), (11, None)] {
        let id = site.begin(read(Consistency::Default));
        site.wait(ms(499));
        site.message(responsive, Body::Announce);
        check_read(&mut site, "before a timeout", leader)?;
        site.wait(ms(1));
        site.feed(US, Input::Hangup { id });
        check_read(&mut site, &format!("after a timeout with a message from n{responsive}"), expected)?;
    }
    site.wait(ms(1_999));
    let id = site.begin(read(Consistency::Default));
    report(&mut site, 11, leader);
    site.wait(ms(1));
    report(&mut site, 12, Some((11, 4)));
    same(RULE, "the route after an early report and an outdated report", &take_route(&mut site), &None)?;
    report(&mut site, 11, leader);
    same(RULE, "the route of a held read after an election timeout", &take_route(&mut site), &relay)?;
    site.feed(US, Input::Hangup { id });
    if rng.one_in(2) {
        fail_briefly(&mut site, 10, 1);
    }
    for (from, reported) in [(12, leader), (12, None), (11, leader)] {
        report(&mut site, from, reported);
        disconnect(&mut site, 12);
        check_read(&mut site, &format!("after n{from} reported {reported:?}"), relay)?;
    }
    match rng.below(5) {
        0 => report(&mut site, 11, None),
        1 => report(&mut site, 11, Some((12, 4))),
        2 => disconnect(&mut site, 11),
        3 => fail_briefly(&mut site, 11, 1),
        _ => {
            site.message(10, Body::Announce);
            return check_read(&mut site, "after the leader has responded", leader);
        }
    }
    site.begin(read(Consistency::Default));
    same(RULE, "the route after the loss of the relay", &take_route(&mut site), &None)?;
    let moved = LeaderInfo { id: peer(10), ..leader_info(20, 5) };
    let (from, body, expected) = match rng.below(3) {
        0 => (10, Body::Announce, leader),
        1 => (12, Body::LeaderReply(Some(moved)), Some((20, 5))),
        _ => (12, Body::LeaderReply(Some(leader_info(10, 6))), Some((10, 6))),
    };
    site.message(from, body);
    same(RULE, "the route of a held read once a leader is reachable", &take_route(&mut site), &expected)
}

/// Returns a client agent's order of servers. Each closed connection moves a server to the end, so the order is
/// unchanged afterwards.
fn preference(site: &mut Site, servers: usize) -> Vec<usize> {
    let next = |_| {
        let (server, _) = route_of(site, read(Consistency::Stale))?;
        disconnect(site, server);
        Some(server)
    };
    (0..servers).filter_map(next).collect()
}

/// Checks that a client agent shuffles its servers every two to three minutes, even while the pool keeps changing.
pub(super) fn shuffles(rng: &mut Rng) -> CheckOutcome {
    // Two random orders of 13 servers are equal once in six billion draws.
    let servers: Vec<usize> = (10..23).collect();
    let mut site = start(site::client(US), &servers, rng);
    let mut order = preference(&mut site, servers.len());
    let is_random = !order.is_sorted() && !order.iter().rev().is_sorted();
    holds(
        RULE,
        is_random && servers.iter().all(|it| order.contains(it)),
        format_args!("the first order is {order:?}"),
    )?;
    for (step, (time, is_shuffled)) in (30..).zip([(119_999, false), (60_001, true), (59_999, false), (120_001, true)])
    {
        site.wait(ms(time));
        site.gossip(9, false, &[site::alive(site::client(step).identity(), 1)]);
        let before = std::mem::replace(&mut order, preference(&mut site, servers.len()));
        same(RULE, format_args!("whether the order changed within {time} ms"), &(order != before), &is_shuffled)?;
    }
    let mut site = start(site::client(US), &servers[..2], rng);
    let first = preference(&mut site, 2);
    let is_swapped = (30..90).any(|step| {
        site.gossip(9, false, &[site::alive(site::client(step).identity(), 1)]);
        site.wait(secs(110));
        preference(&mut site, 2) != first
    });
    holds(RULE, is_swapped, "two servers kept their order through more than 30 shuffles")
}

/// Checks how a server chooses between the two servers of a remote datacenter, and how long it trusts their run IDs.
pub(super) fn remote(rng: &mut Rng) -> CheckOutcome {
    let mut site = Site::new(&site::wan_server(US, "dc1"), rng);
    site.gossip(9, true, &[10, 11].map(|number| site::alive(site::wan_identity(number, "dc2"), 1)));
    let in_dc2 = |call| Call { datacenter: Some("dc2".to_owned()), ..call };
    let take_runs = |site: &mut Site| site.take_forwards().iter().map(|(to, it)| (*to, it.run)).collect::<Vec<_>>();
    let id = site.begin(in_dc2(write()));
    let sent = site.take_forwards();
    same(RULE, "the number of requests for a run ID", &sent.len(), &1)?;
    let mut order = if sent[0].0 == 10 { [10, 11] } else { [11, 10] };
    site.answer(&sent[0], ForwardOutcome::OtherRun { named: 0, run: 7 });
    site.feed(US, Input::Hangup { id });
    same(RULE, "the receiver and run ID of a write", &take_runs(&mut site), &vec![(order[0], 7)])?;

    let (age, closed) = (*rng.pick(&[0, 99, 100]), *rng.pick(&[0, 0, 1, 2]));
    site.wait(ms(age));
    order[..closed].iter().for_each(|server| disconnect(&mut site, *server));
    order.rotate_left(closed);
    let id = site.begin(in_dc2(write()));
    site.feed(US, Input::Hangup { id });
    let expected = vec![(order[0], if age < 100 && closed == 0 { 7 } else { 0 })];
    same(RULE, format_args!("a write after {age} ms and {closed} disconnections"), &take_runs(&mut site), &expected)?;

    site.begin(in_dc2(read(Consistency::Stale)));
    site.wait(secs(1));
    order.rotate_left(rng.below(2) as usize);
    site.message_from("dc2", order[0], Body::LeaderReply(None));
    site.messages.clear();
    site.wait(secs(1));
    same(RULE, "the route of a resent read", &take_route(&mut site), &Some((order[0], 0)))?;
    site.gossip(9, true, &[site::dead(&format!("n{}.dc2", order[0]), 1)]);
    same(RULE, "the route of a read after its server has failed", &take_route(&mut site), &Some((order[1], 0)))
}

/// Checks that a server gets no calls while it is leaving, and gets calls again as soon as it stays.
pub(super) fn refuted_leaves(rng: &mut Rng) -> CheckOutcome {
    let wan = rng.one_in(2);
    let mut site = if wan { Site::new(&site::wan_server(US, "dc1"), rng) } else { start(site::client(US), &[], rng) };
    let identity = if wan { site::wan_identity(10, "dc2") } else { site::server(10).identity() };
    let name = Name::from(identity.name.as_str());
    let intent = |time, kind| {
        let intent = Intent { time: LamportTime(time), kind, incarnation: Incarnation(1) };
        Message::Intent { name: name.clone(), intent }
    };
    let call = Call { datacenter: Some("dc2".to_owned()), ..read(Consistency::Stale) };
    site.gossip(9, wan, &[site::alive(identity, 1), intent(5, IntentKind::Leave)]);
    same(RULE, "the route to a leaving server", &route_of(&mut site, call.clone()), &None)?;
    site.gossip(9, wan, &[intent(6, IntentKind::Stay)]);
    same(RULE, "the route to a server that stays", &route_of(&mut site, call), &Some((10, 0)))
}

/// Checks when a client agent sends its network coordinate. A rejected coordinate is resent after one interval. An
/// accepted coordinate that does not change is resent after 40 skipped intervals.
pub(super) fn coordinates(rng: &mut Rng) -> CheckOutcome {
    let mut config = site::client(US);
    config.gossip.send_coordinates = true;
    let mut site = start(config, &SERVERS, rng);
    let initial = site.us().gossip().coordinate().clone();
    // The first update is due 7.5 to 15 seconds after the start, of which 7 seconds have passed.
    let (mut expected, mut is_jittered) = (ms(500)..=secs(8), false);
    for round in 0..6 {
        let since = site.now;
        while site.messages.is_empty() && site.now.since(since) <= *expected.end() {
            let due = site.us().poll_timeout().unwrap_or(Instant::NEVER);
            site.wait(due.since(site.now).clamp(Duration::from_micros(1), secs(60)));
        }
        // On very rare seeds, one of the disabled probes runs and moves the coordinate.
        if *site.us().gossip().coordinate() != initial {
            return Ok(());
        }
        report(&mut site, 10, Some((10, 5)));
        let (sent, took) = (site.take_forwards(), site.now.since(since));
        let problem = format_args!("{} updates were sent after {took:?}, but expected one in {expected:?}", sent.len());
        holds("coordinates/updates", sent.len() == 1 && expected.contains(&took), problem)?;
        is_jittered |= round > 0 && took > *expected.start() + ms(10);
        let (reply, intervals) = if round == 2 { (Ok(Response::Done(true)), 41) } else { (Err(Error::DiskFull), 1) };
        site.answer(&sent[0], ForwardOutcome::Reply(reply));
        expected = secs(15) * intervals..=ms(16_875) * intervals;
    }
    holds("coordinates/updates", is_jittered, "the intervals between coordinate updates have no jitter")
}
