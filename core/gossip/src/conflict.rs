//! Conflict resolution. When two machines use the same name or ID, this module decides which machine keeps it.
//!
//! Other members apply a simple rule: the first machine to use a name keeps the name until that machine fails
//! (`Member::conflicts_with`). This module handles the case in which a member finds its own name at another address.
//! The machine at that address is called the *rival*. The member asks other members which address they have for the
//! name. If a majority has the rival's address, the member has lost the name. It stops sending, and its driver shuts it
//! down.
//!
//! A vote alone would wrongly stop a member that has moved, because the pool may still have its old address. The member
//! therefore also pings the rival. The member loses the name only if the rival answers to that name. The member also
//! keeps the name if the rival turns out to be the member itself, at another of its addresses. A rival that does not
//! answer is soon declared dead by the other members.
//!
//! A member that finds its own name while joining may have no other members to ask. In that case the joining member
//! gives up the name.
//!
//! A rival with the same ID ([`ID_TAG`](super::ID_TAG)) is another run of the same agent. Most likely, the rival is the
//! previous run: it has just stopped at another address, and the pool has not noticed yet. If that address does not
//! answer, the member raises its incarnation, and all other members accept the new incarnation immediately. If the
//! address does answer, two agents are running on copies of the same data, and the rules above apply.
//!
//! Only a member that joined recently raises its incarnation in this way. If two copies cannot reach each other, the
//! copy that joined last therefore wins. Without this rule, the copies would override each other forever.
//!
//! A member may also find its own ID under another name (see [`ids`](crate::ids)). It then holds the same kind of vote
//! on that other name. Other members accept only one of the two names.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::event::Event;
use super::member::{Name, State};
use super::message::Message;
use super::{Due, Gossip, Phase};
use lictor_base::id::Incarnation;
use lictor_base::time::Duration;

/// The maximum number of members that are asked to vote. A sample of this size is large enough to represent the pool.
const MAX_VOTERS: usize = 31;

/// The duration of a vote, in probe intervals. The votes are counted at the end.
const COUNT_AFTER_PROBES: u32 = 2;

/// How long other members may still believe that this agent's previous process is alive after a restart. The time is
/// measured from the restarted agent's first contact with another member.
const PREVIOUS_RUN_TIMEOUT: Duration = Duration::from_secs(60);

/// A vote among other members on whether the local member owns its name and ID.
#[derive(Clone, Debug)]
pub(super) struct Vote {
    /// The name of the conflicting member. In a name conflict, this equals the local member's name. Otherwise the two
    /// members have different names but the same ID.
    rival_name: Name,
    /// The rival's address.
    rival: SocketAddr,
    /// The latest known incarnation of the rival, which is the other machine in the conflict. `None` unless the rival
    /// is another run of this agent.
    previous_run: Option<Incarnation>,
    /// Whether the local member found the rival during a join, before it knew any other members.
    found_on_join: bool,
    /// The sequence number of this vote, or `None` if no messages have been sent yet. It is used both in the requests
    /// to the voters and in the ping to the conflicting member.
    seq: Option<u64>,
    /// The votes, keyed by the voter's address. Each vote is the address that owns the contested name, according to
    /// that voter.
    asked: BTreeMap<SocketAddr, Option<SocketAddr>>,
    /// Whether the other machine in the conflict has answered a ping addressed to `rival_name`.
    rival_answers: bool,
}

impl Gossip {
    /// Schedules a vote to resolve a conflict: the machine at `rival` claims the local member's name or ID. The vote
    /// starts after the rest of the current packet has been handled.
    ///
    /// If the rival is another run of this agent, `previous_run` is the rival's incarnation.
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

    /// Returns whether this member's identity is in doubt. The driver must not act on behalf of the node in that state.
    /// There are two cases:
    ///
    /// - The member is no longer in the pool.
    /// - The member joined recently and a vote on its name or ID is pending, so it may be a copy of another member.
    #[must_use]
    pub fn is_contested(&self) -> bool {
        self.phase == Phase::Gone || self.vote.is_some() && self.is_new()
    }

    /// Returns whether other members may still consider a previous run of this agent alive.
    fn is_new(&self) -> bool {
        self.first_contact.is_none_or(|met| self.now.since(met) < PREVIOUS_RUN_TIMEOUT)
    }

    /// Returns whether the local member must postpone refuting a claim about itself. If so, saves `incarnation` for the
    /// later refutation.
    ///
    /// Refutation is postponed during a vote on a name conflict with another run of this agent. The other run may still
    /// be alive, and may be the real subject of the claim.
    pub(super) fn defers_refutation(&mut self, incarnation: Incarnation) -> bool {
        let previous_run = self.vote.as_mut().and_then(|vote| vote.previous_run.as_mut());
        previous_run.map(|previous_run| *previous_run = incarnation.max(*previous_run)).is_some()
    }

    /// Handles a failure to open a stream to `address`.
    ///
    /// A conflict vote may be waiting to learn whether this agent's previous process is still running there. If so, the
    /// vote's remaining time is cut to at most one probe timeout. That is enough for the only reply that can still
    /// arrive: the reply to the datagram ping.
    pub(super) fn rival_unreachable(&mut self, address: SocketAddr) {
        let concerns = |vote: &Vote| vote.rival == address && vote.previous_run.is_some() && vote.seq.is_some();
        let soon = self.now + self.options.probe_timeout;
        if self.vote.as_ref().is_some_and(concerns) && self.timers.get(&Due::Vote).is_some_and(|at| at > soon) {
            self.timers.set(Due::Vote, soon);
        }
    }

    /// Advances the vote that resolves a name or ID conflict. Starts the vote if it is only scheduled, and ends it if
    /// it is in progress.
    pub(super) fn advance_vote(&mut self) {
        match &self.vote {
            Some(Vote { seq: None, .. }) => self.begin_vote(),
            Some(_) => self.end_vote(),
            None => {}
        }
    }

    fn begin_vote(&mut self) {
        lictor_base::reached!("a member asks the pool who owns its name");
        let seq = self.vote_seq();
        let voters = self.pick(MAX_VOTERS, |member| member.state.is_live());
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
        // If the vote is tied, the rival wins if its name sorts first.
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

    /// Raises the local member's incarnation above `previous_run`, so that other members accept its new address.
    /// `previous_run` is the incarnation of this agent's previous process, which has stopped.
    fn raise_incarnation(&mut self, previous_run: Incarnation) {
        let us = &self.members[&self.name];
        let (incarnation, tags) = (us.incarnation.max(previous_run).next(), us.tags.clone());
        self.set_own_state(incarnation, State::Alive, tags);
    }

    /// Answers a `WhoIs` request with the address of the named member, if that member is live.
    pub(super) fn answer_who_is(&mut self, from: SocketAddr, seq: u64, name: &Name) {
        let member = self.members.get(name).filter(|member| member.state.is_live());
        let address = member.map(|member| member.address);
        self.send_uncounted(from, &[Message::Known { seq, address }]);
    }

    /// Records one member's vote in a name or ID conflict. `address` is the result of the voter's lookup of the
    /// conflicting member's name.
    pub(super) fn count_vote(&mut self, from: SocketAddr, seq: u64, address: Option<SocketAddr>) {
        let vote = self.vote.as_mut().filter(|vote| vote.seq == Some(seq));
        match vote.and_then(|vote| vote.asked.get_mut(&from)) {
            Some(answer) => *answer = address,
            None => self.counters.unexpected += 1,
        }
    }

    /// Records that the rival (the other machine in a name or ID conflict) has answered a ping. Returns `false` and
    /// does nothing if `seq` is not the ping of the current conflict vote.
    pub(super) fn rival_answers(&mut self, seq: u64) -> bool {
        let vote = self.vote.as_mut().filter(|vote| vote.seq == Some(seq));
        vote.map(|vote| vote.rival_answers = true).is_some()
    }

    /// Detects a false conflict, and cancels the vote on it. During the vote, this member pings the conflicting
    /// address. If this member receives that ping itself, the address is just another one of its own.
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
