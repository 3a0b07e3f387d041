//! Server selection for client agents. A server has such a router for each other datacenter, and tracks no leader in
//! it.
//!
//! A call for any server goes to the first of a list, which each agent shuffles from time to time to spread the load. A
//! call for the leader goes to the leader and names its term, so that a write takes effect at most once
//! (`calls/dedup.rs`). While no leader is known, calls are held and the servers are asked.
//!
//! A leader that leaves a call unanswered for half a second is suspect: the servers, itself included, are asked again,
//! and new calls wait for what they say. Gossip takes longer than that to notice a death; but what it says counts at
//! once.
//!
//! A write whose outcome would be unknown if its server had restarted is sent only to a leader that has confirmed its term, or a server
//! that has confirmed its run, a moment ago. An idle agent asks first, which takes a round trip.
//!
//! If the servers still name that leader after their election timeout, only this agent cannot reach it. One of them
//! relays the calls until the leader answers again.

use std::net::SocketAddr;

use crate::id::{PeerId, Term};
use crate::peers::rpc::LeaderInfo;
use crate::peers::server_info::ServerInfo;
use crate::rng::Rng;
use crate::time::{Duration, Instant};

/// The shortest interval between two shuffles. The longest is half as much again.
const SHUFFLE_AFTER: Duration = Duration::from_secs(120);

/// The most agents per second that move to one server by shuffling.
const SHUFFLES_PER_SERVER: usize = 64;

/// The most servers that one leader query goes to.
const ASK_AT_ONCE: usize = 8;

/// The time for which a confirmed run ID is trusted. It is shorter than a restart.
const RUN_TTL: Duration = Duration::from_millis(100);

/// A server that can be asked.
#[derive(Clone, Copy, Debug)]
struct KnownServer {
    id: PeerId,
    address: SocketAddr,
    /// The time of its last message.
    heard: Instant,
    /// Its run ID; 0 if unknown.
    run: u64,
    /// The time at which it last confirmed that run.
    run_confirmed: Instant,
}

/// The servers that a client agent can ask, and the leader among them.
#[derive(Debug)]
pub(crate) struct ServerRouter {
    rng: Rng,
    /// The live servers, in order of preference.
    list: Vec<KnownServer>,
    next_shuffle: Option<Instant>,
    leader: Option<LeaderInfo>,
    /// A leader that has left a call unanswered, and since when. It stays suspect if gossip loses and finds it.
    suspect: Option<(LeaderInfo, Instant)>,
    /// The server that relays calls to the suspect leader.
    relay: Option<PeerId>,
    /// The last leader that said that it does not lead any more. Other servers may not have noticed.
    former: Option<LeaderInfo>,
    /// The time of the last leader query.
    asked: Option<Instant>,
    /// The server that last confirmed that it leads a term, and when.
    confirmed: Option<(PeerId, Term, Instant)>,
    /// The times of the first and the last request for a confirmation that is still missing.
    confirming: Option<(Instant, Instant)>,
}

impl ServerRouter {
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            rng,
            list: Vec::new(),
            next_shuffle: None,
            leader: None,
            suspect: None,
            relay: None,
            former: None,
            asked: None,
            confirmed: None,
            confirming: None,
        }
    }

    /// Returns the leader, if one is known that is not suspect.
    pub(crate) fn leader(&self) -> Option<LeaderInfo> {
        self.leader.filter(|_| !self.is_leader_suspect())
    }

    fn is_leader_suspect(&self) -> bool {
        self.suspect.is_some_and(|(suspect, _)| self.leader.is_none_or(|leader| leader == suspect))
    }

    /// Returns the server that passes calls on to a leader that only we cannot reach.
    pub(crate) fn relay(&self) -> Option<PeerId> {
        self.relay.filter(|_| self.is_leader_suspect())
    }

    /// Returns the leader, though it may be suspect.
    pub(crate) const fn last_leader(&self) -> Option<LeaderInfo> {
        self.leader
    }

    /// Returns the preferred server.
    pub(crate) fn first(&self) -> Option<PeerId> {
        self.list.first().map(|server| server.id)
    }

    /// Returns all known servers, in the order in which they are asked.
    pub(crate) fn ids(&self) -> Vec<PeerId> {
        self.list.iter().map(|server| server.id).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Returns where a server is.
    pub(crate) fn address(&self, id: PeerId) -> Option<SocketAddr> {
        let leader = self.leader.filter(|leader| leader.id == id).map(|leader| leader.address);
        leader.or_else(|| self.list.iter().find(|server| server.id == id).map(|server| server.address))
    }

    /// Returns the time of a server's last message.
    pub(crate) fn heard(&self, id: PeerId) -> Option<Instant> {
        self.list.iter().find(|server| server.id == id).map(|server| server.heard)
    }

    /// Returns the run of a server that has confirmed it a moment ago; else 0.
    pub(crate) fn run(&self, now: Instant, id: PeerId) -> u64 {
        let known = self.list.iter().find(|server| server.id == id && now.since(server.run_confirmed) < RUN_TTL);
        known.map_or(0, |server| server.run)
    }

    /// Learns the run of a server.
    pub(crate) fn learn_run(&mut self, now: Instant, id: PeerId, run: u64) {
        if let Some(known) = self.list.iter_mut().find(|known| known.id == id) {
            (known.run, known.run_confirmed) = (run, now);
        }
    }

    /// Returns whether the leader has confirmed its term within `fresh`.
    pub(crate) fn is_leader_confirmed(&self, now: Instant, fresh: Duration) -> bool {
        let is_current = |leader: LeaderInfo| {
            self.confirmed.is_some_and(|(id, term, at)| (id, term) == (leader.id, leader.term) && now.since(at) < fresh)
        };
        self.leader.is_some_and(is_current)
    }

    /// Records that a server has shown that its present run leads a term. Returns whether calls may be waiting for that.
    pub(crate) fn confirm_leader(&mut self, now: Instant, id: PeerId, term: Term) -> bool {
        if self.confirmed.is_some_and(|(_, known, _)| known > term)
            && self.leader.is_none_or(|leader| leader.term != term)
        {
            return false;
        }
        self.confirmed = Some((id, term, now));
        self.confirming.take().is_some()
    }

    /// Returns the leader if it should be asked to confirm its term, at most once in `interval`. Suspects a leader that has not done so
    /// within `timeout`.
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

    /// Forgets what the server at an address has confirmed, and prefers the others, as the connection to it has ended.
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

    pub(crate) const fn poll_timeout(&self) -> Option<Instant> {
        self.next_shuffle
    }

    /// Puts a server at the end of the list: it is not asked again before all others were.
    pub(crate) fn deprioritize(&mut self, id: PeerId) {
        if let Some(at) = self.list.iter().position(|server| server.id == id) {
            let server = self.list.remove(at);
            self.list.push(server);
        }
        self.relay.take_if(|relay| *relay == id);
    }

    /// Replaces the list. Known servers keep their order, and new ones get a random position. Returns those that are
    /// gone.
    fn replace(&mut self, live: &[ServerInfo]) -> Vec<PeerId> {
        let mut gone = Vec::new();
        self.list.retain_mut(|known| {
            let found = live.iter().find(|server| server.id == known.id);
            gone.extend(found.is_none().then_some(known.id));
            found.inspect(|server| known.address = server.address).is_some()
        });
        for server in live {
            if self.list.iter().all(|known| known.id != server.id) {
                let place = self.rng.below(self.list.len() as u64 + 1);
                let known = KnownServer {
                    id: server.id,
                    address: server.address,
                    heard: Instant::ZERO,
                    run: 0,
                    run_confirmed: Instant::ZERO,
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

    /// Schedules the next shuffle, in a pool of so many members.
    fn plan_shuffle(&mut self, now: Instant, members: usize) {
        self.next_shuffle = (self.list.len() > 1).then(|| {
            let least = self.rng.duration(SHUFFLE_AFTER, SHUFFLE_AFTER * 3 / 2);
            let seconds = members / (self.list.len() * SHUFFLES_PER_SERVER);
            now + least.max(Duration::from_secs(seconds as u64))
        });
    }

    /// Learns from a server who leads. Returns whether that is new.
    fn learn_leader(&mut self, from: PeerId, reported: LeaderInfo) -> bool {
        let is_new = match (self.leader, self.former) {
            // The suspect leader may have moved.
            (Some(known), _) if self.is_leader_suspect() && (reported.id, reported.term) == (known.id, known.term) => {
                reported.address != known.address
            }
            (Some(known), _) => reported.term > known.term,
            // A former leader is believed about itself. Others may not have noticed that it stepped down.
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

    /// Makes a server the relay if it still names a leader that has been suspect for `timeout`. Returns whether it did.
    fn find_relay(&mut self, now: Instant, from: PeerId, reported: LeaderInfo, timeout: Duration) -> bool {
        let misses_nobody =
            self.suspect.is_some_and(|(suspect, since)| suspect == reported && now.since(since) >= timeout);
        if !misses_nobody || from == reported.id || self.relay.is_some() {
            return false;
        }
        self.relay = Some(from);
        true
    }

    /// Sets the live servers of a pool with this number of members. Returns those that are gone.
    pub(crate) fn update(&mut self, now: Instant, live: &[ServerInfo], members: usize) -> Vec<PeerId> {
        let gone = self.replace(live);
        if self.next_shuffle.is_none() || self.list.len() < 2 {
            self.plan_shuffle(now, members);
        }
        gone
    }

    /// Shuffles the list if that is due.
    pub(crate) fn handle_timeout(&mut self, now: Instant, members: usize) {
        if self.next_shuffle.is_some_and(|due| due <= now) {
            self.shuffle();
            self.plan_shuffle(now, members);
        }
    }

    /// Records that a server has sent something. Returns whether that clears the leader of suspicion.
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

    /// Returns the servers to be asked who leads; none if they were asked a moment ago, less than `interval`.
    pub(crate) fn poll_leader_query(&mut self, now: Instant, interval: Duration) -> Vec<PeerId> {
        if self.asked.is_some_and(|asked| now < asked + interval) {
            return Vec::new();
        }
        self.asked = Some(now);
        // The remaining servers are asked next time.
        let asked = self.list.iter().take(ASK_AT_ONCE).map(|known| known.id).collect();
        if self.list.len() > ASK_AT_ONCE {
            self.list.rotate_left(ASK_AT_ONCE);
        }
        asked
    }

    /// Suspects the leader, as it should have answered by now.
    pub(crate) fn suspect_leader(&mut self, now: Instant) {
        if let Some(leader) = self.leader.filter(|_| !self.is_leader_suspect()) {
            (self.suspect, self.relay) = (Some((leader, now)), None);
        }
    }

    /// Handles a server's answer to a leader query. `timeout` is the longest election timeout. Returns whether there is
    /// a new route to the leader.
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

    /// Learns that a server does not lead this term, or does so no more.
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
            protocol: crate::protocol::Protocol::default(),
        }
    }

    fn ids(servers: &ServerRouter) -> Vec<PeerId> {
        servers.ids()
    }

    fn leading(n: u64, term: u64) -> LeaderInfo {
        LeaderInfo { id: PeerId::numbered(n), address: server(n).address, term: Term(term) }
    }

    #[test]
    fn known_servers_keep_their_order_and_silent_ones_go_last() {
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
    fn agents_begin_with_different_servers_and_shuffling_moves_them() {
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
    fn shuffling_is_rarer_the_more_agents_there_are() {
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
    fn leader_that_only_others_reach_is_asked_through_a_relay() {
        let mut servers = ServerRouter::new(Rng::seeded(1));
        servers.replace(&[1, 2, 3].map(server));
        let ([one, two, three], leader) = ([1, 2, 3].map(PeerId::numbered), leading(1, 4));
        let timeout = Duration::from_secs(2);
        let told = |servers: &mut ServerRouter, ms, from| {
            servers.handle_leader(Instant::from_millis(ms), from, Some(leader), timeout)
        };
        assert!(told(&mut servers, 0, two));
        servers.suspect_leader(Instant::from_millis(500));
        servers.suspect_leader(Instant::from_millis(900));
        assert!(!told(&mut servers, 2_400, two) && servers.relay().is_none(), "they may not have missed it yet");
        assert!(told(&mut servers, 2_500, two) && !told(&mut servers, 2_600, three));
        assert_eq!((servers.relay(), servers.leader()), (Some(two), None));
        servers.replace(&[2, 3].map(server));
        assert!(!told(&mut servers, 2_700, three), "gossip has lost it, which makes it no more reachable");
        assert_eq!((servers.relay(), servers.leader()), (Some(two), None));
        servers.deprioritize(two);
        assert!(told(&mut servers, 2_800, three) && servers.relay() == Some(three));
        assert!(servers.handle_sign_of_life(Instant::from_millis(3_000), one));
        assert_eq!((servers.relay(), servers.leader()), (None, Some(leader)));
    }

    #[test]
    fn former_leader_is_not_accepted_on_the_word_of_others() {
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
