//! Compares the replies to history requests with the model. A reply is correct if it matches any state that a server
//! could have had during the call.

use std::cmp::Reverse;
use std::sync::Arc;

use lictor_core::api::history::{Answer, Cursor, Page, Problem, Request, Scope, Settings};
use lictor_core::api::kv::{Entry, Key};
use lictor_core::api::{Consistency, Error, Reply, Response};
use lictor_core::id::Index;

use super::model::{Difference, Model, Version};
use super::{HIDDEN_KEY, KeyHistory, NARROW_TOKEN, PREFIX};
use crate::check::CheckOutcome;
use crate::check::store_history::StoreHistory;
use crate::kernel::{OpenCall, World};
use crate::require;

/// The items of a page, and the cursor for the next page.
type Paged<T> = (Vec<T>, Option<Cursor>);

/// The content of a reply.
#[derive(Debug, PartialEq)]
enum Shown {
    /// A list of prefixes. Each has its settings, its `since` index, and its number of keys and bytes.
    Prefixes(Vec<(Key, Settings, Index, (usize, u64))>),
    /// A listing of key versions. The fields are the prefix for which history is enabled, the oldest readable index,
    /// and one page of versions.
    Versions(Key, Index, Paged<Version>),
    Entries(Paged<Arc<Entry>>),
    /// A diff: the two indexes that were compared, and the keys that differ between them.
    Diff(Index, Index, Paged<Difference>),
    /// The result of a rollback: the written keys and the deleted keys, or `None` if the check-and-set condition
    /// failed.
    Rollback(Option<(Vec<Key>, Vec<Key>)>),
    Done(bool),
    Refused(Problem),
    /// The token exists, but lacks a permission.
    Denied,
}

impl Shown {
    /// Extracts the content of a reply. Returns `None` for a reply that is unrelated to history, such as a no-leader
    /// error.
    fn of(reply: &Reply) -> Option<Self> {
        let answer = match reply {
            Ok(Response::History(read)) => read.value.clone(),
            Ok(Response::Done(is_done)) => return Some(Self::Done(*is_done)),
            Err(Error::History { problem, .. }) => return Some(Self::Refused(*problem)),
            // The down policy decides about a token that no server could resolve.
            Err(Error::Lacks { token, .. }) if !token.contains("no server could resolve") => return Some(Self::Denied),
            _ => return None,
        };
        Some(match answer {
            Answer::Prefixes(all) => Self::Prefixes(
                all.into_iter().map(|it| (it.prefix, it.settings, it.since, (it.keys, it.bytes))).collect(),
            ),
            Answer::Versions { prefix, since, versions, next } => {
                let versions =
                    versions.into_iter().map(|it| (Reverse(it.index), it.key, (it.time, it.accessor), it.entry));
                Self::Versions(prefix, since, (versions.collect(), next))
            }
            Answer::Entries { entries, next } => Self::Entries((entries, next)),
            Answer::Diff { from, to, differences, next } => {
                Self::Diff(from, to, (differences.into_iter().map(|it| (it.key, it.before, it.after)).collect(), next))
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

/// Returns the first page of `items`. If more items follow, the cursor points at the last item of the page.
fn page_of<T>(mut items: impl Iterator<Item = T>, page: &Page, cursor: impl Fn(&T) -> (Index, &Key)) -> Paged<T> {
    let taken: Vec<T> = items.by_ref().take(if page.limit == 0 { usize::MAX } else { page.limit }).collect();
    let next = items.next().and(taken.last().map(cursor)).map(|(index, key)| Cursor::new(index, key.clone()));
    (taken, next)
}

/// Returns whether the restricted token lacks the permission for a request, regardless of the store's state.
fn is_forbidden(request: &Request) -> bool {
    match request {
        Request::Enable { .. } | Request::Disable { .. } => true,
        Request::Rollback { scope, .. } | Request::Purge { scope, .. } => scope.contains(HIDDEN_KEY.as_bytes()),
        _ => request.scope() == Some(&Scope::Key(HIDDEN_KEY.into())),
    }
}

/// Returns the expected reply from a server whose store is at index `current`.
fn expected(model: &Model, current: Index, request: &Request, is_narrow: bool) -> Result<Shown, Problem> {
    let hidden = is_narrow.then_some(HIDDEN_KEY);
    let past = |index: Index| if index <= current { Ok(index) } else { Err(Problem::Invalid) };
    let follows = |page: &Page, key: &Key| page.after.as_ref().is_none_or(|cursor| *key > cursor.key);
    Ok(match request {
        _ if is_narrow && is_forbidden(request) => Shown::Denied,
        Request::Versions { scope, .. } if !scope.name().starts_with(PREFIX.as_bytes()) => {
            let found = model.others.iter().find(|(prefix, _)| scope.name().starts_with(prefix));
            let (prefix, (_, since)) = found.ok_or(Problem::NotEnabled)?;
            Shown::Versions(prefix.clone(), *since, (Vec::new(), None))
        }
        Request::Versions { scope, page, .. } => {
            let start = page.after.as_ref().map(|cursor| (Reverse(cursor.index), &cursor.key));
            let keys = model.select(scope, hidden)?;
            let versions = keys.versions().into_iter().filter(|(index, key, ..)| Some((*index, key)) > start);
            let shown = versions.map(|(index, key, (time, accessor), entry)| {
                (index, key, (time, accessor.filter(|_| !is_narrow)), entry)
            });
            Shown::Versions(
                PREFIX.into(),
                keys.since(),
                page_of(shown, page, |(Reverse(index), key, ..)| (*index, key)),
            )
        }
        Request::At { scope, index, page, .. } => {
            let entries = model.select(scope, hidden)?.at(past(*index)?)?.into_values();
            Shown::Entries(page_of(entries.filter(|entry| follows(page, &entry.key)), page, |entry| {
                (*index, &entry.key)
            }))
        }
        Request::Diff { scope, from, to, page, .. } => {
            let keys = model.select(scope, hidden)?;
            keys.at(past(*from)?)?;
            let to = to.or(page.after.as_ref().map(|cursor| cursor.index)).unwrap_or(current);
            let differences = keys.diff(*from, past(to)?)?.into_iter().filter(|(key, ..)| follows(page, key));
            Shown::Diff(*from, to, page_of(differences, page, |(key, ..)| (to, key)))
        }
        Request::Rollback { scope, to, cas } => {
            let steps = model.select(scope, None)?.rollback(current, past(*to)?, *cas)?;
            Shown::of_rollback(steps.as_deref())
        }
        Request::Enable { prefix, settings } if model.accepts(prefix, *settings) => Shown::Done(true),
        Request::Enable { .. } | Request::Purge { scope: Scope::Prefix(_), cas: Some(_), .. } => {
            return Err(Problem::Invalid);
        }
        Request::Disable { prefix } => Shown::Done(model.clone().disable(prefix)),
        Request::Purge { scope, cas, .. } => Shown::Done(model.allows_purge(scope, *cas)),
        _ => {
            let own = model.retained.iter().map(|it| (Key::from(PREFIX), it.settings, it.since, model.usage(hidden)));
            let others = model.others.iter().filter(|_| !is_narrow);
            let others = others.map(|(prefix, (settings, since))| (prefix.clone(), *settings, *since, (0, 0)));
            let mut all: Vec<_> = own.chain(others).collect();
            all.sort_by_key(|(prefix, ..)| prefix.clone());
            Shown::Prefixes(all)
        }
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
                "a rollback changed the key {HIDDEN_KEY}, although the caller's token has no permission to write that \
                 key"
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
        // With the restricted token, the leader authorizes the effect of a prefix rollback before appending it to the
        // log. Any concurrent change therefore makes the rollback fail.
        let is_preauthorized = is_narrow && matches!(request, Request::Rollback { scope: Scope::Prefix(_), .. });
        if is_preauthorized && shown == Shown::Rollback(None) && stores.len() > 1 {
            return Ok(());
        }
        let index_at = |number: usize, position: u64| {
            Index(self.states[number].index.0 + position - self.states[number].position.0)
        };
        let reply_at = |number: usize, position: u64| {
            let model = &self.states[number].model;
            expected(model, index_at(number, position), request, is_narrow).unwrap_or_else(Shown::Refused)
        };
        let is_read = call.call.request.read_options().is_some();
        // A successful read names the index of its state.
        let has_index = |index: Index| match reply {
            Ok(Response::History(read)) if is_read => read.meta.index == index.max(Index(1)),
            _ => true,
        };
        // A state remains current across log entries that contain no command. A rollback sees the state at the index of
        // its own log entry.
        let is_explained = (first..self.states.len()).rev().any(|number| {
            let last = self.states.get(number + 1).map_or(world.record.model.applied(), |next| next.position);
            let last = last.0 - u64::from(is_read && number + 1 < self.states.len());
            (self.states[number].position.0..=last)
                .any(|position| has_index(index_at(number, position)) && reply_at(number, position) == shown)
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
