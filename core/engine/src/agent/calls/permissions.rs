//! The tokens of waiting calls, so that a change of a token reaches the calls that were authorized before it.
//!
//! Calls are grouped by token. The agent resolves each token again when the store reports a change of it, and on a timer where the store
//! cannot: on agents that only cache tokens, and for tokens that expire. The cost therefore grows with the number of tokens, not of calls.

use std::collections::{BTreeMap, BTreeSet};

use crate::api::Error;
use crate::id::Ticket;
use crate::rules::acl::Authority;
use crate::state::store::acl::TokenTopic;
use crate::state::store::{StoreChange, Topic};
use crate::time::{Deadlines, Instant};

/// The waiting calls by the secrets of their tokens. Invariant: no group is empty.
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
    /// Whether the servers were asked about the token and have not answered.
    is_resolving: bool,
}

impl PermissionWatches {
    /// Watches the token of a call until the call is closed. `due` is the time of the first recheck, if one is needed.
    pub(crate) fn add(&mut self, ticket: Ticket, secret: String, authority: &Authority, due: Option<Instant>) {
        if self.secrets.get(&ticket) == Some(&secret) {
            return;
        }
        self.remove(ticket);
        if let Some(due) = due.filter(|_| !self.groups.contains_key(&secret)) {
            self.due.set(secret.clone(), due);
        }
        let new = || Group { authority: Ok(authority.clone()), tickets: BTreeSet::new(), is_resolving: false };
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

    pub(crate) fn contains(&self, secret: &str) -> bool {
        self.groups.contains_key(secret)
    }

    /// Schedules a recheck of the tokens that a change of the store may concern.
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

    /// Takes out a token whose recheck is due.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<String> {
        self.due.pop_due(now)
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due.next()
    }

    /// Records that the servers are being asked about a token, until `give_up`. Returns false if they were asked before.
    pub(crate) fn begin_resolving(&mut self, secret: &str, give_up: Instant) -> bool {
        let Some(group) = self.groups.get_mut(secret) else { return false };
        self.due.set(secret.to_owned(), give_up);
        !std::mem::replace(&mut group.is_resolving, true)
    }

    /// Records what a token allows now, and the time of its next recheck. Returns the token's calls if its permissions have changed.
    pub(crate) fn update(
        &mut self,
        secret: &str,
        authority: Result<Authority, Error>,
        due: Option<Instant>,
    ) -> Vec<Ticket> {
        let Some(group) = self.groups.get_mut(secret) else { return Vec::new() };
        group.is_resolving = false;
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
