//! Merges, rebroadcasts and refutes claims about members, including claims about the local member.
//!
//! If a claim about another member is newer than the known state, the claim is merged and then rebroadcast (see
//! [`member`](crate::member)). A false claim about the local member is refuted with a higher incarnation (SWIM, section
//! 4.2). Intents are handled in the same way.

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

/// The maximum number of entries in each of the tables `conflicts` and `early_intents`. An early intent is a join or
/// leave intent for a member that is not known yet.
const MAX_REMEMBERED: usize = 1024;
/// The minimum interval between reports of the same conflict.
const CONFLICT_REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The delay before rechecking a name or ID conflict, in probe intervals. The recheck determines whether the
/// conflicting machine has gone away.
const RECHECK_AFTER_PROBES: u32 = 5;

/// For how many probe intervals after its first contact a restarted member still learns of the end of its earlier run.
const EARLIER_RUN_PROBES: u32 = 3;

impl Gossip {
    /// Declares that the pool may have seen an earlier run of this member leave or fail. The member then refutes the claims
    /// that it finds on joining without an [`Event::Refuted`], and without lowering its own health.
    pub const fn expect_earlier_run(&mut self) {
        self.expects_earlier_run = true;
    }

    /// Returns whether the local member has refuted a claim that it leaves or has left, since the last call.
    pub fn take_refuted_leave(&mut self) -> bool {
        std::mem::take(&mut self.has_refuted_leave)
    }

    /// Handles a claim about a member. For a suspect or dead claim, `from` is the member that makes the accusation.
    pub(super) fn handle_claim(&mut self, name: &Name, claim: &Claim, from: &Name) {
        if claim.profile.as_ref().is_some_and(|profile| self.allowlist.rejects_member(self.now, profile, claim.state)) {
            return;
        }
        let known = self.members.get(name).map_or(Incarnation(0), |member| member.incarnation);
        let mut claim = Cow::Borrowed(claim);
        if *name == self.name || claim.state == State::Alive {
            // Clamp the incarnation instead of rejecting the claim. The claim stays true, because the member has passed
            // through all lower incarnations.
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
            return self.handle_claim_about_self(claim);
        }
        if claim.profile.as_ref().is_some_and(|profile| self.boundary.excludes(profile)) {
            return;
        }
        if self.refuses_id(name, claim) {
            return;
        }
        let Some(member) = self.members.get_mut(name) else {
            return self.handle_claim_of_unknown(name, claim, from);
        };
        if member.conflicts_with(claim) {
            let (known, same) = (member.address, member.is_same_agent(claim));
            // Two runs of the same agent resolve the conflict between themselves, so it is not reported.
            let claimed = claim.profile.as_ref().map(|profile| profile.address).filter(|_| !same);
            return claimed.into_iter().for_each(|claimed| self.conflict(name, known, claimed));
        }
        let (before, was_live) = (member.status(), member.state.is_live());
        let merged = member.merge(claim);
        if merged.profile || !was_live {
            // Record the ID even if the profile is unchanged. The member may have been dead when it was added, and IDs
            // of dead members are not recorded.
            self.ids.note(member);
        }
        if merged.profile && member.name.as_str() != name.as_str() {
            // A new member has replaced one whose name differs only in case, so update the stored spelling.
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

    /// Cancels a member's suspicion timer after a state change. Starts a new timer if the new state is `Suspect`.
    fn update_suspicion(&mut self, name: &Name, claim: &Claim, from: &Name) {
        self.suspicions.remove(name);
        self.timers.clear(&Due::Suspicion(name.clone()));
        if claim.state != State::Suspect {
            return;
        }
        lictor_base::reached!("a member becomes suspect");
        let bounds = self.options.suspicion_bounds(self.live);
        let wanted = self.options.confirmations(self.live);
        let suspicion = Suspicion::new(claim.incarnation, from.clone(), wanted, bounds, self.now);
        self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
        self.suspicions.insert(name.clone(), suspicion);
        self.pool_events.push_back(Event::Suspected { name: name.clone(), from: from.clone() });
    }

    /// Counts a suspect claim by the member `from` as a confirmation that `name` is suspect. The claim is ignored
    /// unless `name` is already suspected at the same incarnation.
    fn confirm(&mut self, name: &Name, claim: &Claim, from: &Name) {
        let Some(suspicion) = self.suspicions.get_mut(name) else { return };
        let same = claim.state == State::Suspect && claim.incarnation == suspicion.incarnation;
        if same && suspicion.confirm(from) {
            self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
            let (name, incarnation, from) = (name.clone(), claim.incarnation, from.clone());
            self.rebroadcast(&Message::Suspect { name, incarnation, from });
        }
    }

    /// Takes the next step of a suspicion. The first step notifies the suspected member. The second step declares the
    /// member dead, because it has not refuted the suspicion in time.
    pub(super) fn advance_suspicion(&mut self, name: &Name) {
        if let Some(suspicion) = self.suspicions.get_mut(name) {
            if suspicion.tell(self.now) {
                let (incarnation, from) = (suspicion.incarnation, self.name.clone());
                self.timers.set(Due::Suspicion(name.clone()), suspicion.next_step());
                lictor_base::reached!("a suspect gets its last warning");
                let to = self.members[name].address;
                return self.send_uncounted(to, &[Message::Suspect { name: name.clone(), incarnation, from }]);
            }
            lictor_base::reached!("a suspicion expires");
            let claim = Claim { incarnation: suspicion.incarnation, state: State::Dead, profile: None };
            let us = self.name.clone();
            self.handle_claim(name, &claim, &us);
        }
    }

    /// Handles a claim about an unknown member. Only live members are added, because a claim about a dead member
    /// contains no address.
    fn handle_claim_of_unknown(&mut self, name: &Name, claim: &Claim, from: &Name) {
        let Some(profile) = claim.profile.clone().filter(|_| claim.state.is_live()) else { return };
        let member = Member::new(name.clone(), profile, claim.incarnation, State::Alive, self.now);
        if self.add_member(member) && claim.state == State::Suspect {
            self.handle_claim(name, claim, from);
        }
    }

    /// Adds a new member. Returns `false` if the pool is full or the current packet has already added too many members.
    pub(super) fn add_member(&mut self, member: Member) -> bool {
        if self.members.len() >= self.options.max_members {
            self.counters.members_refused += 1;
            return false;
        }
        if !self.newcomers.take(&member.name) {
            self.counters.members_refused += 1;
            return false;
        }
        self.insert_member(member);
        true
    }

    /// Adds a new member, regardless of the limits.
    pub(super) fn insert_member(&mut self, mut member: Member) {
        let name = member.name.clone();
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
        // Insert at a random position, so that a new member does not always wait a full round for its first probe.
        self.probe_list.push(name.clone());
        let at = self.rng.below(self.probe_list.len() as u64) as usize;
        let last = self.probe_list.len() - 1;
        self.probe_list.swap(at, last);
        self.report_change(&name, None, false);
    }

    /// Returns a message that reports the known state of `member`. If `member` is suspect or dead, `from` is the
    /// accuser.
    pub(super) fn claim_message(&self, member: &Member, from: &Name) -> Option<Message> {
        let (name, incarnation, from) = (member.name.clone(), member.incarnation, from.clone());
        Some(match member.state {
            State::Alive => Message::Alive { name, incarnation, profile: member.profile() },
            State::Suspect => Message::Suspect { name, incarnation, from },
            State::Dead => Message::Dead { name, incarnation, from },
            State::Left => Message::Left { name, incarnation },
        })
    }

    /// Rebroadcasts a claim that was applied to the member list. Does nothing while this member is joining a pool on
    /// its own and merging that pool's state, because the pool already knows those claims.
    fn rebroadcast(&mut self, message: &Message) {
        if !self.suppress_rebroadcast {
            self.broadcast(message);
        }
    }

    /// Updates the count of live members after a change, and emits the matching event. `before` is the member's
    /// previous status.
    fn report_change(&mut self, name: &Name, before: Option<Status>, profile_changed: bool) {
        self.note_seen(name);
        let Some(member) = self.members.get_mut(name) else { return };
        self.boundary.note(member);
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

    /// Handles a claim about the local member.
    fn handle_claim_about_self(&mut self, claim: &Claim) {
        let us = &self.members[&self.name];
        if self.phase != Phase::Active || claim.incarnation < us.incarnation {
            return;
        }
        let known = us.address;
        if let Some(profile) = &claim.profile
            && profile.address != known
            && claim.state.is_live()
        {
            // Either another member uses our name, or the pool has not yet noticed that we moved. A vote determines
            // whether the claim is about our previous run. If it is, we override the claim with a higher incarnation.
            // Otherwise the pool may eventually declare the old address dead, and we must refute that. The pool sends
            // the dead claim to the old address, so we fetch it with an early push/pull.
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
            let joining_time = self.options.probe_interval * EARLIER_RUN_PROBES;
            let has_just_joined = self.first_contact.is_none_or(|met| self.now.since(met) < joining_time);
            let concerns_earlier_run = self.expects_earlier_run && has_just_joined;
            self.refute(claim, accused && !concerns_earlier_run);
        }
    }

    /// Returns whether the member at `source` claims in `messages` that the local member is suspect or dead.
    pub(super) fn is_accused_by(&self, source: SocketAddr, messages: &[Message]) -> bool {
        messages.iter().any(|message| match message {
            Message::Suspect { name, from, .. } | Message::Dead { name, from, .. } => {
                *name == self.name && self.members.get(from).is_some_and(|member| member.address == source)
            }
            _ => false,
        })
    }

    /// Sends the local member's current state to an accuser, which may have missed an earlier refutation.
    pub(super) fn answer_accuser(&mut self, source: SocketAddr) {
        if self.phase == Phase::Active {
            // A new refutation is already queued as a broadcast, and is piggybacked on this packet.
            let is_queued = self.broadcasts.members.is_about(&self.name);
            let claim = self.claim_message(&self.members[&self.name], &self.name).filter(|_| !is_queued);
            self.send(source, claim.as_slice());
        }
    }

    /// Schedules the next push/pull exchange sooner than usual. Called when another machine has claimed the local
    /// member's name or ID. The exchange shows whether that conflict persists.
    pub(super) fn ask_again_soon(&mut self) {
        let soon = self.now + self.options.probe_interval * RECHECK_AFTER_PROBES;
        if self.timers.get(&Due::PushPull).is_some_and(|at| at > soon) {
            self.timers.set(Due::PushPull, soon);
        }
    }

    /// Refutes a claim by broadcasting that the local member is alive. The broadcast has a higher incarnation than any
    /// that other members know (SWIM, section 4.2).
    fn refute(&mut self, claim: &Claim, accused: bool) {
        let us = &self.members[&self.name];
        let incarnation = us.incarnation.max(claim.incarnation).next();
        let tags = us.tags.clone();
        self.set_own_state(incarnation, State::Alive, tags);
        self.has_refuted_leave |= claim.state == State::Left;
        if accused {
            // Another member got no reply from this one, so this member may be slow (Lifeguard).
            self.health.worsen(1);
            lictor_base::reached!("a member refutes an accusation");
            self.pool_events.push_back(Event::Refuted { incarnation });
        }
    }

    /// Reports that two addresses claim the same name, unless that was reported recently.
    pub(super) fn conflict(&mut self, name: &Name, known: SocketAddr, claimed: SocketAddr) {
        if self.should_report_conflict(name, claimed) {
            self.pool_events.push_back(Event::Conflict { name: name.clone(), known, claimed });
        }
    }

    /// Returns whether a conflict for this name and address should be reported. If so, marks the conflict as reported.
    pub(super) fn should_report_conflict(&mut self, name: &Name, claimed: SocketAddr) -> bool {
        let reported = self.conflicts.get(name);
        let is_new =
            reported.is_none_or(|(address, at)| *address != claimed || self.now.since(*at) >= CONFLICT_REPORT_INTERVAL);
        let has_space = reported.is_some() || self.conflicts.len() < MAX_REMEMBERED;
        if is_new && has_space {
            self.conflicts.insert(name.clone(), (claimed, self.now));
        }
        is_new && has_space
    }

    /// Handles an announcement that a member will leave or stay in the pool.
    pub(super) fn handle_intent(&mut self, name: &Name, intent: Intent) {
        if !self.follows(&intent) {
            self.counters.unexpected += 1;
            return;
        }
        if *name == self.name {
            return self.handle_intent_about_self(intent);
        }
        self.dismiss_unseen(name, intent);
        let Some(member) = self.members.get_mut(name) else {
            return self.handle_intent_of_unknown(name, intent);
        };
        let before = member.status();
        if member.merge_intent(intent) {
            let is_removed = member.is_to_be_removed();
            self.rebroadcast(&Message::Intent { name: name.clone(), intent });
            self.report_change(name, Some(before), false);
            if is_removed {
                // Remember the intent. Other members may not have seen it yet, and may still send claims about the
                // removed member.
                if self.early_intents.len() < MAX_REMEMBERED {
                    self.early_intents.insert(name.clone(), (intent, self.now));
                }
                self.remove_member(name);
            }
        }
    }

    /// Advances the Lamport clock for intents (announcements that a member leaves or stays) to `intent.time`. Returns
    /// `false` if that time is too far ahead to be accepted.
    pub(super) fn follows(&mut self, intent: &Intent) -> bool {
        self.clock.witness(intent.time);
        intent.time <= self.clock.latest()
    }

    /// Returns whether an operator has removed this incarnation of a member. If so, claims that the member failed or
    /// left are ignored.
    pub(super) fn is_removed(&self, name: &Name, incarnation: Incarnation) -> bool {
        self.early_intents
            .get(name)
            .is_some_and(|(intent, _)| intent.kind == IntentKind::Forget && intent.incarnation >= incarnation)
    }

    fn handle_intent_about_self(&mut self, intent: Intent) {
        let us = &self.members[&self.name];
        let holds = intent.incarnation >= us.incarnation && us.intent().is_none_or(|known| known < intent);
        if self.phase == Phase::Active && intent.kind.is_leave() && holds {
            self.broadcast_intent(IntentKind::Stay);
            self.has_refuted_leave = true;
        }
    }

    fn handle_intent_of_unknown(&mut self, name: &Name, intent: Intent) {
        let known = self.early_intents.get(name).map(|(intent, _)| *intent);
        let has_space = known.is_some() || self.early_intents.len() < MAX_REMEMBERED;
        if has_space && known.is_none_or(|known| known < intent) {
            self.early_intents.insert(name.clone(), (intent, self.now));
            self.rebroadcast(&Message::Intent { name: name.clone(), intent });
        }
    }

    /// Removes the members that failed or left long ago. Also removes expired intents and conflicts.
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
        self.allowlist.prune(now);
        self.boundary.prune(now, self.members.values().chain(self.unseen.values().map(|unseen| &unseen.member)));
        let recent = |at: &Instant, keep: Duration| now.since(*at) < keep;
        self.early_intents.retain(|_, (_, at)| recent(at, self.options.intent_timeout));
        self.conflicts.retain(|_, (_, at)| recent(at, CONFLICT_REPORT_INTERVAL));
        self.timers.set(Due::Reap, self.now + self.options.reap_interval);
    }

    /// Removes a failed or unseen member from the local list ahead of the reconnect timeout. Other members are not told.
    pub fn drop_failed(&mut self, name: &Name) {
        self.unseen.remove(name);
        if self.members.get(name).is_some_and(|member| member.status() == Status::Failed) {
            self.remove_member(name);
        }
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
