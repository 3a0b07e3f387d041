//! Compares the replies to history requests with the model. A reply is correct if it matches a state that a server could have had
//! during the call.

use std::cmp::Reverse;
use std::sync::Arc;

use lictor_core::api::history::{Answer, Page, Problem, Request, Scope, Settings};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::{Consistency, Error, Reply, Response};
use lictor_core::id::Index;

use super::model::{Difference, Model, Version};
use super::{HIDDEN_KEY, KeyHistory, NARROW_TOKEN};
use crate::check::CheckOutcome;
use crate::check::store_history::StoreHistory;
use crate::kernel::{OpenCall, World};
use crate::require;

/// The content of a reply. A page comes with whether another page follows.
#[derive(Debug, PartialEq)]
enum Shown {
    /// The settings, the index `since`, and the number of keys and bytes.
    Prefixes(Vec<(Settings, Index, (usize, u64))>),
    Versions((Vec<Version>, bool)),
    Entries((Vec<Arc<Entry>>, bool)),
    Diff((Vec<Difference>, bool)),
    /// The keys that were written and deleted, or `None` if the condition failed.
    Rollback(Option<(Vec<Key>, Vec<Key>)>),
    Refused(Problem),
}

impl Shown {
    /// Returns `None` for a reply that says nothing about history, such as a missing leader.
    fn of(reply: &Reply) -> Option<Self> {
        let answer = match reply {
            Ok(Response::History(read)) => read.value.clone(),
            Err(Error::History { problem, .. }) => return Some(Self::Refused(*problem)),
            _ => return None,
        };
        Some(match answer {
            Answer::Prefixes(all) => {
                Self::Prefixes(all.iter().map(|it| (it.settings, it.since, (it.keys, it.bytes))).collect())
            }
            Answer::Versions { versions, next, .. } => {
                let versions =
                    versions.into_iter().map(|it| (Reverse(it.index), it.key, (it.time, it.accessor), it.entry));
                Self::Versions((versions.collect(), next.is_some()))
            }
            Answer::Entries { entries, next } => Self::Entries((entries, next.is_some())),
            Answer::Diff { differences, next, .. } => {
                Self::Diff((differences.into_iter().map(|it| (it.key, it.before, it.after)).collect(), next.is_some()))
            }
            Answer::Rollback { is_applied, written, deleted } => {
                Self::Rollback(is_applied.then_some((written, deleted)))
            }
            _ => return None,
        })
    }

    fn of_rollback(steps: Option<&[Difference]>) -> Self {
        let keys = |steps: &[Difference], exists: bool| -> Vec<Key> {
            steps.iter().filter(|(.., after)| after.is_some() == exists).map(|(key, ..)| key.clone()).collect()
        };
        Self::Rollback(steps.map(|steps| (keys(steps, true), keys(steps, false))))
    }
}

/// Returns the first page of `items`, and whether there are more.
fn page_of<T>(items: impl Iterator<Item = T>, page: &Page) -> (Vec<T>, bool) {
    let mut items = items.peekable();
    let taken = items.by_ref().take(if page.limit == 0 { usize::MAX } else { page.limit }).collect();
    (taken, items.peek().is_some())
}

/// Returns the reply of a server whose store is at the index `current`.
fn expected(model: &Model, current: Index, request: &Request, is_narrow: bool) -> Result<Shown, Problem> {
    let hidden = is_narrow.then_some(HIDDEN_KEY);
    let past = |index: Index| if index <= current { Ok(index) } else { Err(Problem::Invalid) };
    let follows = |page: &Page, key: &Key| page.after.as_ref().is_none_or(|cursor| *key > cursor.key);
    Ok(match request {
        Request::Versions { scope, page, .. } => {
            let start = page.after.as_ref().map(|cursor| (Reverse(cursor.index), &cursor.key));
            let versions = model.select(scope, hidden)?.versions().into_iter();
            let versions = versions.filter(|(index, key, ..)| Some((*index, key)) > start);
            let shown = versions.map(|(index, key, (time, accessor), entry)| {
                (index, key, (time, accessor.filter(|_| !is_narrow)), entry)
            });
            Shown::Versions(page_of(shown, page))
        }
        Request::At { scope, index, page, .. } => {
            let entries = model.select(scope, hidden)?.at(past(*index)?)?.into_values();
            Shown::Entries(page_of(entries.filter(|entry| follows(page, &entry.key)), page))
        }
        Request::Diff { scope, from, to, page, .. } => {
            let keys = model.select(scope, hidden)?;
            keys.at(past(*from)?)?;
            let to = to.or(page.after.as_ref().map(|cursor| cursor.index)).unwrap_or(current);
            let differences = keys.diff(*from, past(to)?)?.into_iter();
            Shown::Diff(page_of(differences.filter(|(key, ..)| follows(page, key)), page))
        }
        Request::Rollback { scope, to, cas } => {
            Shown::of_rollback(model.select(scope, None)?.rollback(current, past(*to)?, *cas)?.as_deref())
        }
        _ => Shown::Prefixes(model.retained.iter().map(|it| (it.settings, it.since, model.usage())).collect()),
    })
}

impl KeyHistory {
    /// Checks the reply to a history request.
    pub(crate) fn judge(&mut self, world: &World, call: &OpenCall, request: &Request, reply: &Reply) -> CheckOutcome {
        self.follow(world)?;
        let Some(shown) = Shown::of(reply) else { return Ok(()) };
        let is_narrow = call.call.token.as_deref() == Some(NARROW_TOKEN);
        if let (Ok(Response::History(read)), Shown::Rollback(Some((written, deleted)))) = (reply, &shown)
            && !(written.is_empty() && deleted.is_empty())
        {
            require!(
                !is_narrow || written.iter().chain(deleted).all(|key| *key != HIDDEN_KEY),
                "history/rollback-authorized",
                [Host(call.host)],
                "a rollback changed the key {HIDDEN_KEY}, which its token may not write"
            );
            let state = self.states.iter().find(|state| state.index == read.meta.index);
            let logged = Shown::of_rollback(state.and_then(|state| state.rolled_back.as_deref()));
            require!(
                logged == shown,
                "history/rollback-logged",
                [Host(call.host)],
                "{request:?} reported {shown:?} at index {}, but the log implies {logged:?}",
                read.meta.index
            );
        }
        let is_stale = call.call.request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
        let stores = StoreHistory::versions(world, &world.hosts[0].config.datacenter, call.invoked, is_stale);
        let first = self.states.len() - stores.len();
        // The leader authorizes the effect of such a rollback before the log orders it, so any concurrent change fails it.
        let is_judged = is_narrow && matches!(request, Request::Rollback { scope: Scope::Prefix(_), .. });
        if is_judged && shown == Shown::Rollback(None) && stores.len() > 1 {
            return Ok(());
        }
        let reply_at = |number: usize, position: u64| {
            let state = &self.states[number];
            let current = Index(state.index.0 + position - state.position.0);
            expected(&state.model, current, request, is_narrow).unwrap_or_else(Shown::Refused)
        };
        // A state lasts through the entries without a command. A rollback sees it at the index of its own entry.
        let is_explained = (first..self.states.len()).rev().any(|number| {
            let last = self.states.get(number + 1).map_or(world.record.model.applied(), |next| next.position);
            let is_read = call.call.request.read_options().is_some();
            let last = last.0 - u64::from(is_read && number + 1 < self.states.len());
            (self.states[number].position.0..=last).any(|position| reply_at(number, position) == shown)
        });
        require!(
            is_explained,
            "history/matches-model",
            [Host(call.host)],
            "the reply to {request:?} matches no state that existed during the call\n    reply: {shown:?}\n    \
             expected in the newest state: {:?}",
            reply_at(self.states.len() - 1, world.record.model.applied().0)
        );
        Ok(())
    }
}
