//! Leaving the pool, forcing other members to leave, and updating the local member's tags.
//!
//! A member leaves in two steps. First it broadcasts its intent to leave, and then it broadcasts that it has left. A
//! member that receives only the intent still treats the later silence as a leave and not as a failure. Each step lasts
//! until its broadcast has reached the retransmit limit, or until the leave timeout expires.

use std::sync::Arc;

use super::event::Event;
use super::member::{BadIdentity, Intent, IntentKind, Name, State, Status, Tags, check_tags};
use super::message::Message;
use super::{Due, Gossip, Phase};
use lictor_base::id::Incarnation;
use lictor_base::time::Instant;

impl Gossip {
    /// Replaces the local member's tags, and announces them with a new incarnation.
    ///
    /// # Errors
    /// Fails without any effect if the tags are too long to be sent.
    pub fn set_tags(&mut self, now: Instant, tags: Tags) -> Result<(), BadIdentity> {
        self.now = now;
        check_tags(&tags)?;
        let us = &self.members[&self.name];
        if *us.tags != tags && self.phase == Phase::Active {
            let incarnation = us.incarnation.next();
            self.set_own_state(incarnation, State::Alive, Arc::new(tags));
        }
        Ok(())
    }

    /// Starts leaving the pool. [`Event::LeaveDone`] reports when the leave has finished.
    pub fn leave(&mut self, now: Instant) {
        self.now = now;
        if self.phase != Phase::Active {
            return;
        }
        self.phase = Phase::Announcing;
        if self.live <= 1 {
            return self.finish_leaving();
        }
        self.broadcast_intent(IntentKind::Leave);
        self.timers.set(Due::Leave, self.now + self.options.leave_timeout);
    }

    /// Announces that the member `name` has left for good. Returns `false` if that member is unknown or is the local
    /// member.
    ///
    /// A failed member is then marked as left. If `forget` is set, it is also removed from the member list at once. A
    /// live member refutes the announcement.
    pub fn force_leave(&mut self, now: Instant, name: &str, forget: bool) -> bool {
        self.now = now;
        let name = &Name::from(name);
        let Some(member) = self.members.get(name).filter(|_| *name != self.name) else { return false };
        if (forget || member.status() != Status::Left) && self.phase != Phase::Gone {
            let (name, incarnation) = (member.name.clone(), member.incarnation);
            let kind = if forget { IntentKind::Forget } else { IntentKind::Leave };
            let intent = Intent { time: self.clock.advance(), kind, incarnation };
            self.handle_intent(&name, intent);
        }
        true
    }

    /// Stops permanently without announcing a leave. The member sends nothing more and ignores all packets.
    pub(super) fn stop_without_leaving(&mut self) {
        self.phase = Phase::Gone;
        self.timers = lictor_base::time::Deadlines::default();
        self.broadcasts = super::Broadcasts::default();
        self.exchanges.clear();
        self.join_queue = super::JoinQueue::default();
    }

    /// Takes the next step of leaving if the current step's broadcast has finished.
    pub(super) fn maybe_continue_leaving(&mut self) {
        match self.phase {
            Phase::Announcing if !self.broadcasts.intents.is_about(&self.name) => self.broadcast_left(),
            Phase::Leaving if !self.broadcasts.members.is_about(&self.name) => self.finish_leaving(),
            _ => {}
        }
    }

    /// Handles a timeout while the member is leaving the pool, by moving on to the next phase.
    pub(super) fn leave_timed_out(&mut self) {
        match self.phase {
            Phase::Announcing => self.broadcast_left(),
            Phase::Leaving => self.finish_leaving(),
            Phase::Active | Phase::Gone => {}
        }
    }

    fn broadcast_left(&mut self) {
        lictor_base::reached!("a member has announced its intent to leave");
        self.phase = Phase::Leaving;
        let us = &self.members[&self.name];
        let (incarnation, tags) = (us.incarnation, Arc::clone(&us.tags));
        self.set_own_state(incarnation, State::Left, tags);
        self.timers.set(Due::Leave, self.now + self.options.leave_timeout);
    }

    fn finish_leaving(&mut self) {
        self.phase = Phase::Gone;
        self.timers = lictor_base::time::Deadlines::default();
        self.pool_events.push_back(Event::LeaveDone);
    }

    /// Sets the local member's state and broadcasts it.
    pub(super) fn set_own_state(&mut self, incarnation: Incarnation, state: State, tags: Arc<Tags>) {
        let name: Name = self.name.clone();
        if let Some(us) = self.members.get_mut(&name) {
            us.set_own_state(incarnation, state, tags);
            let message = self.claim_message(&self.members[&name], &name);
            message.inspect(|message| self.broadcast(message));
        }
    }

    /// Broadcasts an intent of the local member.
    pub(super) fn broadcast_intent(&mut self, kind: IntentKind) {
        let (name, time) = (self.name.clone(), self.clock.advance());
        if let Some(us) = self.members.get_mut(&name) {
            let intent = Intent { time, kind, incarnation: us.incarnation };
            us.merge_intent(intent);
            self.broadcast(&Message::Intent { name, intent });
        }
    }
}
