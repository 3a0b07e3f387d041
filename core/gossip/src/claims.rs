//! Claims about members, ourselves included: how they are merged, passed on and refuted.
//!
//! A claim about another member is merged if it is newer than what is known ([`member`](crate::member)), and then
//! broadcast. A claim about ourselves that is wrong is refuted in a higher incarnation (SWIM, section 4.2). Intents are
//! handled likewise.

use std::borrow::Cow;
use std::net::SocketAddr;

use super::bounds;
use super::event::Event;
use super::member::{Claim, Intent, IntentKind, Member, Name, State, Status};
use super::message::Message;
use super::suspicion::Suspicion;
use super::{Due, Gossip, Phase};
use lictor_base::id::Incarnation;
use lictor_base::time::{Duration, Instant};

/// The most names whose conflicts, or early intents, are remembered.
const MAX_REMEMBERED: usize = 1024;
/// The time after which the same conflict is reported again.
const CONFLICT_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The number of probe intervals after which we ask again whether our name is free.
const ASK_AGAIN_AFTER_PROBES: u32 = 5;

impl Gossip {
    /// Handles a claim about a member. `from` is the member that suspects it or declares it dead, if the claim does.
    pub(super) fn handle_claim(&mut self, name: &Name, claim: &Claim, from: &Name) {
        let known = self.members.get(name).map_or(Incarnation(0), |member| member.incarnation);
        let mut claim = Cow::Borrowed(claim);
        if *name == self.name || claim.state == State::Alive {
            // As far as it is followed, it is true: a member that speaks in this incarnation has been in the others.
            let highest = bounds::announcement(known);
            if claim.incarnation > highest {
                claim.to_mut().incarnation = highest;
            }
        } else if claim.incarnation > bounds::accusation(known) {
            self.counters.unexpected += 1;
            return;
        }
        let claim = &*claim;
        if *name == self.name {
            return self.handle_claim_of_us(claim);
        }
        if self.refuses_id(name, claim) {
            return;
        }
        let Some(member) = self.members.get_mut(name) else {
            return self.handle_claim_of_unknown(name, claim, from);
        };
        if member.conflicts_with(claim) {
            let (known, same) = (member.address, member.is_same_agent(claim));
            // Two runs of one agent settle this between themselves.
            let claimed = claim.profile.as_ref().map(|profile| profile.address).filter(|_| !same);
            return claimed.into_iter().for_each(|claimed| self.conflict(name, known, claimed));
        }
        let (before, was_live) = (member.status(), member.state.is_live());
        let merged = member.merge(claim);
        if merged.profile || !was_live {
            // A member may be back unchanged, and have been gone when we learned of it.
            self.ids.note(member);
        }
        if merged.profile && member.name.as_str() != name.as_str() {
            // Another one has taken the place of a member that wrote the name in other letters.
            member.name = name.clone();
            let member = self.members.remove(name).expect("the member was looked up above");
            self.members.insert(name.clone(), member);
        }
        if merged.state {
            let message = self.members.get(name).and_then(|member| self.claim_message(member, from));
            self.update_suspicion(name, claim, from);
            if let Some(message) = message {
                self.rebroadcast(&message);
            }
            self.report_change(name, Some(before), merged.profile);
        } else {
            self.confirm(name, claim, from);
            if merged.profile {
                self.report_change(name, Some(before), true);
            }
        }
    }

    /// Updates the suspicion of a member after its state has changed.
    fn update_suspicion(&mut self, name: &Name, claim: &Claim, from: &Name) {
        self.suspicions.remove(name);
        self.timers.clear(&Due::Suspicion(name.clone()));
        if claim.state != State::Suspect {
            return;
        }
        let bounds = self.options.suspicion_bounds(self.live);
        let wanted = self.options.confirmations(self.live);
        let suspicion = Suspicion::new(claim.incarnation, from.clone(), wanted, bounds, self.now);
        self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
        self.suspicions.insert(name.clone(), suspicion);
        self.pool_events.push_back(Event::Suspected { name: name.clone(), from: from.clone() });
    }

    /// Lets another member's suspicion confirm ours, if it is about the same incarnation.
    fn confirm(&mut self, name: &Name, claim: &Claim, from: &Name) {
        let Some(suspicion) = self.suspicions.get_mut(name) else { return };
        let same = claim.state == State::Suspect && claim.incarnation == suspicion.incarnation;
        if same && suspicion.confirm(from) {
            self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
            let (name, incarnation, from) = (name.clone(), claim.incarnation, from.clone());
            self.rebroadcast(&Message::Suspect { name, incarnation, from });
        }
    }

    /// Tells a suspected member that it is, or declares it dead, because it did not refute the suspicion in time.
    pub(super) fn advance_suspicion(&mut self, name: &Name) {
        if let Some(suspicion) = self.suspicions.get_mut(name) {
            if suspicion.tell(self.now) {
                let (incarnation, from) = (suspicion.incarnation, self.name.clone());
                self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
                let to = self.members[name].address;
                return self.send_uncounted(to, &[Message::Suspect { name: name.clone(), incarnation, from }]);
            }
            let claim = Claim { incarnation: suspicion.incarnation, state: State::Dead, profile: None };
            let us = self.name.clone();
            self.handle_claim(name, &claim, &us);
        }
    }

    /// Handles a claim about an unknown member. Only live members are added in this way: without an address, a claim
    /// about a dead one is useless.
    fn handle_claim_of_unknown(&mut self, name: &Name, claim: &Claim, from: &Name) {
        let Some(profile) = claim.profile.clone().filter(|_| claim.state.is_live()) else { return };
        let member = Member::new(name.clone(), profile, claim.incarnation, State::Alive, self.now);
        if self.add_member(member) && claim.state == State::Suspect {
            self.handle_claim(name, claim, from);
        }
    }

    /// Adds a member that was not known. Returns whether there was room.
    pub(super) fn add_member(&mut self, mut member: Member) -> bool {
        if self.members.len() >= self.options.max_members {
            self.counters.members_refused += 1;
            return false;
        }
        let name = member.name.clone();
        if !self.newcomers.take(&name) {
            self.counters.members_refused += 1;
            return false;
        }
        if let Some((intent, _)) = self.early_intents.remove(&name) {
            member.merge_intent(intent);
        }
        if member.state.is_live() {
            self.live += 1;
            self.first_contact.get_or_insert(self.now);
            if let Some(message) = self.claim_message(&member, &name) {
                self.rebroadcast(&message);
            }
        }
        self.ids.note(&member);
        self.members.insert(name.clone(), member);
        // The place in the probe list is random: new members should not always wait for a whole round.
        self.probe_list.push(name.clone());
        let at = self.rng.below(self.probe_list.len() as u64) as usize;
        let last = self.probe_list.len() - 1;
        self.probe_list.swap(at, last);
        self.report_change(&name, None, false);
        true
    }

    /// Returns the message with what we believe of a member. `from` is the member that suspects it or declares it dead.
    pub(super) fn claim_message(&self, member: &Member, from: &Name) -> Option<Message> {
        let (name, incarnation, from) = (member.name.clone(), member.incarnation, from.clone());
        Some(match member.state {
            State::Alive => Message::Alive { name, incarnation, profile: member.profile() },
            State::Suspect => Message::Suspect { name, incarnation, from },
            State::Dead => Message::Dead { name, incarnation, from },
            State::Left => Message::Left { name, incarnation },
        })
    }

    /// Broadcasts a claim that was merged. If we were alone, there is nobody to tell: whoever sent the claim knows it.
    fn rebroadcast(&mut self, message: &Message) {
        if !self.suppress_rebroadcast {
            self.broadcast(message);
        }
    }

    /// Updates the count of live members after a change, and reports the change. `before` is the status before it.
    fn report_change(&mut self, name: &Name, before: Option<Status>, profile_changed: bool) {
        let Some(member) = self.members.get_mut(name) else { return };
        let after = member.status();
        if let Some(before) = before
            && before.is_live() != after.is_live()
        {
            (member.since, member.aged) = (self.now, Duration::ZERO);
            if after.is_live() { self.live += 1 } else { self.live -= 1 }
        }
        let was_live = before.is_some_and(Status::is_live);
        let event = match after {
            Status::Alive | Status::Leaving if !was_live => Event::Joined,
            Status::Alive | Status::Leaving if profile_changed => Event::Updated,
            Status::Failed if before != Some(Status::Failed) => Event::Failed,
            Status::Left if before != Some(Status::Left) => Event::Left,
            _ => return,
        };
        self.pool_events.push_back(event(member.clone()));
    }

    /// Handles a claim about ourselves.
    fn handle_claim_of_us(&mut self, claim: &Claim) {
        let us = &self.members[&self.name];
        if self.phase != Phase::Active || claim.incarnation < us.incarnation {
            return;
        }
        let known = us.address;
        if let Some(profile) = &claim.profile
            && profile.address != known
            && claim.state.is_live()
        {
            // Either another member uses our name, or the others have not noticed yet that we moved. Whether the claim
            // is about our previous run, which a higher incarnation would override, has to be found out. If it is not,
            // and the others do notice, they declare us dead, and we refute that. But they send that claim to our
            // former address, so we have to ask for it.
            let rival = profile.address;
            let previous_run = us.is_same_agent(claim).then_some(claim.incarnation);
            self.ask_again_soon();
            self.request_vote(&self.name.clone(), rival, previous_run);
            if previous_run.is_none() {
                self.conflict(&self.name.clone(), known, rival);
            }
            return;
        }
        if self.defers_refutation(claim.incarnation) {
            return;
        }
        let us = &self.members[&self.name];
        let accused = claim.state != State::Alive;
        let has_wrong_tags = claim.profile.as_ref().is_some_and(|profile| profile.tags != us.tags);
        if accused || has_wrong_tags || claim.incarnation > us.incarnation {
            self.refute(claim, accused);
        }
    }

    /// Returns whether a member says that it suspects us or takes us for dead.
    pub(super) fn is_accused_by(&self, source: SocketAddr, messages: &[Message]) -> bool {
        messages.iter().any(|message| match message {
            Message::Suspect { name, from, .. } | Message::Dead { name, from, .. } => {
                *name == self.name && self.members.get(from).is_some_and(|member| member.address == source)
            }
            _ => false,
        })
    }

    /// Tells a member that accuses us how we are: if we have refuted that before, it has not heard of it.
    pub(super) fn answer_accuser(&mut self, source: SocketAddr) {
        if self.phase == Phase::Active {
            // A new refutation is among the broadcasts.
            let is_queued = self.broadcasts.members.is_about(&self.name);
            let claim = self.claim_message(&self.members[&self.name], &self.name).filter(|_| !is_queued);
            self.send(source, claim.as_slice());
        }
    }

    /// Exchanges states with another member soon, to learn whether our name and ID are free by then.
    pub(super) fn ask_again_soon(&mut self) {
        let soon = self.now + self.options.probe_interval * ASK_AGAIN_AFTER_PROBES;
        if self.timers.get(&Due::PushPull).is_some_and(|at| at > soon) {
            self.timers.set(Due::PushPull, soon);
        }
    }

    /// Refutes a claim: broadcasts that we are alive, in an incarnation above all that others know (SWIM, section 4.2).
    fn refute(&mut self, claim: &Claim, accused: bool) {
        let us = &self.members[&self.name];
        let incarnation = us.incarnation.max(claim.incarnation).next();
        let tags = us.tags.clone();
        self.set_own_state(incarnation, State::Alive, tags);
        if accused {
            // They got no answer from us, so we may be slow (Lifeguard).
            self.health.worsen(1);
            self.pool_events.push_back(Event::Refuted { incarnation });
        }
    }

    /// Reports that two addresses claim one name, unless that was reported recently.
    pub(super) fn conflict(&mut self, name: &Name, known: SocketAddr, claimed: SocketAddr) {
        if self.is_news(name, claimed) {
            self.pool_events.push_back(Event::Conflict { name: name.clone(), known, claimed });
        }
    }

    /// Returns whether a conflict about this name and address is to be reported, and remembers that it was.
    pub(super) fn is_news(&mut self, name: &Name, claimed: SocketAddr) -> bool {
        let reported = self.conflicts.get(name);
        let is_new =
            reported.is_none_or(|(address, at)| *address != claimed || self.now.since(*at) >= CONFLICT_REPORT_INTERVAL);
        let has_room = reported.is_some() || self.conflicts.len() < MAX_REMEMBERED;
        if is_new && has_room {
            self.conflicts.insert(name.clone(), (claimed, self.now));
        }
        is_new && has_room
    }

    /// Handles the intent of a member.
    pub(super) fn handle_intent(&mut self, name: &Name, intent: Intent) {
        if !self.follows(&intent) {
            self.counters.unexpected += 1;
            return;
        }
        if *name == self.name {
            return self.handle_intent_of_us(intent);
        }
        let Some(member) = self.members.get_mut(name) else {
            return self.handle_intent_of_unknown(name, intent);
        };
        let before = member.status();
        if member.merge_intent(intent) {
            let is_removed = member.is_to_be_removed();
            self.rebroadcast(&Message::Intent { name: name.clone(), intent });
            self.report_change(name, Some(before), false);
            if is_removed {
                // Members that do not know the intent yet may still send us claims about the removed member.
                if self.early_intents.len() < MAX_REMEMBERED {
                    self.early_intents.insert(name.clone(), (intent, self.now));
                }
                self.remove_member(name);
            }
        }
    }

    /// Advances the clock of intents to that of an intent. Returns false if its time is too absurd to be followed.
    pub(super) fn follows(&mut self, intent: &Intent) -> bool {
        self.clock.witness(intent.time);
        intent.time <= self.clock.latest()
    }

    /// Returns whether an operator had this incarnation of a member removed, so that claims about its end are ignored.
    pub(super) fn is_removed(&self, name: &Name, incarnation: Incarnation) -> bool {
        self.early_intents
            .get(name)
            .is_some_and(|(intent, _)| intent.kind == IntentKind::Forget && intent.incarnation >= incarnation)
    }

    fn handle_intent_of_us(&mut self, intent: Intent) {
        let us = &self.members[&self.name];
        let holds = intent.incarnation >= us.incarnation && us.intent().is_none_or(|known| known < intent);
        if self.phase == Phase::Active && intent.kind.is_leave() && holds {
            self.broadcast_intent(IntentKind::Stay);
        }
    }

    fn handle_intent_of_unknown(&mut self, name: &Name, intent: Intent) {
        let known = self.early_intents.get(name).map(|(intent, _)| *intent);
        let room = known.is_some() || self.early_intents.len() < MAX_REMEMBERED;
        if room && known.is_none_or(|known| known < intent) {
            self.early_intents.insert(name.clone(), (intent, self.now));
            self.rebroadcast(&Message::Intent { name: name.clone(), intent });
        }
    }

    /// Removes members that are gone for long, and outdated intents and conflicts.
    pub(super) fn reap(&mut self) {
        let now = self.now;
        let options = &self.options;
        let is_due = |member: &Member| match member.status() {
            Status::Failed => member.age(now) >= options.reconnect_timeout,
            Status::Left => member.age(now) >= options.tombstone_timeout,
            Status::Alive | Status::Leaving => false,
        };
        let due: Vec<Name> = if self.members.len() > self.live {
            let others = self.members.values().filter(|member| member.name != self.name);
            others.filter(|member| is_due(member)).map(|member| member.name.clone()).collect()
        } else {
            Vec::new()
        };
        for name in due {
            self.remove_member(&name);
        }
        let recent = |at: &Instant, keep: Duration| now.since(*at) < keep;
        self.early_intents.retain(|_, (_, at)| recent(at, self.options.intent_timeout));
        self.conflicts.retain(|_, (_, at)| recent(at, CONFLICT_REPORT_INTERVAL));
        self.timers.set(Due::Reap, self.now + self.options.reap_interval);
    }

    fn remove_member(&mut self, name: &Name) {
        self.probe_list.retain(|other| other != name);
        self.coordinates.remove(name);
        self.vivaldi.forget(name);
        if let Some(member) = self.members.remove(name) {
            self.ids.forget(&member);
            self.pool_events.push_back(Event::Reaped(member));
        }
    }
}
