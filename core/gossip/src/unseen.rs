//! Members that the local member knew before its restart, and has not yet seen again.
//!
//! An *unseen* member may be running, starting or gone for good. The local member has no evidence, so it does not
//! probe the member, and no packet states anything about the member's health. [`Gossip::members`] lists only what the
//! pool has confirmed. An unseen member can be pinged and forced to leave, and keyring operations wait for it.
//!
//! The state ends with the first record of the member, with a forced leave, or after the reconnect timeout.

use super::member::{ID_TAG, Intent, IntentKind, Member, Name, Profile, State};
use super::{Due, Gossip, Phase};
use lictor_base::id::Incarnation;
use lictor_base::time::Instant;

/// The incarnation of an unseen member. A running member starts at 1, so all of its claims override this incarnation.
const UNSEEN: Incarnation = Incarnation(0);

/// A saved member that has not been seen since the restart.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unseen {
    /// The saved name, address and tags. The record is not live, and its age counts from the restart.
    pub member: Member,
    /// Whether the member had already failed before the restart.
    pub had_failed: bool,
}

impl Member {
    /// Returns whether this record comes from a saved member list, instead of a claim by the member.
    #[must_use]
    pub fn is_from_saved_list(&self) -> bool {
        self.incarnation == UNSEEN
    }

    /// Returns the agent's ID, if the member has one.
    #[must_use]
    pub fn id(&self) -> Option<&str> {
        self.tags.get(ID_TAG).map(String::as_str).filter(|id| !id.is_empty())
    }

    /// Returns whether `seen` is this saved member under a new name. The address suffices if no ID was saved.
    fn is_renamed_to(&self, seen: &Self) -> bool {
        self.address == seen.address && self.id().is_none_or(|id| seen.id() == Some(id))
    }
}

impl Gossip {
    /// Adds a member that was saved before a restart, as not yet seen. Call this before joining a pool.
    pub fn restore_member(&mut self, now: Instant, name: Name, profile: Profile, had_failed: bool) {
        let member = Member::new(name.clone(), profile, UNSEEN, State::Dead, now);
        let is_seen = self.members.contains_key(&name) || member.is_renamed_to(&self.members[&self.name]);
        if is_seen || self.unseen.len() >= self.options.max_members {
            return;
        }

        // Pings must carry the label, or a namesake in another pool could answer at a reused address.
        self.boundary.note_reader(&member);
        self.unseen.insert(name, Unseen { member, had_failed });
        self.timers.set(Due::ForgetUnseen, now + self.options.reconnect_timeout);
    }

    /// Returns the members that have not been seen since the restart, in name order.
    pub fn unseen(&self) -> impl Iterator<Item = &Unseen> {
        self.unseen.values()
    }

    /// Returns all members: first those of [`members`](Self::members), and then the unseen ones.
    pub fn listed_members(&self) -> impl Iterator<Item = &Member> {
        self.members().chain(self.unseen().map(|unseen| &unseen.member))
    }

    /// Returns a member, whether or not it has been seen since the restart.
    #[must_use]
    pub fn listed_member(&self, name: &str) -> Option<&Member> {
        let name = Name::from(name);
        self.members.get(&name).or_else(|| Some(&self.unseen.get(&name)?.member))
    }

    /// Announces that `name` has left for good, to the members that list it as unseen. The local member need not know
    /// the name. Does nothing if the member has been seen: [`force_leave`](Self::force_leave) handles that case.
    pub fn force_leave_unseen(&mut self, now: Instant, name: &str, forget: bool) {
        self.now = now;
        // Other members would drop a whole packet that contains an invalid name.
        let is_valid = (1..=super::member::MAX_NAME_BYTES).contains(&name.len());
        let name = Name::from(name);
        let has_audience = self.live > 1 || self.unseen.contains_key(&name);
        if !is_valid || !has_audience || self.members.contains_key(&name) || self.phase == Phase::Gone {
            return;
        }

        // A repeated command must not weaken the removal that is still spreading.
        let removal = self.early_intents.get(&name).map(|(intent, _)| *intent);
        let removal = removal.filter(|intent| intent.kind == IntentKind::Forget);
        let kind = if forget || removal.is_some() { IntentKind::Forget } else { IntentKind::Leave };
        let incarnation = removal.map_or(UNSEEN, |removal| removal.incarnation);
        let time = self.clock.advance();
        self.handle_intent(&name, Intent { time, kind, incarnation });
    }

    /// Lists an unseen member as left if `intent` forces it to leave. Push/pull then carries the departure to the members
    /// that miss the broadcast.
    pub(super) fn dismiss_unseen(&mut self, name: &Name, intent: Intent) {
        // A leave at a real incarnation comes from a member with a better record, which push/pull will deliver.
        let is_forced = intent.kind == IntentKind::Forget || intent.kind.is_leave() && intent.incarnation == UNSEEN;
        let is_newest = self.early_intents.get(name).is_none_or(|(known, _)| *known < intent);
        if is_forced
            && is_newest
            && let Some(Unseen { member, .. }) = self.unseen.remove(name)
        {
            self.insert_member(Member::new(member.name.clone(), member.profile(), UNSEEN, State::Left, self.now));
        }
    }

    /// Drops the saved record of a member that the pool has reported.
    pub(super) fn note_seen(&mut self, name: &Name) {
        if !self.unseen.is_empty()
            && let Some(seen) = self.members.get(name)
        {
            self.unseen.remove(name);
            self.unseen.retain(|_, unseen| !unseen.member.is_renamed_to(seen));
        }
    }
}
