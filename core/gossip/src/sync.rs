//! Push/pull: the exchange of the full state between two members. It is used to join a pool, to repair missed
//! broadcasts, and to reconnect to failed members.
//!
//! The request carries the sender's full state, and the reply carries the receiver's. Both sides merge what they
//! receive, so they agree afterwards. The request and the reply travel over separate streams, so no connection has to
//! stay open.
//!
//! The remote state may list a member as dead while the local state lists it as alive. Such a member is only marked as
//! suspect, so that it can refute the claim. This lets the two sides of a healed partition merge into one pool.

use std::net::SocketAddr;

use super::bounds;
use super::event::{Event, JoinError};
use super::member::{Claim, IntentKind, Member, Name, State, Status};
use super::message::{Message, PushPull, Record};
use super::user_event::{FireError, Reception, TimedEvent, UserEvent};
use super::{Due, Gossip, Phase};
use lictor_base::id::{Incarnation, LamportTime};
use lictor_base::time::Instant;

/// The maximum total size of the user events in a push/pull message, in bytes.
const EVENT_BYTES: usize = 512 << 10;

/// A soft limit on concurrent push/pull exchanges. At the limit, the member starts no extra exchanges to discover
/// unknown members. Joins, periodic exchanges and reconnects ignore the limit.
const MAX_EXCHANGES: usize = 8;

/// A push/pull request that is waiting for its reply.
#[derive(Clone, Debug)]
pub(super) struct Exchange {
    pub(super) to: SocketAddr,
    pub(super) is_join: bool,
    /// The local incarnation when the request was sent.
    incarnation: Incarnation,
}

/// The limit on how many new members the current packet may add.
#[derive(Clone, Debug, Default)]
pub(super) struct Newcomers {
    /// The number of new members that can still be accepted.
    space: usize,
    /// The number of new members that were rejected.
    refused: u64,
    /// The sender of the push/pull message that is being merged. This member is exempt from the limit on new members.
    sender: Option<Name>,
}

impl Newcomers {
    /// Creates a limit that accepts up to `space` new members.
    pub(super) const fn up_to(space: usize) -> Self {
        Self { space, refused: 0, sender: None }
    }

    /// Returns whether the new member `name` fits within the limit on new members, and counts it toward that limit. The
    /// sender itself is always accepted and is not counted.
    pub(super) fn take(&mut self, name: &Name) -> bool {
        if self.sender.as_ref() == Some(name) {
            return true;
        }
        let has_space = self.space > 0;
        self.space = self.space.saturating_sub(1);
        self.refused += u64::from(!has_space);
        has_space
    }
}

impl Gossip {
    /// Handles the driver's report that it could not open a stream to `address`.
    pub fn handle_unreachable(&mut self, now: Instant, address: SocketAddr, reason: &str) {
        self.now = now;
        let failed: Vec<u64> =
            self.exchanges.iter().filter(|(_, exchange)| exchange.to == address).map(|(seq, _)| *seq).collect();
        for seq in failed {
            self.timers.clear(&Due::Exchange(seq));
            self.exchange_failed(seq, JoinError::Unreachable(reason.to_owned()));
        }
        self.close_failed_join_stream(address);
        self.rival_unreachable(address);
    }

    /// Starts an exchange with a random live member, and schedules the next exchange.
    pub(super) fn sync(&mut self) {
        if let Some(name) = self.pick(1, |member| member.state.is_live()).pop() {
            self.begin_exchange(self.members[&name].address, false);
        }
        self.timers.set(Due::PushPull, self.now + self.options.push_pull_every(self.live));
    }

    /// Starts an exchange with a member ahead of the schedule, unless too many are in progress.
    pub fn exchange_with(&mut self, now: Instant, name: &Name) {
        self.now = now;
        let may_begin = self.phase == Phase::Active && self.exchanges.len() < MAX_EXCHANGES && *name != self.name;
        if let Some(member) = self.listed_member(name.as_str()).filter(|_| may_begin) {
            self.begin_exchange(member.address, false);
        }
    }

    /// Starts an exchange with a pool member that the local member does not know yet. When many members join at the
    /// same time, the local member can miss the broadcasts about some of them.
    pub(super) fn exchange_with_unknown(&mut self, name: &Name, address: SocketAddr) {
        let has_space = self.exchanges.len() < MAX_EXCHANGES && self.members.len() < self.options.max_members;
        let under_way = self.exchanges.values().any(|exchange| exchange.to == address);
        if self.phase == Phase::Active && has_space && !under_way && !self.members.contains_key(name) {
            self.begin_exchange(address, false);
        }
    }

    /// Tries to reconnect to a random failed member. The probability of an attempt is the ratio of failed members to
    /// live members.
    pub(super) fn reconnect(&mut self) {
        self.timers.set(Due::Reconnect, self.now + self.options.reconnect_interval);
        if self.members.len() == self.live {
            return;
        }
        let failed: Vec<SocketAddr> = (self.members.values())
            .filter(|member| member.status() == Status::Failed)
            .map(|member| member.address)
            .collect();
        if failed.is_empty() || self.rng.below(self.live.max(1) as u64) >= failed.len() as u64 {
            return;
        }
        lictor_base::reached!("a member tries to reconnect to a failed member");
        let to = failed[self.rng.below(failed.len() as u64) as usize];
        self.begin_exchange(to, false);
    }

    pub(super) fn begin_exchange(&mut self, to: SocketAddr, is_join: bool) {
        let seq = self.exchange_seq();
        self.exchanges.insert(seq, Exchange { to, is_join, incarnation: self.members[&self.name].incarnation });
        if self.allowlist.rejects(self.now, to) {
            let reason = self.allowlist.admission.outside_reason.to_owned();
            return self.exchange_failed(seq, JoinError::Unreachable(reason));
        }
        if is_join {
            self.join_queue.open_stream(self.now, seq, to);
        }
        self.timers.set(Due::Exchange(seq), self.now + self.options.push_pull_timeout);
        let state = self.full_state(seq, false);
        self.send_stream(to, &[state]);
    }

    /// Ends an exchange that timed out or whose stream could not be opened.
    pub(super) fn exchange_failed(&mut self, seq: u64, reason: JoinError) {
        if let Some(Exchange { to, is_join: true, .. }) = self.exchanges.remove(&seq) {
            self.awaits_events &= self.exchanges.values().any(|exchange| exchange.is_join);
            self.pool_events.push_back(Event::JoinFailed { address: to, reason });
        }
    }

    pub(super) fn record(&self, member: &Member) -> Record {
        Record {
            name: member.name.clone(),
            incarnation: member.incarnation,
            state: member.state,
            profile: member.profile(),
            age: member.age(self.now),
            intent: member.intent(),
        }
    }

    pub(super) fn full_state(&self, seq: u64, is_reply: bool) -> Message {
        let members = self.members.values().map(|member| self.record(member)).collect();
        self.push_pull(seq, is_reply, members, self.events.recent(EVENT_BYTES))
    }

    pub(super) fn push_pull(&self, seq: u64, is_reply: bool, members: Vec<Record>, events: Vec<TimedEvent>) -> Message {
        Message::PushPull(Box::new(PushPull {
            seq,
            is_reply,
            from: self.name.clone(),
            reply_to: self.address(),
            clock: self.clock.latest(),
            event_clock: self.events.latest(),
            members,
            events,
        }))
    }

    /// Merges another member's full state. If the message is a request, also replies with the local state.
    pub(super) fn handle_push_pull(&mut self, state: &PushPull) {
        let mut joined = None;
        if state.is_reply {
            self.close_join_stream(state.seq);
            let Some(exchange) = self.exchanges.remove(&state.seq) else {
                self.counters.unexpected += 1;
                return;
            };
            self.timers.clear(&Due::Exchange(state.seq));
            joined = exchange.is_join.then_some((exchange.to, exchange.incarnation));
        } else {
            let reply = self.full_state(state.seq, true);
            self.send_stream(state.reply_to, &[reply]);
        }
        if joined.is_some() && self.awaits_events {
            self.events.witness(state.event_clock);
            self.events.ignore_known();
            self.awaits_events = false;
        }
        // This member asked for the reply, so the reply is allowed to double the pool. A large pool is then discovered
        // in a few exchanges.
        let most = if state.is_reply { self.options.max_newcomers.max(self.live) } else { self.options.max_newcomers };
        self.newcomers = Newcomers { sender: Some(state.from.clone()), ..Newcomers::up_to(most) };
        self.suppress_rebroadcast = self.live == 1;
        self.joined_alone = joined.is_some() && self.live == 1;
        self.clock.witness(state.clock);
        for record in &state.members {
            self.merge_record(state, record);
        }
        self.suppress_rebroadcast = false;
        self.joined_alone = false;
        if self.newcomers.refused > 0 {
            self.ask_for_more_members();
        }
        for event in &state.events {
            self.handle_event(event);
        }
        self.events.witness(state.event_clock);
        if let Some((address, sent)) = joined {
            // The local tags may have changed after the request was sent, when there were few members to broadcast to.
            // If so, broadcast the tags again.
            let us = &self.members[&self.name];
            let listed = state.members.iter().find(|record| record.name == self.name);
            if listed.map_or(sent, |record| record.incarnation) < us.incarnation {
                let claim = self.claim_message(us, &self.name);
                claim.inspect(|claim| self.broadcast(claim));
            }
            // A member may have begun to leave since it sent the request, and must not revoke that intent.
            if self.phase == Phase::Active {
                self.broadcast_intent(IntentKind::Stay);
            }
            // The reply omits members that joined through other members at the same time. Few members know this member
            // yet, so it may miss the broadcasts about those newcomers. Schedule another exchange soon.
            let again = self.rng.duration(self.options.probe_interval, self.options.push_pull_interval / 3);
            self.timers.set(Due::PushPull, self.now + again);
            lictor_base::reached!("a member joins a pool");
            self.pool_events.push_back(Event::JoinSucceeded { address });
        }
    }

    /// Requests the full state from a random live member. This is called when a push/pull message listed too many new
    /// members, and the excess was dropped. If the dropped members really exist, a later reply will list them again.
    fn ask_for_more_members(&mut self) {
        if self.exchanges.len() < MAX_EXCHANGES
            && let Some(name) = self.pick(1, |member| member.state.is_live()).pop()
        {
            self.begin_exchange(self.members[&name].address, false);
        }
    }

    fn merge_record(&mut self, state: &PushPull, record: &Record) {
        if self.allowlist.rejects_member(self.now, &record.profile, record.state)
            || record.name != self.name && self.boundary.excludes(&record.profile)
        {
            return;
        }
        let mut claim = record.claim();
        match self.members.get(&record.name) {
            None if !record.state.is_live() && self.is_removed(&record.name, record.incarnation) => return,
            None if !record.state.is_live() => self.add_gone_member(record),
            // The member may still be alive, so only suspect it. That gives it time to refute the claim.
            Some(member) if member.state.is_live() && record.state == State::Dead && record.name != self.name => {
                lictor_base::reached!("a push/pull lists a live member as dead");
                claim = Claim { state: State::Suspect, ..claim };
                self.handle_claim(&record.name, &claim, &state.from);
            }
            _ => self.handle_claim(&record.name, &claim, &state.from),
        }
        if let Some(intent) = record.intent {
            self.handle_intent(&record.name, intent);
        }
    }

    /// Adds an unknown member that has already failed or left, so that the whole pool agrees on which members are
    /// missing. The record's age is kept, so that the whole pool also removes the member at the same time.
    fn add_gone_member(&mut self, record: &Record) {
        let Record { name, incarnation, state, profile, age, intent } = record;
        if *incarnation > bounds::accusation(Incarnation(0)) {
            self.counters.unexpected += 1;
            return;
        }
        let mut member = Member::new(name.clone(), profile.clone(), *incarnation, *state, self.now);
        member.aged = *age;
        if let Some(intent) = intent.filter(|intent| self.follows(intent)) {
            member.merge_intent(intent);
        }
        let timeout = match member.status() {
            Status::Left => self.options.tombstone_timeout,
            _ => self.options.reconnect_timeout,
        };
        if *age < timeout {
            self.add_member(member);
        }
    }

    /// Broadcasts a user event and returns its Lamport time. The event is also delivered to the local member.
    ///
    /// # Errors
    /// Fails if the event is too large, or if this member is leaving or has left.
    pub fn fire(&mut self, now: Instant, event: UserEvent) -> Result<LamportTime, FireError> {
        self.now = now;
        let (bytes, limit) = (event.name.len() + event.payload.len(), self.options.user_event_bytes);
        if bytes > limit {
            return Err(FireError::TooLarge { bytes, limit });
        }
        if self.phase != Phase::Active {
            return Err(FireError::Leaving);
        }
        let time = self.events.advance();
        let timed = TimedEvent { time, event };
        // The event has a fresh Lamport time, so the buffer always accepts it as new.
        self.events.receive(&timed);
        self.broadcast(&Message::Event(timed.clone()));
        self.pool_events.push_back(Event::UserEvent(timed));
        Ok(time)
    }

    /// Fires an event like [`fire`](Self::fire), and also sends it to each of `receivers` over a stream. A broadcast
    /// alone can miss a member.
    ///
    /// # Errors
    /// Fails if the event is too large, or if this member is leaving or has left.
    pub fn fire_to(
        &mut self,
        now: Instant,
        event: UserEvent,
        receivers: &[SocketAddr],
    ) -> Result<LamportTime, FireError> {
        let time = self.fire(now, event.clone())?;
        let messages = [Message::Event(TimedEvent { time, event })];
        let own = self.address();
        for receiver in receivers.iter().filter(|receiver| **receiver != own) {
            self.send_stream(*receiver, &messages);
        }
        Ok(time)
    }

    /// Handles a user event from another member.
    pub(super) fn handle_event(&mut self, event: &TimedEvent) {
        if self.awaits_events {
            self.events.witness(event.time);
            self.counters.events_dropped += 1;
            return;
        }
        match self.events.receive(event) {
            Reception::New => {
                self.broadcast(&Message::Event(event.clone()));
                self.pool_events.push_back(Event::UserEvent(event.clone()));
            }
            Reception::Seen => {}
            Reception::Old | Reception::Crowded => self.counters.events_dropped += 1,
        }
    }
}
