//! Who has which ID: an agent under two names, where one of them runs on a copy of the other's data.
//!
//! IDs are as unique as names, and the same rule holds ([`conflict`](crate::conflict)): the first member to use an ID
//! keeps it until it fails, and others do not take in who claims it under another name. An agent that was renamed and is
//! still at its address is no copy.

use std::collections::BTreeMap;

use super::Gossip;
use super::event::Event;
use super::member::{Claim, ID_TAG, Member, Name, Tags};

/// The member that last used each ID. It may be gone, or have another ID since.
#[derive(Clone, Debug, Default)]
pub(super) struct IdHolders(BTreeMap<String, Name>);

impl IdHolders {
    /// Records the ID of a member, if it is alive.
    pub(super) fn note(&mut self, member: &Member) {
        if let Some(id) = id_of(&member.tags).filter(|_| member.state.is_live()) {
            self.0.insert(id.to_owned(), member.name.clone());
        }
    }

    /// Forgets a member.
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

    /// Returns whether a claim gives a live member's ID to another name at another address. Then the claim is reported,
    /// and if the ID is ours, the others are asked whose it is.
    pub(super) fn refuses_id(&mut self, name: &Name, claim: &Claim) -> bool {
        if !claim.state.is_live() {
            return false;
        }
        // A suspicion has no profile. In a newer incarnation it brings a member back, with the ID that it had.
        let is_brought_back = |member: &&Member| !member.state.is_live() && claim.incarnation > member.incarnation;
        let former = || self.members.get(name).filter(is_brought_back).map(Member::profile);
        let Some(profile) = claim.profile.clone().or_else(former) else { return false };
        let Some(id) = id_of(&profile.tags) else { return false };
        let is_other = |holder: &&Member| holder.name != *name && holder.address != profile.address;
        let Some(holder) = self.member_with_id(id).filter(is_other) else { return false };
        let (known, at, claimed) = (holder.name.clone(), holder.address, profile.address);
        if self.is_news(name, claimed) {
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
