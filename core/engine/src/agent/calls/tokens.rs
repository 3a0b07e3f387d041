//! What tokens allow, as servers have told it: for agents that store no tokens themselves, as they are no servers, or belong to another
//! datacenter than the tokens.
//!
//! An answer counts for a while (`acl_ttl`). If no server answers later, the down policy decides, and goes on to decide while the
//! servers are asked again: only the first call waits for them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::acl::Authority;
use crate::api::acl::{ANONYMOUS, Request, Token};
use crate::api::{Call, Consistency, Error, ReadOptions, Reply, Response};
use crate::authorize;
use crate::config::{Acl, Config, DownPolicy};
use crate::store::acl::authority_of;
use crate::time::{Duration, Instant};

/// Time for which a call waits until a server tells what its token allows.
pub(crate) const WAIT: Duration = Duration::from_secs(3);

/// Time after which the servers are asked again if none has answered, …
const ASK_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// … and for which the down policy decides meanwhile.
const DOWN_TTL: Duration = Duration::from_secs(20);

/// Most tokens that are remembered. The one that was asked for longest ago makes room.
const MAX_TOKENS: usize = 1024;

/// Known tokens by ID.
#[derive(Debug, Default)]
pub(crate) struct KnownTokens(BTreeMap<String, Known>);

#[derive(Debug)]
struct Known {
    /// The permissions that count; an error if there is no such token.
    answer: Result<Authority, Error>,
    /// The permissions that a server has told last; `None` if none ever has.
    told: Option<Result<Authority, Error>>,
    /// The fingerprint of the token that was told last.
    fingerprint: Option<u64>,
    /// Time at which the answer was learned. It counts at that time at least, so that the calls that waited for it go on.
    learned: Instant,
    /// Time from which on a server is asked again.
    expires: Instant,
    /// Time from which on a server is asked again although the answer counts, as the down policy has given it.
    ask_again: Option<Instant>,
    /// Whether the answer was used since the servers were asked.
    is_used: Cell<bool>,
}

impl KnownTokens {
    /// Returns what a token allows, if a server has told it recently.
    pub(crate) fn get(&self, now: Instant, id: &str) -> Option<Result<Authority, Error>> {
        let known = self.0.get(id).filter(|known| now < known.expires || now == known.learned)?;
        known.is_used.set(true);
        Some(known.answer.clone())
    }

    /// Returns a token that is in use, and of which the servers are to be asked again.
    pub(crate) fn poll_question(&mut self, now: Instant) -> Option<String> {
        let is_due = |known: &Known| known.is_used.get() && known.ask_again.is_some_and(|due| due <= now);
        let (id, known) = self.0.iter_mut().find(|(_, known)| is_due(known))?;
        known.ask_again = None;
        Some(id.clone())
    }

    /// Returns what a token allowed when that was last known.
    pub(crate) fn latest(&self, id: &str) -> Option<Result<Authority, Error>> {
        self.0.get(id).map(|known| known.answer.clone())
    }

    /// Returns the call that asks any server for a token, or the leader. A token that has not changed is not sent again.
    pub(crate) fn question(&self, id: &str, of_leader: bool) -> Call {
        let consistency = if of_leader { Consistency::Default } else { Consistency::Stale };
        let known = self.0.get(id).and_then(|known| known.fingerprint);
        let read = ReadOptions { consistency, ..ReadOptions::default() };
        Call::new(Request::Resolve { id: id.to_owned(), known, read })
    }

    /// Returns whether a server does not know a token. It may have been made a moment ago, so that only the leader knows it.
    pub(crate) fn is_unknown(reply: &Reply) -> bool {
        matches!(reply, Ok(Response::Tokens(read)) if read.value.is_empty())
    }

    /// Takes in what the servers say of a token, or that none has answered. `copy` is our own copy of it.
    pub(crate) fn learn(&mut self, now: Instant, config: &Config, id: &str, reply: &Reply, copy: Option<&Arc<Token>>) {
        let (scope, config) = (authorize::scope(config), &config.acl);
        let granted = |token| Ok(authority_of(token, scope)?.enforcing(config.enforced));
        let before = self.0.get(id);
        let (told, fingerprint) = before.map_or((None, None), |known| (known.told.clone(), known.fingerprint));
        let (answer, fingerprint) = match (reply, &told) {
            (Ok(Response::Tokens(read)), _) => match read.value.first() {
                Some(token) => (granted(token), Some(token.fingerprint())),
                None if id == ANONYMOUS => {
                    (Ok(Authority::limited(Arc::default(), scope.allows_by_default).enforcing(config.enforced)), None)
                }
                None => (Err(Error::UnknownToken), None),
            },
            (Ok(Response::TokenUnchanged), Some(told)) => (told.clone(), fingerprint),
            _ => {
                let copy = copy.filter(|_| config.replication_token.is_some()).map(granted);
                let extended = copy.or_else(|| told.clone()).filter(|_| config.when_down == DownPolicy::ExtendCache);
                let answer = extended.unwrap_or_else(|| Ok(authorize::while_down(config)));
                let (expires, ask_again) = (now + DOWN_TTL, Some(now + ASK_AGAIN_AFTER));
                let is_used = Cell::default();
                return self.insert(id, Known { answer, told, fingerprint, learned: now, expires, ask_again, is_used });
            }
        };
        let (told, expires) = (Some(answer.clone()), now + config.ttl.unwrap_or(Acl::TTL));
        let is_used = Cell::default();
        self.insert(id, Known { answer, told, fingerprint, learned: now, expires, ask_again: None, is_used });
    }

    fn insert(&mut self, id: &str, known: Known) {
        if self.0.len() >= MAX_TOKENS && !self.0.contains_key(id) {
            let oldest = self.0.iter().min_by_key(|(_, known)| known.expires).map(|(id, _)| id.clone());
            oldest.and_then(|id| self.0.remove(&id));
        }
        self.0.insert(id.to_owned(), known);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::acl::Kind;
    use crate::api::{Read, ReadMeta};
    use crate::config::DefaultPolicy;
    use crate::id::{Index, PeerId};

    const TTL: Duration = Acl::TTL;

    fn with(acl: &Acl) -> Config {
        Config { acl: acl.clone(), ..Config::new(PeerId::default(), "a", "10.0.0.1:8300".parse().unwrap()) }
    }

    fn told(tokens: &[(&str, &str)]) -> Reply {
        let token = |(id, rules): &(&str, &str)| {
            let (id, rules) = ((*id).to_owned(), (*rules).to_owned());
            let (create_index, modify_index) = (Index(1), Index(1));
            Arc::new(Token { id, kind: Kind::Client, rules, create_index, modify_index, ..Token::default() })
        };
        Ok(Response::Tokens(Read { meta: ReadMeta::default(), value: tokens.iter().map(token).collect() }))
    }

    #[test]
    fn answer_counts_until_it_expires() {
        let mut tokens = KnownTokens::default();
        let config = Acl { ttl: Some(Duration::from_secs(5)), by_default: DefaultPolicy::Deny, ..Acl::default() };
        let reply = told(&[("t", "key \"a\" { policy = \"read\" }")]);
        tokens.learn(Instant::ZERO, &with(&config), "t", &reply, None);
        let authority = tokens.get(Instant::ZERO, "t").unwrap().unwrap();
        assert!(authority.may_read_key(b"a") && !authority.may_read_key(b"b"));
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        assert_eq!(tokens.get(at(4), "t"), Some(Ok(authority)));
        assert_eq!(tokens.get(at(5), "t"), None);
        tokens.learn(at(5), &with(&config), "t", &told(&[]), None);
        assert_eq!(tokens.get(at(6), "t"), Some(Err(Error::UnknownToken)));
        tokens.learn(at(7), &with(&Acl { ttl: Some(Duration::ZERO), ..config }), "t", &reply, None);
        assert!(tokens.get(at(7), "t").is_some() && tokens.get(at(8), "t").is_none(), "it counts once");
    }

    #[test]
    fn down_policy_decides_while_no_server_answers() {
        let reply = told(&[("t", "key \"a\" { policy = \"read\" }")]);
        for (when_down, known, unknown) in
            [(DownPolicy::ExtendCache, true, false), (DownPolicy::Deny, false, false), (DownPolicy::Allow, true, true)]
        {
            let mut tokens = KnownTokens::default();
            let config = Acl { when_down, by_default: DefaultPolicy::Deny, ..Acl::default() };
            tokens.learn(Instant::ZERO, &with(&config), "t", &reply, None);
            let silent = Err(Error::NoServers);
            // Twice, as what counts in between is no knowledge.
            for later in [TTL * 2, TTL * 3].map(|after| Instant::ZERO + after) {
                let mut may_read = |id| {
                    tokens.learn(later, &with(&config), id, &silent, None);
                    tokens.get(later, id).unwrap().unwrap().may_read_key(b"a")
                };
                assert_eq!((may_read("t"), may_read("never seen")), (known, unknown), "{when_down:?}");
            }
        }
    }

    #[test]
    fn token_that_is_known_is_told_once() {
        let (mut tokens, config) = (KnownTokens::default(), Acl::default());
        let asked = |tokens: &KnownTokens| match tokens.question("t", false).request {
            crate::api::Request::Acl(Request::Resolve { known, .. }) => known,
            other => panic!("{other:?}"),
        };
        assert_eq!(asked(&tokens), None);
        let reply = told(&[("t", "key \"a\" { policy = \"read\" }")]);
        tokens.learn(Instant::ZERO, &with(&config), "t", &reply, None);
        let authority = tokens.get(Instant::ZERO, "t");
        let Ok(Response::Tokens(read)) = &reply else { panic!("{reply:?}") };
        assert_eq!(asked(&tokens), Some(read.value[0].fingerprint()));
        let later = Instant::ZERO + TTL;
        tokens.learn(later, &with(&config), "t", &Ok(Response::TokenUnchanged), None);
        assert_eq!(tokens.get(later + TTL / 2, "t"), authority);
        tokens.learn(later, &with(&config), "t", &told(&[]), None);
        assert_eq!(asked(&tokens), None, "it was destroyed");
    }

    #[test]
    fn copies_count_while_no_server_answers() {
        let reply = told(&[("t", "key \"a\" { policy = \"write\" }")]);
        let Ok(Response::Tokens(read)) = &reply else { panic!("{reply:?}") };
        let copied = |when_down, replication_token: Option<&str>| {
            let replication_token = replication_token.map(str::to_owned);
            let config = Acl { when_down, replication_token, by_default: DefaultPolicy::Deny, ..Acl::default() };
            let mut tokens = KnownTokens::default();
            tokens.learn(Instant::ZERO, &with(&config), "t", &Err(Error::NoServers), read.value.first());
            tokens.get(Instant::ZERO, "t").unwrap().unwrap().may_write_key(b"a")
        };
        assert!(copied(DownPolicy::ExtendCache, Some("secret")));
        assert!(!copied(DownPolicy::ExtendCache, None), "they are what an earlier configuration has left");
        assert!(!copied(DownPolicy::Deny, Some("secret")));
    }

    #[test]
    fn unknown_tokens_do_not_fill_the_memory() {
        let mut tokens = KnownTokens::default();
        for number in 0..MAX_TOKENS * 2 {
            tokens.learn(
                Instant::from_millis(number as u64),
                &with(&Acl::default()),
                &number.to_string(),
                &told(&[]),
                None,
            );
        }
        assert_eq!(tokens.0.len(), MAX_TOKENS);
        assert!(tokens.0.contains_key(&(MAX_TOKENS * 2 - 1).to_string()));
    }
}
