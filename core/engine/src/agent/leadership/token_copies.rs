//! Copies of the tokens that another datacenter keeps (`acl_replication_token`). Servers go by them while that datacenter cannot be
//! reached.
//!
//! The leader lists the tokens there, and writes what differs here. It has caught up once a list shows no difference; then the next list
//! blocks until something changes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::agent::calls::write::is_storable;
use crate::api::acl::{Replication, Request, Syntax, Token};
use crate::api::{Call, ReadOptions, Reply, Response};
use crate::config::Config;
use crate::id::Index;
use crate::protocol::Protocol;
use crate::store::acl::Command as Change;
use crate::store::{Command, Store};
use crate::time::{Duration, Instant};

/// Longest time for which a list blocks. If the other datacenter was set up anew, its indexes are lower than ours, and nothing wakes it.
const LONGEST_BLOCK: Duration = Duration::from_secs(60);

/// Time between two lists.
const PERIOD: Duration = Duration::from_secs(1);

/// Time after which a list that failed is asked for again.
const RETRY: Duration = Duration::from_secs(5);

/// Most tokens that are written at once, …
const BATCH: usize = 64;

/// … and the time until the next are.
const PAUSE: Duration = Duration::from_millis(100);

/// Copies the tokens. Does nothing without a token for that.
#[derive(Debug, Default)]
pub(super) struct TokenCopies {
    source: Option<(String, String)>,
    /// Time at which the tokens are to be listed. `None` while a list is awaited, or what differs is written.
    list_at: Option<Instant>,
    write_at: Option<Instant>,
    changes: VecDeque<Change>,
    /// Index of the last list that showed no difference.
    index: Index,
    /// Whether the last list showed none.
    has_caught_up: bool,
    succeeded: Option<Instant>,
    failed: Option<Instant>,
}

impl TokenCopies {
    /// Returns the task of a server that was just elected.
    pub(super) fn new(config: &Config, now: Instant) -> Self {
        let acl = &config.acl;
        let source = acl.datacenter.clone().filter(|keeper| *keeper != config.datacenter);
        let source = source.zip(acl.replication_token.clone());
        Self { list_at: source.is_some().then_some(now), source, ..Self::default() }
    }

    /// Begins anew if the agent was given another token for this.
    pub(super) fn follow_token(&mut self, config: &Config, now: Instant) {
        if self.source.as_ref().map(|(_, token)| token) != config.acl.replication_token.as_ref() {
            *self = Self::new(config, now);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        Instant::earlier(self.list_at, self.write_at)
    }

    /// Returns the call that lists the tokens, if it is due.
    pub(super) fn poll_call(&mut self, now: Instant) -> Option<Call> {
        let (datacenter, token) = self.source.clone()?;
        self.list_at.take_if(|due| *due <= now)?;
        let index = if self.has_caught_up { self.index } else { Index(0) };
        let read = ReadOptions { index, wait: Some(LONGEST_BLOCK), ..ReadOptions::default() };
        Some(Call { datacenter: Some(datacenter), token: Some(token), request: Request::List { read }.into() })
    }

    /// Compares the tokens there with those in our store.
    pub(super) fn handle_list(&mut self, now: Instant, store: &Store, reply: &Reply) {
        if self.source.is_none() {
            return;
        }
        let Ok(Response::Tokens(read)) = reply else {
            (self.failed, self.list_at) = (Some(now), Some(now + RETRY));
            return;
        };
        self.changes = differences(store, &read.value);
        self.has_caught_up = self.changes.is_empty();
        if self.has_caught_up {
            (self.index, self.succeeded, self.list_at) = (read.meta.index, Some(now), Some(now + PERIOD));
        } else {
            self.write_at = Some(now + PAUSE);
        }
    }

    /// Returns the next change that is due. One that finds no room in the log shows again in the next list.
    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        self.write_at.filter(|due| *due <= now)?;
        let change = self.changes.pop_front()?;
        if self.changes.is_empty() {
            (self.write_at, self.list_at) = (None, Some(now + PERIOD));
        } else if self.changes.len().is_multiple_of(BATCH) {
            self.write_at = Some(now + PAUSE);
        }
        Some(Command::Acl(change))
    }

    pub(super) fn status(&self, now: Instant) -> Replication {
        let ago = |at: Instant| now.since(at);
        Replication {
            source: self.source.as_ref().map(|(datacenter, _)| datacenter.clone()),
            index: self.index,
            succeeded: self.succeeded.map(ago),
            failed: self.failed.map(ago),
        }
    }
}

/// Returns what turns the tokens of our store into these.
fn differences(store: &Store, wanted: &[Arc<Token>]) -> VecDeque<Change> {
    let is_copied = |token: &Token| store.token(&token.id).is_some_and(|copy| content(copy) == content(token));
    let fitting = wanted.iter().filter_map(|token| fit(token, store.protocol()));
    // A copy of what a token was must not stay if it has become one that we cannot store.
    let storable: Vec<Arc<Token>> = fitting.filter(|token| is_copied(token) || is_storable(token)).collect();
    let wanted: BTreeMap<&str, &Token> = storable.iter().map(|token| (token.id.as_str(), &**token)).collect();
    // Writing a token without details would leave those of the copy.
    let stays = |copy: &Token| {
        wanted.get(copy.id.as_str()).is_some_and(|token| token.details.is_some() || copy.details.is_none())
    };
    let destroyed = store.tokens().filter(|copy| !stays(copy)).map(|copy| Change::Destroy { id: copy.id.clone() });
    let changed = wanted.values().filter(|token| !is_copied(token));
    destroyed.chain(changed.map(|token| Change::Set(Token::clone(token)))).collect()
}

fn content(token: &Token) -> impl PartialEq {
    (&token.name, token.kind, &token.rules, token.syntax, &token.details)
}

/// Returns a token as this version of the protocol stores it, unless it could allow more then.
fn fit(token: &Arc<Token>, version: Protocol) -> Option<Arc<Token>> {
    if version >= Protocol::V9 {
        return Some(Arc::clone(token));
    }
    let is_plain = token.syntax == Syntax::TOKEN && token.expires().is_none();
    is_plain.then(|| Arc::new(Token { details: None, ..Token::clone(token) }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::acl::Kind;
    use crate::api::{Error, Read, ReadMeta};
    use crate::config::Acl;

    fn at(seconds: u64) -> Instant {
        Instant::from_millis(seconds * 1000)
    }

    fn task(keeper: &str, replication_token: Option<&str>) -> TokenCopies {
        let (datacenter, replication_token) = (Some(keeper.to_owned()), replication_token.map(str::to_owned));
        let acl = Acl { datacenter, replication_token, ..Acl::default() };
        let address = "10.0.0.1:8300".parse().unwrap();
        TokenCopies::new(&Config { acl, ..Config::new(crate::id::PeerId::default(), "a", address) }, at(1))
    }

    fn listed(index: u64, tokens: &[(&str, &str)]) -> Reply {
        let token = |(id, rules): &(&str, &str)| {
            let (id, rules, kind) = ((*id).to_owned(), (*rules).to_owned(), Kind::Client);
            Arc::new(Token { id, kind, rules, create_index: Index(7), modify_index: Index(8), ..Token::default() })
        };
        let meta = ReadMeta { index: Index(index), ..ReadMeta::default() };
        Ok(Response::Tokens(Read { meta, value: tokens.iter().map(token).collect() }))
    }

    /// Applies the commands that are due, and returns how many there were.
    fn write(task: &mut TokenCopies, now: Instant, store: &mut Store) -> usize {
        let due = std::iter::from_fn(|| task.poll_command(now));
        due.map(|command| store.apply(store.index().next(), command).response.unwrap()).count()
    }

    fn asked_index(task: &mut TokenCopies, now: Instant) -> Option<Index> {
        let call = task.poll_call(now)?;
        assert_eq!((call.datacenter.as_deref(), call.token.as_deref()), (Some("dc2"), Some("secret")));
        call.request.read_options().map(|read| read.index)
    }

    #[test]
    fn store_follows_the_list_until_it_shows_no_difference() {
        let (mut store, mut task) = (Store::default(), task("dc2", Some("secret")));
        for (second, list, written) in [
            (1, &[("a", "key \"\" { policy = \"read\" }"), ("b", "")][..], 2),
            (2, &[("a", ""), ("c", "")], 3),
            (3, &[("a", ""), ("c", ""), ("deny", ""), ("d", "{{")], 0),
        ] {
            assert_eq!(asked_index(&mut task, at(second) + PAUSE), Some(Index(0)));
            assert_eq!(task.poll_timeout(), None, "one list at a time");
            task.handle_list(at(second), &store, &listed(90 + second, list));
            assert_eq!(write(&mut task, at(second) + PAUSE, &mut store), written, "{list:?}");
        }
        assert_eq!(store.tokens().map(|token| token.id.as_str()).collect::<Vec<_>>(), ["a", "c"]);
        assert_eq!(asked_index(&mut task, at(4)), Some(Index(93)), "it blocks until there is news");
        task.handle_list(at(5), &store, &Err(Error::PermissionDenied));
        let status = task.status(at(6));
        assert_eq!((status.source.as_deref(), status.index), (Some("dc2"), Index(93)));
        assert_eq!((status.succeeded, status.failed), (Some(PERIOD * 3), Some(PERIOD)));
        assert_eq!((task.poll_timeout(), asked_index(&mut task, at(9))), (Some(at(5) + RETRY), None));
    }

    #[test]
    fn no_copy_stays_of_what_a_token_was_before_its_rules_became_unreadable() {
        let (mut store, mut task) = (Store::default(), task("dc2", Some("secret")));
        for (second, rules, written) in [(1, "key \"\" { policy = \"write\" }", 1), (2, "{{", 1), (3, "{{", 0)] {
            assert!(task.poll_call(at(second) + PAUSE).is_some());
            task.handle_list(at(second), &store, &listed(90 + second, &[("a", rules)]));
            assert_eq!(write(&mut task, at(second) + PAUSE, &mut store), written, "{rules}");
        }
        assert_eq!(store.tokens().count(), 0);
    }

    #[test]
    fn many_tokens_are_written_in_batches() {
        let (mut store, mut task) = (Store::default(), task("dc2", Some("secret")));
        let ids: Vec<String> = (0..BATCH * 2 + 1).map(|id| id.to_string()).collect();
        let tokens: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), "")).collect();
        assert!(task.poll_call(at(1)).is_some());
        task.handle_list(at(1), &store, &listed(9, &tokens));
        let written = [0, 1, 2, 3, 4].map(|pause| write(&mut task, at(1) + PAUSE * pause, &mut store));
        assert_eq!(written, [0, 1, BATCH, BATCH, 0]);
    }

    #[test]
    fn nothing_is_copied_without_a_token_or_from_oneself() {
        for (keeper, token) in [("dc2", None), ("dc1", Some("secret"))] {
            let mut task = task(keeper, token);
            assert_eq!((task.poll_timeout(), task.poll_call(at(9))), (None, None));
            assert_eq!(task.status(at(9)), Replication::default());
        }
    }
}
