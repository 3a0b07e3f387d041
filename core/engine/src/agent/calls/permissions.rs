//! Tracks the tokens of waiting calls. This lets a token change affect calls that are already authorized.
//!
//! Calls are grouped by token, so the cost grows with the number of tokens, not the number of calls. The agent resolves
//! a token again when the store reports a change to that token. The store cannot report a token's expiry, and reports
//! nothing on agents that only cache tokens. In those two cases the agent uses a timer.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::Error;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::store::acl::TokenTopic;
use crate::state::store::{StoreChange, Topic};
use crate::time::{Deadlines, Instant};

/// The waiting calls, grouped by token secret. No group is ever empty.
#[derive(Debug, Default)]
pub(crate) struct PermissionWatches {
    groups: BTreeMap<String, Group>,
    secrets: BTreeMap<Ticket, String>,
    due: Deadlines<String>,
}

#[derive(Debug)]
struct Group {
    /// The result of the last resolution.
    authority: Result<Authority, Error>,
    tickets: BTreeSet<Ticket>,
    /// The deadline of the pending request to resolve the token.
    resolving_until: Option<Instant>,
}

impl PermissionWatches {
    /// Starts watching a call's ACL token for changes. The watch lasts until the call is closed. `due` is the time at
    /// which to resolve the token again, or `None` if no timer is needed.
    pub(crate) fn add(&mut self, ticket: Ticket, secret: String, authority: &Authority, due: Option<Instant>) {
        if self.secrets.get(&ticket) == Some(&secret) {
            return;
        }
        self.remove(ticket);
        if let Some(due) = due.filter(|_| !self.groups.contains_key(&secret)) {
            self.due.set(secret.clone(), due);
        }
        let new = || Group { authority: Ok(authority.clone()), tickets: BTreeSet::new(), resolving_until: None };
        self.groups.entry(secret.clone()).or_insert_with(new).tickets.insert(ticket);
        self.secrets.insert(ticket, secret);
    }

    pub(super) fn remove(&mut self, ticket: Ticket) {
        let Some(secret) = self.secrets.remove(&ticket) else { return };
        let Some(group) = self.groups.get_mut(&secret) else { return };
        group.tickets.remove(&ticket);
        if group.tickets.is_empty() {
            self.groups.remove(&secret);
            self.due.clear(&secret);
        }
    }

    /// Panics unless each watched call is open, and is in exactly the group of its token.
    pub(super) fn assert_invariants(&self, is_open: impl Fn(Ticket) -> bool) {
        let mut watched = 0;
        for (secret, group) in &self.groups {
            assert!(!group.tickets.is_empty(), "a token is watched for no call");
            for ticket in &group.tickets {
                assert!(is_open(*ticket), "the watch on a token has outlived its call");
                assert!(self.secrets.get(ticket) == Some(secret), "a call is in the group of another token");
            }
            watched += group.tickets.len();
        }
        assert_eq!(self.secrets.len(), watched, "a watched call is in no group");
    }

    pub(crate) fn contains(&self, secret: &str) -> bool {
        self.groups.contains_key(secret)
    }

    /// Schedules a recheck of every token that this store change may affect.
    pub(super) fn note_change(&mut self, change: &StoreChange) {
        match change {
            StoreChange::Topic(Topic::Tokens(TokenTopic::One(secret))) if self.groups.contains_key(secret) => {
                self.due.set(secret.clone(), Instant::ZERO);
            }
            StoreChange::Topic(Topic::Tokens(TokenTopic::Policies)) | StoreChange::Everything => self.recheck_all(),
            _ => {}
        }
    }

    /// Schedules a recheck of all tokens.
    pub(crate) fn recheck_all(&mut self) {
        self.groups.keys().for_each(|secret| self.due.set(secret.clone(), Instant::ZERO));
    }

    /// Returns a token whose recheck is due, and clears its timer.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<String> {
        self.due.pop_due(now)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.next()
    }

    /// Records that a token is being resolved, with a timeout at `give_up`. If it was already being resolved, keeps and
    /// returns the earlier deadline.
    pub(crate) fn begin_resolving(&mut self, secret: &str, give_up: Instant) -> Option<Instant> {
        let group = self.groups.get_mut(secret)?;
        let earlier = group.resolving_until;
        self.due.set(secret.to_owned(), *group.resolving_until.get_or_insert(give_up));
        earlier
    }

    /// Records a token's current permissions and the time of its next recheck. If the permissions have changed, returns
    /// the calls that use the token.
    pub(crate) fn update(
        &mut self,
        secret: &str,
        authority: Result<Authority, Error>,
        due: Option<Instant>,
    ) -> Vec<Ticket> {
        let Some(group) = self.groups.get_mut(secret) else { return Vec::new() };
        group.resolving_until = None;
        match due {
            Some(due) => self.due.set(secret.to_owned(), due),
            None => self.due.clear(&secret.to_owned()),
        }
        if group.authority == authority {
            return Vec::new();
        }
        group.authority = authority;
        group.tickets.iter().copied().collect()
    }
}
