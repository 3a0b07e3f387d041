//! Conflicts: which of two machines with one name keeps it, and which of two with one ID.
//!
//! To all other members, the first machine to use a name keeps it until it fails (`Member::conflicts_with`). What
//! remains is what a member does that finds its own name at another address. It asks the others which address they know
//! for the name. If most of them know the other one, the name is lost: this member falls silent, and its owner stops
//! it.
//!
//! That alone would stop a member that has moved while the others still know its former address. So the rival is
//! pinged, too: the name can only be lost if somebody answers to it there, and that is not this member itself at
//! another of its addresses. A rival that does not answer is soon declared dead by the others.
//!
//! A member that joins and finds its own name at once may have nobody to ask. Then the one that joined gives way.
//!
//! A rival with our own ID is a run of the same agent ([`ID_TAG`](super::ID_TAG)): most likely the previous one, which
//! ended at another address just now, and nobody has noticed. If nobody answers there any more, we raise our
//! incarnation, which all others believe at once. But if somebody does, two agents have a copy of the same data, and
//! the rules above apply. A member that has been in the pool for long does not raise its incarnation either: of two
//! copies that cannot reach each other, the one that came last is believed, and they do not override each other for
//! ever.
//!
//! A member that finds its own ID under another name ([`ids`](crate::ids)) asks in the same way whether the others know
//! that one. They do not take in both.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::event::Event;
use super::member::{Name, State};
use super::message::Message;
use super::{Due, Gossip, Phase};
use lictor_base::id::Incarnation;
use lictor_base::time::Duration;

/// The most members that are asked: enough for a result that does not depend on chance.
const MAX_ASKED: usize = 31;

/// The number of probe intervals after which the answers are counted.
const COUNT_AFTER_PROBES: u32 = 2;

/// The time after we met the first other member for which somebody may still take our previous run for alive.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// A vote among the others on whether our name and ID are ours.
#[derive(Clone, Debug)]
pub(super) struct Vote {
    /// The rival's name: ours, or another one with our ID.
    rival_name: Name,
    /// The rival's address.
    rival: SocketAddr,
    /// If the rival is a run of the same agent: its latest known incarnation.
    previous_run: Option<Incarnation>,
    /// Whether we found the rival when we joined, and were alone before.
    found_on_join: bool,
    /// The number of the question and of the ping to the rival, once they are sent.
    seq: Option<u64>,
    /// The members that were asked, by address, with the address that each knows for the rival's name.
    asked: BTreeMap<SocketAddr, Option<SocketAddr>>,
    /// Whether the rival has answered to that name.
    rival_answers: bool,
}

impl Gossip {
    /// Begins a vote, because our name or ID is claimed at another address, perhaps by a run of the same agent in this
    /// incarnation. The others are asked as soon as all messages that arrived with the claim are handled.
    pub(super) fn request_vote(&mut self, rival_name: &Name, rival: SocketAddr, previous_run: Option<Incarnation>) {
        match &mut self.vote {
            Some(vote) if vote.rival == rival => vote.previous_run = vote.previous_run.max(previous_run),
            None if self.phase == Phase::Active => {
                self.vote = Some(Vote {
                    rival_name: rival_name.clone(),
                    rival,
                    previous_run,
                    found_on_join: self.joined_alone,
                    seq: None,
                    asked: BTreeMap::new(),
                    rival_answers: false,
                });
                self.timers.set(Due::Vote, self.now);
            }
            _ => {}
        }
    }

    /// Returns whether this member has joined lately and may be a copy of another one, or is out of the pool. Until that
    /// is settled, its owner must not act for the node.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        self.phase == Phase::Gone || self.vote.is_some() && self.is_new()
    }

    /// Returns whether others may still take a previous run of this agent for alive.
    fn is_new(&self) -> bool {
        self.first_contact.is_none_or(|met| self.now.since(met) < PREVIOUS_RUN_TIMEOUT)
    }

    /// Returns whether a claim about us in this incarnation must not be refuted now: it may be about another run of
    /// this agent, and we do not know yet whether that goes on.
    pub(super) fn defers_refutation(&mut self, incarnation: Incarnation) -> bool {
        let previous_run = self.vote.as_mut().and_then(|vote| vote.previous_run.as_mut());
        previous_run.map(|previous_run| *previous_run = incarnation.max(*previous_run)).is_some()
    }

    /// Shortens the vote if no stream could be opened to the address of our previous run: only a datagram could still
    /// find it, and its answer would arrive soon.
    pub(super) fn rival_unreachable(&mut self, address: SocketAddr) {
        let concerns = |vote: &Vote| vote.rival == address && vote.previous_run.is_some() && vote.seq.is_some();
        let soon = self.now + self.options.probe_timeout;
        if self.vote.as_ref().is_some_and(concerns) && self.timers.get(&Due::Vote).is_some_and(|at| at > soon) {
            self.timers.set(Due::Vote, soon);
        }
    }

    /// Begins the vote, or ends it.
    pub(super) fn advance_vote(&mut self) {
        match &self.vote {
            Some(Vote { seq: None, .. }) => self.begin_vote(),
            Some(_) => self.end_vote(),
            None => {}
        }
    }

    fn begin_vote(&mut self) {
        let seq = self.vote_seq();
        let voters = self.pick(MAX_ASKED, |member| member.state.is_live());
        let voters: Vec<SocketAddr> = voters.iter().map(|name| self.members[name].address).collect();
        let (from, reply_to) = (self.name.clone(), self.address());
        let Some(vote) = &mut self.vote else { return };
        vote.seq = Some(seq);
        vote.asked = voters.iter().map(|address| (*address, None)).collect();
        let (rival, name) = (vote.rival, vote.rival_name.clone());
        for voter in voters {
            self.send_uncounted(voter, &[Message::WhoIs { seq, name: name.clone() }]);
        }
        let ping = Message::Ping { seq, target: name, from, reply_to };
        self.send_uncounted(rival, std::slice::from_ref(&ping));
        self.send_stream(rival, &[ping]);
        self.timers.set(Due::Vote, self.now + self.options.probe_interval * COUNT_AFTER_PROBES);
    }

    fn end_vote(&mut self) {
        let Some(vote) = self.vote.take().filter(|_| self.phase == Phase::Active) else { return };
        if let Some(previous_run) = vote.previous_run.filter(|_| self.is_new() && !vote.rival_answers) {
            return self.raise_incarnation(previous_run);
        }
        let votes_for_rival = vote.asked.values().filter(|known| **known == Some(vote.rival)).count();
        // If half of them took in the one and half the other, the names decide.
        let casting_vote = usize::from(vote.rival_name < self.name);
        let lost = match vote.asked.len() {
            0 => vote.found_on_join,
            asked => 2 * votes_for_rival + casting_vote > asked,
        };
        if lost && vote.rival_answers {
            self.stop_without_leaving();
            self.pool_events.push_back(if vote.rival_name == self.name {
                Event::NameLost { holder: vote.rival }
            } else {
                Event::IdLost { holder: vote.rival_name, at: vote.rival }
            });
        } else if vote.previous_run.is_some() {
            self.conflict(&self.name.clone(), self.address(), vote.rival);
        }
    }

    /// Overrides the previous run, which is over, so that the others learn our new address.
    fn raise_incarnation(&mut self, previous_run: Incarnation) {
        let us = &self.members[&self.name];
        let (incarnation, tags) = (us.incarnation.max(previous_run).next(), us.tags.clone());
        self.set_own_state(incarnation, State::Alive, tags);
    }

    /// Answers which address we know for a name.
    pub(super) fn answer_who_is(&mut self, from: SocketAddr, seq: u64, name: &Name) {
        let member = self.members.get(name).filter(|member| member.state.is_live());
        let address = member.map(|member| member.address);
        self.send_uncounted(from, &[Message::Known { seq, address }]);
    }

    /// Records which address another member knows for the rival's name.
    pub(super) fn count_vote(&mut self, from: SocketAddr, seq: u64, address: Option<SocketAddr>) {
        let vote = self.vote.as_mut().filter(|vote| vote.seq == Some(seq));
        match vote.and_then(|vote| vote.asked.get_mut(&from)) {
            Some(answer) => *answer = address,
            None => self.counters.unexpected += 1,
        }
    }

    /// Records an answer of the rival. Returns whether this was one.
    pub(super) fn rival_answers(&mut self, seq: u64) -> bool {
        let vote = self.vote.as_mut().filter(|vote| vote.seq == Some(seq));
        vote.map(|vote| vote.rival_answers = true).is_some()
    }

    /// Ends the vote if a ping for us is the one that we sent to the rival: then the rival is this member itself, at
    /// another of its addresses.
    pub(super) fn detect_own_ping(&mut self, seq: u64, from: &Name) {
        if *from == self.name
            && let Some(vote) = self.vote.take_if(|vote| vote.seq == Some(seq))
        {
            self.timers.clear(&Due::Vote);
            if let Some(previous_run) = vote.previous_run {
                self.raise_incarnation(previous_run);
            }
        }
    }
}
