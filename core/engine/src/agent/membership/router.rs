//! The router of a client agent, which chooses a server for each forwarded call. A server also has one router for each
//! remote datacenter, but those routers do not track a leader.
//!
//! If any server may handle a call, the call goes to the first server in the router's list. Each agent shuffles its
//! list periodically to spread the load. If only the leader may handle a call, the call goes to the leader. Such a call
//! carries the leader's term, so that a write takes effect at most once (`calls/dedup.rs`). While no leader is known,
//! the agent holds such calls and asks the servers who the leader is.
//!
//! If a leader leaves a call unanswered for half a second, it becomes *suspect*. The agent then queries the servers
//! again, including the leader, and new calls wait for the answers. Gossip takes longer to detect a failure. When
//! gossip does report a failure, the router acts on it immediately.
//!
//! A write can have an unknown outcome if it is sent to a server that has just restarted. The agent therefore requires
//! a recent confirmation before it sends a write: a leader must have confirmed its term, or a server its run ID. An
//! idle agent must request the confirmation first, which costs a round trip.
//!
//! If another server is still in contact with the suspect leader, only this agent cannot reach the leader. That server
//! then relays this agent's calls until the leader responds again.

use std::net::SocketAddr;

use crate::id::{Index, PeerId, Term};
use crate::peers::rpc::LeaderInfo;
use crate::peers::server_info::ServerInfo;
use crate::protocol::Protocol;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The minimum interval between two shuffles of the server list. The maximum interval is 1.5 times as long.
const SHUFFLE_AFTER: Duration = Duration::from_secs(120);

/// The maximum rate at which client agents switch to any one server, in agents per second. Agents switch when they
/// reshuffle their server lists.
const SHUFFLES_PER_SERVER: usize = 64;

/// The maximum number of servers that the agent queries at once to find the leader.
const MAX_QUERIED_SERVERS: usize = 8;

/// How long a server's run ID is trusted after the server has confirmed it. A run ID changes when the server restarts,
/// and a restart takes longer than this.
const RUN_TTL: Duration = Duration::from_millis(100);

/// A server to which calls can be sent.
#[derive(Clone, Copy, Debug)]
struct KnownServer {
    id: PeerId,
    address: SocketAddr,
    /// The time of the server's last message.
    heard: Instant,
    /// The last time at which the server was current, if its last report says that it is stale.
    stale_since: Option<Instant>,
    /// The ID of the server's current run, which changes at each restart. 0 if unknown.
    run: u64,
    /// The time at which the server last confirmed that `run` is still its run ID, meaning that it has not restarted.
    run_confirmed: Instant,
    /// The server's last report on its data: the time of arrival, the freshness, and the applied index if it is known.
    report: Option<(Instant, Freshness, Option<Index>)>,
}

/// How current a server's data is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    Current,
    /// Neither worth leaving nor worth moving to.
    Doubtful,
    Outdated,
}

/// The servers to which an agent can forward calls, and the leader among them.
#[derive(Debug)]
pub(crate) struct ServerRouter {
    rng: Rng,
    /// The live servers, in order of preference.
    list: Vec<KnownServer>,
    /// The value of [`current_at`](Self::current_at) when the list last changed, which covers the removed servers.
    removed_current_at: Instant,
    next_shuffle: Option<Instant>,
    leader: Option<LeaderInfo>,
    /// The suspect leader, and the time at which it became suspect. A leader becomes suspect when it leaves a call
    /// unanswered. It stays suspect even if it disappears from gossip and returns.
    suspect: Option<(LeaderInfo, Instant)>,
    /// The server that relays calls to the leader while this agent suspects that it cannot reach the leader directly.
    relay: Option<PeerId>,
    /// The last leader that announced its own step-down. Other servers may still report it as the leader.
    former: Option<LeaderInfo>,
    /// The time of the last leader query.
    asked: Option<Instant>,
    /// The start of the last search for a current server.
    surveyed: Option<Instant>,
    /// The latest leadership confirmation: the server that sent it, the term, and the time.
    confirmed: Option<(PeerId, Term, Instant)>,
    /// The times at which this agent first and last asked the leader to confirm its term, or `None` if no confirmation
    /// is outstanding.
    confirming: Option<(Instant, Instant)>,
}

impl ServerRouter {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            rng,
            list: Vec::new(),
            removed_current_at: Instant::ZERO,
            next_shuffle: None,
            leader: None,
            suspect: None,
            relay: None,
            former: None,
            asked: None,
            surveyed: None,
            confirmed: None,
            confirming: None,
        }
    }

    /// Returns the leader, if one is known and is not suspect.
    pub(crate) fn leader(&self) -> Option<LeaderInfo> {
        self.leader.filter(|_| !self.is_leader_suspect())
    }

    fn is_leader_suspect(&self) -> bool {
        self.suspect.is_some_and(|(suspect, _)| self.leader.is_none_or(|leader| leader == suspect))
    }

    /// Returns the relay server, if there is one. The relay passes calls on to the leader when this agent cannot reach
    /// the leader directly.
    pub(crate) fn relay(&self) -> Option<PeerId> {
        self.relay.filter(|_| self.is_leader_suspect())
    }

    /// Returns the last known leader, even if it is suspect.
    pub(crate) const fn last_leader(&self) -> Option<LeaderInfo> {
        self.leader
    }

    /// Returns the preferred server.
    pub(crate) fn first(&self) -> Option<PeerId> {
        self.list.first().map(|server| server.id)
    }

    /// Returns all known servers, in order of preference.
    pub(crate) fn ids(&self) -> Vec<PeerId> {
        self.list.iter().map(|server| server.id).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns a server's address.
    pub(crate) fn address(&self, id: PeerId) -> Option<SocketAddr> {
        let leader = self.leader.filter(|leader| leader.id == id).map(|leader| leader.address);
        leader.or_else(|| self.list.iter().find(|server| server.id == id).map(|server| server.address))
    }

    /// Returns the time of a server's last message.
    pub(crate) fn heard(&self, id: PeerId) -> Option<Instant> {
        self.list.iter().find(|server| server.id == id).map(|server| server.heard)
    }

    /// Returns a server's run ID, which identifies one lifetime of its process. Returns 0 if the run ID has not been
    /// confirmed within the last `RUN_TTL`.
    pub(crate) fn run(&self, now: Instant, id: PeerId) -> u64 {
        let known = self.list.iter().find(|server| server.id == id && now.since(server.run_confirmed) < RUN_TTL);
        known.map_or(0, |server| server.run)
    }

    /// Records a server's confirmed run ID.
    pub(crate) fn learn_run(&mut self, now: Instant, id: PeerId, run: u64) {
        if let Some(known) = self.list.iter_mut().find(|known| known.id == id) {
            (known.run, known.run_confirmed) = (run, now);
        }
    }

    /// Returns whether the known leader has recently confirmed that it still leads its term. `fresh` is the age limit
    /// for that confirmation.
    pub(crate) fn is_leader_confirmed(&self, now: Instant, fresh: Duration) -> bool {
        let is_current = |leader: LeaderInfo| {
            self.confirmed.is_some_and(|(id, term, at)| (id, term) == (leader.id, leader.term) && now.since(at) < fresh)
        };
        self.leader.is_some_and(is_current)
    }

    /// Records that the server `id` has confirmed being the leader in `term`. Returns true if a confirmation was
    /// pending, in which case calls may be waiting for it.
    pub(crate) fn confirm_leader(&mut self, now: Instant, id: PeerId, term: Term) -> bool {
        if self.confirmed.is_some_and(|(_, known, _)| known > term)
            && self.leader.is_none_or(|leader| leader.term != term)
        {
            return false;
        }
        self.confirmed = Some((id, term, now));
        self.confirming.take().is_some()
    }

    /// Returns the leader's ID if it is time to ask the leader to confirm its term. A request is due at most once per
    /// `interval`.
    ///
    /// If the requests stay unanswered for `timeout`, this method also marks the leader as suspect.
    pub(crate) fn poll_confirmation(&mut self, now: Instant, interval: Duration, timeout: Duration) -> Option<PeerId> {
        let first = match self.confirming {
            Some((_, last)) if now.since(last) < interval => return None,
            Some((first, _)) => first,
            None => now,
        };
        self.confirming = Some((first, now));
        if now.since(first) >= timeout {
            self.confirming = None;
            self.suspect_leader(now);
        }
        self.leader.map(|leader| leader.id)
    }

    /// Handles a closed connection to the server at `address`. Forgets the server's run ID and any leadership
    /// confirmation from it, and moves the server to the end of the list.
    pub(crate) fn handle_disconnected(&mut self, address: SocketAddr) {
        if self.leader.is_some_and(|leader| leader.address == address) {
            self.confirmed = None;
        }
        if let Some(known) = self.list.iter_mut().find(|known| known.address == address) {
            known.run = 0;
            let id = known.id;
            self.deprioritize(id);
        }
    }

    /// Returns the time of the last message from any server.
    pub(crate) fn last_heard(&self) -> Instant {
        self.list.iter().map(|server| server.heard).max().unwrap_or(Instant::ZERO)
    }

    /// Returns the last time at which a server was both current and in contact with this agent.
    pub(crate) fn current_at(&self) -> Instant {
        let times = self.list.iter().map(|server| server.stale_since.unwrap_or(server.heard));
        times.max().unwrap_or(Instant::ZERO).max(self.removed_current_at)
    }

    /// Records since when a server has been stale, or that it is current.
    pub(crate) fn note_stale_since(&mut self, id: PeerId, since: Option<Instant>) {
        if let Some(known) = self.list.iter_mut().find(|known| known.id == id) {
            known.stale_since = since;
        }
    }

    pub(crate) const fn poll_timeout(&self) -> Option<Instant> {
        self.next_shuffle
    }

    /// Moves a server to the end of the list, so that all other servers are tried first.
    pub(crate) fn deprioritize(&mut self, id: PeerId) {
        if let Some(at) = self.list.iter().position(|server| server.id == id) {
            let server = self.list.remove(at);
            self.list.push(server);
        }
        self.relay.take_if(|relay| *relay == id);
    }

    /// Replaces the server list. Known servers keep their order, and new servers get a random position. Returns the
    /// servers that were removed.
    fn replace(&mut self, live: &[ServerInfo]) -> Vec<PeerId> {
        self.removed_current_at = self.current_at();
        let mut gone = Vec::new();
        self.list.retain_mut(|known| {
            let found = live.iter().find(|server| server.id == known.id);
            gone.extend(found.is_none().then_some(known.id));
            // If the leader is the only server, no other server can report its new address.
            if let (Some(leader), Some(server)) = (&mut self.leader, found)
                && (leader.id, leader.address) == (known.id, known.address)
            {
                leader.address = server.address;
            }
            found.inspect(|server| known.address = server.address).is_some()
        });
        for server in live {
            if self.list.iter().all(|known| known.id != server.id) {
                let place = self.rng.below(self.list.len() as u64 + 1);
                let known = KnownServer {
                    id: server.id,
                    address: server.address,
                    heard: Instant::ZERO,
                    stale_since: None,
                    run: 0,
                    run_confirmed: Instant::ZERO,
                    report: None,
                };
                self.list.insert(usize::try_from(place).unwrap_or(0), known);
            }
        }
        self.leader.take_if(|leader| gone.contains(&leader.id));
        self.relay.take_if(|relay| gone.contains(relay));
        gone
    }

    fn shuffle(&mut self) {
        for at in (1..self.list.len()).rev() {
            let other = self.rng.below(at as u64 + 1);
            self.list.swap(at, usize::try_from(other).unwrap_or(at));
        }
    }

    /// Schedules the next shuffle. `members` is the size of the pool.
    fn plan_shuffle(&mut self, now: Instant, members: usize) {
        self.next_shuffle = (self.list.len() > 1).then(|| {
            let least = self.rng.duration(SHUFFLE_AFTER, SHUFFLE_AFTER * 3 / 2);
            let seconds = members / (self.list.len() * SHUFFLES_PER_SERVER);
            now + least.max(Duration::from_secs(seconds as u64))
        });
    }

    /// Records the leader that a server has reported. Returns whether the router now has a new, usable leader.
    fn learn_leader(&mut self, from: PeerId, reported: LeaderInfo) -> bool {
        let is_new = match (self.leader, self.former) {
            // The suspect leader may have moved to a new address.
            (Some(known), _) if self.is_leader_suspect() && (reported.id, reported.term) == (known.id, known.term) => {
                reported.address != known.address
            }
            (Some(known), _) => reported.term > known.term,
            // Trust a former leader if it reports itself as the leader. The same report from another server may be
            // outdated, because that server may not have noticed the step-down.
            (None, Some(former)) if reported.id == from => reported.term >= former.term,
            (None, Some(former)) => reported.term > former.term,
            (None, None) => true,
        };
        if is_new {
            (self.leader, self.confirming) = (Some(reported), None);
            self.suspect.take_if(|(suspect, _)| *suspect != reported);
        }
        is_new && !self.is_leader_suspect()
    }

    /// Tries to relay calls through the server `from`, because the leader does not respond to this agent. Returns
    /// whether `from` became the relay. This requires that:
    ///
    /// - the leader has been suspect for at least `timeout`;
    /// - `from` is another server, and still reports the same leader;
    /// - there is no relay yet.
    fn find_relay(&mut self, now: Instant, from: PeerId, reported: LeaderInfo, timeout: Duration) -> bool {
        let is_leader_still_reported =
            self.suspect.is_some_and(|(suspect, since)| suspect == reported && now.since(since) >= timeout);
        if !is_leader_still_reported || from == reported.id || self.relay.is_some() {
            return false;
        }
        self.relay = Some(from);
        true
    }

    /// Sets the live servers, and returns those that were removed. `members` is the size of the pool.
    ///
    /// Servers below the floor count only if there is no other. Calls then fail with an error that names them.
    pub(crate) fn update(&mut self, now: Instant, live: &[ServerInfo], members: usize) -> Vec<PeerId> {
        let usable: Vec<_> = live.iter().filter(|server| server.protocol >= Protocol::FLOOR).cloned().collect();
        let gone = self.replace(if usable.is_empty() { live } else { &usable });
        if self.next_shuffle.is_none() || self.list.len() < 2 {
            self.plan_shuffle(now, members);
        }
        gone
    }

    /// Shuffles the server list if the shuffle timer has expired.
    pub(crate) fn handle_timeout(&mut self, now: Instant, members: usize) {
        if self.next_shuffle.is_some_and(|due| due <= now) {
            self.shuffle();
            self.plan_shuffle(now, members);
        }
    }

    /// Records that a message has arrived from a server. If that server is a leader that was suspected of being
    /// unreachable, clears the suspicion and returns `true`.
    pub(crate) fn handle_sign_of_life(&mut self, now: Instant, from: PeerId) -> bool {
        if let Some(known) = self.list.iter_mut().find(|known| known.id == from) {
            known.heard = now;
        }
        let is_cleared = self.suspect.take_if(|(suspect, _)| suspect.id == from).is_some();
        if is_cleared {
            self.relay = None;
        }
        is_cleared
    }

    /// Returns the servers that the agent should ask who the leader is. Returns an empty list if the agent last asked
    /// less than `interval` ago.
    pub(crate) fn poll_leader_query(&mut self, now: Instant, interval: Duration) -> Vec<PeerId> {
        if self.asked.is_some_and(|asked| now < asked + interval) {
            return Vec::new();
        }
        self.asked = Some(now);
        // Rotate the list so that the remaining servers are queried next time.
        let asked = self.list.iter().take(MAX_QUERIED_SERVERS).map(|known| known.id).collect();
        if self.list.len() > MAX_QUERIED_SERVERS {
            self.list.rotate_left(MAX_QUERIED_SERVERS);
        }
        asked
    }

    /// Returns the servers to ask for their freshness, and the time at which they were last asked. They are asked at most
    /// once per `interval`.
    pub(crate) fn survey(&mut self, now: Instant, interval: Duration) -> (Vec<PeerId>, Instant) {
        if let Some(began) = self.surveyed.filter(|began| now < *began + interval) {
            return (Vec::new(), began);
        }
        self.surveyed = Some(now);
        (self.poll_leader_query(now, Duration::ZERO), now)
    }

    /// Records a server's report on its data. Returns the outdated servers that the preferred server now replaces. Reports
    /// count for `fresh_for`, and a replacement has applied at least as many entries.
    pub(crate) fn handle_freshness(
        &mut self,
        now: Instant,
        fresh_for: Duration,
        from: PeerId,
        freshness: Freshness,
        applied: Option<Index>,
    ) -> Vec<PeerId> {
        if let Some(known) = self.list.iter_mut().find(|known| known.id == from) {
            known.report = Some((now, freshness, applied));
        }
        let reporting = |wanted| {
            self.list.iter().filter_map(move |known| {
                let (at, freshness, applied) = known.report?;
                (freshness == wanted && now.since(at) <= fresh_for).then_some((known.id, applied))
            })
        };
        let Some(needed) = reporting(Freshness::Outdated).map(|(_, applied)| applied).max() else { return Vec::new() };
        let better = reporting(Freshness::Current).find(|(_, applied)| applied.is_none() || *applied >= needed);
        let Some((better, _)) = better else { return Vec::new() };
        let left: Vec<PeerId> = reporting(Freshness::Outdated).map(|(id, _)| id).collect();
        self.list.sort_by_key(|known| (left.contains(&known.id), known.id != better));
        self.list.iter_mut().filter(|known| left.contains(&known.id)).for_each(|known| known.report = None);
        left
    }

    /// Prefers a server that has answered a leader query after `since`. Returns `false` if there is none.
    pub(crate) fn prefer_responsive(&mut self, since: Instant) -> bool {
        let found = self.list.iter().position(|known| known.report.is_some_and(|(at, ..)| at >= since));
        found.inspect(|at| self.list[..=*at].rotate_right(1)).is_some()
    }

    /// Returns whether there is more than one server.
    pub(crate) const fn has_choice(&self) -> bool {
        self.list.len() > 1
    }

    /// Returns whether this server is the suspect leader.
    pub(crate) fn suspects(&self, id: PeerId) -> bool {
        self.suspect.is_some_and(|(suspect, _)| suspect.id == id)
    }

    /// Marks the leader as suspect because its response is overdue.
    pub(crate) fn suspect_leader(&mut self, now: Instant) {
        if let Some(leader) = self.leader.filter(|_| !self.is_leader_suspect()) {
            (self.suspect, self.relay) = (Some((leader, now)), None);
        }
    }

    /// Handles a server's answer to a leader query. The server can become the relay once the leader has been suspect
    /// for `timeout`. Returns whether there is a new route to the leader.
    pub(crate) fn handle_leader(
        &mut self,
        now: Instant,
        from: PeerId,
        reported: Option<LeaderInfo>,
        timeout: Duration,
    ) -> bool {
        if let Some(known) = self.leader
            && known.id == from
            && reported.is_none_or(|reported| reported.id != from)
        {
            self.handle_not_leader(from, known.term);
        }
        if self.relay == Some(from)
            && reported.is_none_or(|reported| self.suspect.is_none_or(|(suspect, _)| suspect != reported))
        {
            self.relay = None;
        }
        reported
            .is_some_and(|reported| self.learn_leader(from, reported) || self.find_relay(now, from, reported, timeout))
    }

    /// Forgets all leaders and their terms, which mean nothing to the servers of another log.
    pub(crate) const fn forget_leader(&mut self) {
        self.leader = None;
        self.former = None;
        self.suspect = None;
        self.relay = None;
        self.confirmed = None;
    }

    /// Records that a server is not, or is no longer, the leader of this term.
    pub(crate) fn handle_not_leader(&mut self, from: PeerId, term: Term) {
        if let Some(former) = self.leader.take_if(|leader| (leader.id, leader.term) == (from, term)) {
            self.former = Some(former);
            (self.suspect, self.relay) = (None, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::{Name, Status};

    fn server(n: u64) -> ServerInfo {
        ServerInfo {
            name: Name::from(format!("n{n}").as_str()),
            id: PeerId::numbered(n),
            address: format!("10.0.0.{n}:8300").parse().unwrap(),
            status: Status::Alive,
            expect: 0,
            bootstrap: false,
            protocol: Protocol::NEWEST,
        }
    }

    fn ids(servers: &ServerRouter) -> Vec<PeerId> {
        servers.ids()
    }

    fn leading(n: u64, term: u64) -> LeaderInfo {
        LeaderInfo { id: PeerId::numbered(n), address: server(n).address, term: Term(term) }
    }

    #[test]
    fn known_servers_keep_their_order_and_unresponsive_ones_go_last() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[1, 2, 3, 4].map(server));
        let order = ids(&servers);
        servers.replace(&[1, 2, 3, 4].map(server));
        assert_eq!(ids(&servers), order);
        servers.deprioritize(order[0]);
        assert_eq!((servers.first(), ids(&servers)[3]), (Some(order[1]), order[0]));
        servers.replace(&[1, 3].map(server));
        assert!(ids(&servers).len() == 2 && servers.address(PeerId::numbered(2)).is_none());
    }

    #[test]
    fn server_below_the_floor_is_chosen_only_if_there_is_no_other() {
        let old = ServerInfo { protocol: Protocol::V13, ..server(1) };
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.update(Instant::ZERO, std::slice::from_ref(&old), 2);
        assert_eq!(ids(&servers), [old.id]);
        assert_eq!(servers.update(Instant::ZERO, &[old.clone(), server(2)], 3), [old.id]);
        assert_eq!(ids(&servers), [server(2).id]);
    }

    #[test]
    fn agents_start_with_different_servers_and_shuffling_moves_them() {
        let firsts = (0..30).map(|seed| {
            let mut servers = ServerRouter::new(Rng::seeded(seed));
            servers.replace(&[1, 2, 3].map(server));
            let before = servers.first();
            (0..10).for_each(|_| servers.shuffle());
            (before, servers.first())
        });
        let firsts: std::collections::BTreeSet<_> = firsts.collect();
        assert!(firsts.len() >= 7, "of nine pairs: {firsts:?}");
    }

    #[test]
    fn shuffling_is_less_frequent_in_larger_pools() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.plan_shuffle(Instant::ZERO, 10);
        assert_eq!(servers.next_shuffle, None, "nothing to shuffle");
        servers.replace(&[1, 2, 3].map(server));
        servers.plan_shuffle(Instant::ZERO, 10);
        let due = servers.next_shuffle.unwrap();
        assert!(due >= Instant::ZERO + SHUFFLE_AFTER && due < Instant::ZERO + SHUFFLE_AFTER * 3 / 2);
        servers.plan_shuffle(Instant::ZERO, 192_000);
        assert_eq!(servers.next_shuffle, Some(Instant::from_millis(1_000_000)));
    }

    #[test]
    fn leader_follows_its_gossip_address() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[server(1)]);
        assert!(servers.learn_leader(server(1).id, leading(1, 4)));
        servers.replace(&[ServerInfo { address: server(2).address, ..server(1) }]);
        assert_eq!(servers.address(server(1).id), Some(server(2).address));
    }

    #[test]
    fn suspect_leader_is_tried_at_its_reported_address() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[1, 2, 3].map(server));
        let [one, two, three] = [1, 2, 3].map(PeerId::numbered);
        let moved = LeaderInfo { address: "10.1.0.1:8300".parse().unwrap(), ..leading(1, 4) };
        assert!(servers.learn_leader(two, leading(1, 4)));
        assert!(!servers.learn_leader(three, moved), "it is found where it is");
        servers.suspect_leader(Instant::ZERO);
        assert!(!servers.learn_leader(two, leading(1, 4)));
        assert!(servers.learn_leader(three, moved));
        assert_eq!((servers.address(one), servers.is_leader_suspect()), (Some(moved.address), false));
    }

    #[test]
    fn leader_that_only_others_can_reach_is_used_through_a_relay() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[1, 2, 3].map(server));
        let ([one, two, three], leader) = ([1, 2, 3].map(PeerId::numbered), leading(1, 4));
        let timeout = Duration::from_secs(2);
        let report_leader = |servers: &mut ServerRouter, ms, from| {
            servers.handle_leader(Instant::from_millis(ms), from, Some(leader), timeout)
        };
        assert!(report_leader(&mut servers, 0, two));
        servers.suspect_leader(Instant::from_millis(500));
        servers.suspect_leader(Instant::from_millis(900));
        assert!(
            !report_leader(&mut servers, 2_400, two) && servers.relay().is_none(),
            "they may not have missed it yet"
        );
        assert!(report_leader(&mut servers, 2_500, two) && !report_leader(&mut servers, 2_600, three));
        assert_eq!((servers.relay(), servers.leader()), (Some(two), None));
        servers.replace(&[2, 3].map(server));
        assert!(!report_leader(&mut servers, 2_700, three), "gossip has lost it, which makes it no more reachable");
        assert_eq!((servers.relay(), servers.leader()), (Some(two), None));
        servers.deprioritize(two);
        assert!(report_leader(&mut servers, 2_800, three) && servers.relay() == Some(three));
        assert!(servers.handle_sign_of_life(Instant::from_millis(3_000), one));
        assert_eq!((servers.relay(), servers.leader()), (None, Some(leader)));
    }

    #[test]
    fn former_leader_is_not_accepted_from_second_hand_reports() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[1, 2, 3].map(server));
        let [one, two, three] = [1, 2, 3].map(PeerId::numbered);
        assert!(servers.learn_leader(three, leading(1, 4)));
        servers.suspect_leader(Instant::ZERO);
        let hearsay = servers.learn_leader(three, leading(1, 4));
        assert!(!hearsay && servers.leader().is_none(), "hearsay does not clear a suspicion");
        assert!(!servers.learn_leader(two, leading(2, 3)));
        servers.handle_not_leader(one, Term(4));
        assert!(!servers.learn_leader(three, leading(1, 4)));
        assert!(servers.learn_leader(one, leading(1, 4)), "it must know");
        assert!(servers.learn_leader(three, leading(2, 5)));
        assert_eq!(servers.leader(), Some(leading(2, 5)));
        assert_eq!(servers.replace(&[1, 3].map(server)), [two]);
        assert_eq!(servers.last_leader(), None, "gossip has lost it");
    }
}
