//! Stops a voter in a small cluster. Checks how autopilot reports the failure, removes the voter and promotes a
//! replacement.

use lictor_core::api::Response;
use lictor_core::api::operator::{self, Autopilot, Problem};
use lictor_core::config::Config;
use lictor_core::id::Index;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::cluster::{Cluster, millis};
use crate::harness::peers::{self, address, peer, secs};
use crate::harness::pool;
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "autopilot/replacement";
const HEARTBEAT: Duration = millis(100);
const DEAD_AFTER: Duration = secs(4);
const STABLE_AFTER: Duration = secs(2);
/// The interval between two health checks, which is a quarter of the stabilization time.
const PAUSE: Duration = millis(500);
/// The time by which a new server's probation has ended. It takes more than two heartbeats.
const PROBATION: Duration = millis(500);
/// The number of the server that joins later.
const NEWCOMER: usize = 20;

/// A cluster in which one voter has stopped.
struct Outage {
    cluster: Cluster,
    leader: usize,
    victim: usize,
    since: Instant,
    /// How long the stopped voter may go without contact before it counts as unhealthy.
    silent_after: Duration,
    /// Whether gossip has marked the unresponsive server (`victim`) as failed.
    has_failed: bool,
}

impl Outage {
    /// Compares the leader's health report with the state of the servers.
    fn check_health(&mut self) -> CheckOutcome {
        const RULE: &str = "autopilot/health";
        let Some(Ok(Response::Health(health))) = self.cluster.try_call(self.leader, operator::Request::AutopilotHealth)
        else {
            return Err(violation!(RULE, "the leader did not report the health of the servers"));
        };
        let (raft, elapsed) = (self.cluster.agents[self.leader].raft(), self.cluster.now.since(self.since));
        let (mut healthy_voters, mut are_healthy) = (0, true);
        for server in &health.servers {
            let (number, contact) = (peers::host_at(server.address), server.last_contact);
            let silence = if number == self.victim { elapsed } else { Duration::ZERO };
            require!((silence..=silence + HEARTBEAT).contains(&contact), RULE, "the contact is wrong in {server:?}");
            let is_silent = contact > self.silent_after;
            let is_dead = contact >= DEAD_AFTER || self.has_failed && is_silent;
            let actual =
                (server.node.clone(), server.leader, server.voter, server.healthy, server.dead, server.problem);
            let (name, is_voter) = (Some(format!("n{number}")), raft.members().is_voter(peer(number)));
            // An empty server lags until the leader has seen the end of its probation.
            let is_on_probation = number == NEWCOMER && elapsed < PROBATION;
            let problem = if is_silent { Some(Problem::Silent) } else { is_on_probation.then_some(Problem::Lagging) };
            let expected = (name, number == self.leader, is_voter, problem.is_none(), is_dead, problem);
            // A silent server is also behind, but only the first problem is reported.
            same!(RULE, actual, expected, "the health of n{number} after {elapsed:?}");
            let changed = if is_silent { contact - self.silent_after } else { elapsed };
            let is_timed = match number {
                _ if is_silent || number == NEWCOMER => {
                    server.stable_for <= changed && server.stable_for + PAUSE * 2 >= changed
                }
                _ => server.stable_for > changed,
            };
            let last = raft.log().last();
            let is_current = number == self.victim || (server.last_index, server.last_term) == (last.index, last.term);
            require!(is_timed && is_current, RULE, "after {elapsed:?}, the leader reports {server:?}");
            healthy_voters += usize::from(is_voter && !is_silent);
            are_healthy &= problem.is_none();
        }
        let tolerance = healthy_voters - raft.members().voter_count() / 2 - 1;
        let actual = (health.servers.len(), health.healthy, health.failure_tolerance);
        same!(RULE, actual, (raft.members().servers.len(), are_healthy, tolerance), "the summary");
        Ok(())
    }

    /// Finds the first server event that satisfies `matches`, and returns its time relative to the start of the outage.
    fn first(&self, matches: impl Fn(&ServerEvent) -> bool) -> Option<Duration> {
        let found =
            self.cluster.notices.iter().find(|(.., notice)| matches!(notice, Notice::Servers(event) if matches(event)));
        found.map(|(at, ..)| at.since(self.since))
    }
}

/// Stops one voter and checks how autopilot reacts. Some runs also start a replacement server.
pub(super) fn replacement(rng: &mut Rng) -> CheckOutcome {
    let servers: Vec<usize> = (10..rng.between(13, 14) as usize).collect();
    let (expect, has_newcomer, has_failed) = (*rng.pick(&[0, 3]), !rng.one_in(3), rng.one_in(2));
    let settings = Autopilot {
        cleanup_dead_servers: !rng.one_in(4),
        last_contact_threshold: millis(*rng.pick(&[200, 700])),
        server_stabilization_time: STABLE_AFTER,
        ..Autopilot::default()
    };
    // Each server has its own initial settings, so the stored settings show which leader wrote them.
    let settings_of = |number: usize| Autopilot { max_trailing_logs: 300 + number as u64, ..settings.clone() };
    let config = |number: usize, contact: usize| {
        let mut config = Config { autopilot: Some(settings_of(number)), ..peers::server(number) };
        config.gossip.retry_join = vec![address(contact, false).to_string()];
        config.limits.dead_after = DEAD_AFTER;
        if number != NEWCOMER {
            (config.bootstrap, config.gossip.bootstrap_expect) = (Some(peers::voters(&servers)), expect);
        }
        config
    };
    let mut cluster = Cluster::single(&config(10, 10), rng);
    for (number, contact) in servers[1..].iter().zip(&servers) {
        cluster.start_agent(&config(*number, *contact), rng);
    }
    cluster.run(secs(3));
    let leader_of = |cluster: &Cluster| {
        cluster.agents.iter().find(|(_, agent)| agent.raft().is_leader()).map(|(number, _)| *number)
    };
    let Some(founder) = leader_of(&cluster) else { return Err(violation!(RULE, "the servers elected no leader")) };
    cluster.try_call(founder, operator::Request::TransferLeader { to: None });
    cluster.run(DEAD_AFTER + millis(1_050));
    let leader = leader_of(&cluster).unwrap_or(founder);
    let stored = cluster.agents[leader].store().autopilot().clone();
    // The default settings count as created at index 1.
    let (create_index, modify_index) = (Index(1), stored.modify_index.max(Index(2)));
    same!(RULE, stored, Autopilot { create_index, modify_index, ..settings_of(founder) }, "the first settings");

    let victim = if leader == 10 { 11 } else { 10 };
    cluster.agents.remove(&victim);
    cluster.notices.clear();
    if has_failed {
        let name = format!("n{victim}");
        let incarnation = cluster.agents[leader].gossip().member(&name).map_or(0, |member| member.incarnation.0);
        let bytes = pool::pack(&pool::quiet(), &[peers::dead(&name, incarnation + 9)]);
        cluster.feed(leader, Input::Datagram { from: address(9, false), bytes });
    }
    if has_newcomer {
        cluster.start_agent(&config(NEWCOMER, leader), rng);
    }
    let (since, silent_after) = (cluster.now, settings.last_contact_threshold.max(HEARTBEAT * 3));
    let mut outage = Outage { cluster, leader, victim, since, silent_after, has_failed };
    let is_removal =
        |event: &ServerEvent| matches!(event, ServerEvent::RemovedDead { name, .. } if *name == format!("n{victim}"));
    for _ in 0..24 {
        outage.cluster.run(millis(250));
        if outage.first(is_removal).is_none() {
            outage.check_health()?;
        }
    }
    // A dead voter is removed if the number of voters is even, or if a replacement is ready.
    let (dead, is_even) = (if has_failed { silent_after } else { DEAD_AFTER }, servers.len() == 4);
    let removal = if is_even { Some(dead) } else { has_newcomer.then(|| dead.max(STABLE_AFTER)) };
    let removal = removal.filter(|_| settings.cleanup_dead_servers);
    let waits = (!is_even || expect == 0) && settings.cleanup_dead_servers;
    let promotion = has_newcomer.then(|| if waits { dead.max(STABLE_AFTER) } else { STABLE_AFTER });
    let promoted = outage.first(|event| matches!(event, ServerEvent::Promoted { name, .. } if name == "n20"));
    for (change, actual, due) in [("removal", outage.first(is_removal), removal), ("promotion", promoted, promotion)] {
        // A newcomer may miss its first check, and each check makes one change at most.
        let is_on_time = match (actual, due) {
            (Some(actual), Some(due)) => (due - HEARTBEAT..=due + PAUSE * 3).contains(&actual),
            _ => actual == due,
        };
        require!(is_on_time, RULE, "the {change} came after {actual:?}, but was due after {due:?}");
    }
    Ok(())
}
