//! Tracks which member holds each agent ID. This detects an agent that runs on a copy of another agent's data but uses
//! a different name.
//!
//! Like names, IDs must be unique, and the same rule applies (see [`conflict`](crate::conflict)). The first member to
//! use an ID keeps it until that member fails. A member that claims the ID under another name is rejected. An agent
//! that was renamed but kept its address is not treated as a copy.

use std::collections::BTreeMap;

use super::Gossip;
use super::event::Event;
use super::member::{Claim, ID_TAG, Member, Name, Tags};

/// A map from each ID to the name of the last member that used it. An entry can be stale: the member may since have
/// failed, left or changed its ID.
#[derive(Clone, Debug, Default)]
pub(super) struct IdHolders(BTreeMap<String, Name>);

impl IdHolders {
    /// Records a member's ID if the member is live.
    pub(super) fn note(&mut self, member: &Member) {
        if let Some(id) = id_of(&member.tags).filter(|_| member.state.is_live()) {
            self.0.insert(id.to_owned(), member.name.clone());
        }
    }

    /// Removes a member's entry, unless another member has taken over its ID.
    pub(super) fn forget(&mut self, member: &Member) {
        if let Some(id) = id_of(&member.tags)
            && self.0.get(id) == Some(&member.name)
        {
            self.0.remove(id);
        }
    }
}

impl Gossip {
    /// Returns the live member that has this ID.
    #[must_use]
    pub fn member_with_id(&self, id: &str) -> Option<&Member> {
        let holder = self.members.get(self.ids.0.get(id)?)?;
        (holder.state.is_live() && id_of(&holder.tags) == Some(id)).then_some(holder)
    }

    /// Returns whether a claim must be rejected because its ID is already in use by another live member (one with a
    /// different name and address). If so, reports the conflict. If the ID belongs to the local member, also starts a
    /// vote to resolve the conflict.
    pub(super) fn refuses_id(&mut self, name: &Name, claim: &Claim) -> bool {
        if !claim.state.is_live() {
            return false;
        }
        // A suspect claim has no profile. If the claim has a higher incarnation, it revives a dead member, which keeps
        // its previous ID.
        let is_brought_back = |member: &&Member| !member.state.is_live() && claim.incarnation > member.incarnation;
        let former = || self.members.get(name).filter(is_brought_back).map(Member::profile);
        let Some(profile) = claim.profile.clone().or_else(former) else { return false };
        let Some(id) = id_of(&profile.tags) else { return false };
        let is_other = |holder: &&Member| holder.name != *name && holder.address != profile.address;
        let Some(holder) = self.member_with_id(id).filter(is_other) else { return false };
        let (known, at, claimed) = (holder.name.clone(), holder.address, profile.address);
        if self.should_report_conflict(name, claimed) {
            self.pool_events.push_back(Event::IdConflict {
                known: known.clone(),
                at,
                claimed_by: name.clone(),
                claimed,
            });
        }
        if known == self.name {
            self.ask_again_soon();
            self.request_vote(name, claimed, None);
        }
        true
    }
}

fn id_of(tags: &Tags) -> Option<&str> {
    tags.get(ID_TAG).map(String::as_str).filter(|id| !id.is_empty())
}
