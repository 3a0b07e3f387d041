//! The cache of fetched public keys for auth methods.
//!
//! Anyone can attempt a login, so the cache limits how many fetches logins can trigger. Each URL has at most one fetch
//! that requests wait for, and at most one fetch starts per [`PAUSE`].
//!
//! Only the leader fetches keys. It shares them through the log, so that its successor can bridge an outage of the
//! issuer and does not revive a withdrawn key.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::agent::context::Context;
use crate::api::acl::KeyUrl;
use crate::io::{Fetch, Notice, Output};
use crate::rules::jwt::{Discovery, KeySet, MAX_DOCUMENT_BYTES};
use crate::state::store::acl::{FetchedKeys, MAX_METHODS};
use crate::time::{Duration, Instant};

/// The time for which requests wait for a fetch, including the fetch of its discovery document.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The time for which a fetch can still deliver keys for later requests. It covers two lookups that each wait five seconds
/// for a silent name server.
const LATE_TIMEOUT: Duration = Duration::from_secs(15);

/// The longest wait of a request that arrives during a fetch and needs the next one. It is below the time after which a
/// forwarding agent reports an unknown outcome.
const TWO_FETCHES: Duration = Duration::from_secs(6);

/// The minimum interval between the starts of two fetches from the same URL.
const PAUSE: Duration = Duration::from_secs(1);

/// The age at which keys are fetched again, so that a key stops working after the issuer has withdrawn it.
const RENEW_AFTER: Duration = Duration::from_secs(300);

/// The age at which keys stop working, even if the issuer is down.
const MAX_AGE: Duration = Duration::from_secs(3600);

/// How long after a failed fetch logins assume that the issuer is still down, and do not wait for the next fetch.
const OUTAGE: Duration = Duration::from_secs(10);

/// The maximum number of URLs whose keys are cached. It exceeds the limit on auth methods, to leave space for the URLs
/// of methods that are not yet committed.
const MAX_URLS: usize = 2 * MAX_METHODS;

/// The keys from one URL.
#[derive(Debug)]
pub(super) struct Keys {
    pub(super) set: KeySet,
    /// The issuer in the discovery document, if there is one.
    pub(super) issuer: Option<String>,
    renew_at: Instant,
    expires: Instant,
    /// The time at which this server last committed the same keys to the log.
    shared: Option<Instant>,
}

impl Keys {
    fn is_same(&self, other: &Self) -> bool {
        self.issuer == other.issuer && self.set.has_same_keys(&other.set)
    }
}

/// A fetch in progress.
#[derive(Clone, Debug)]
struct Attempt {
    id: u64,
    started: Instant,
    /// The issuer, once the discovery document has arrived.
    issuer: Option<String>,
}

/// A finished fetch.
#[derive(Debug)]
struct Outcome {
    started: Instant,
    finished: Instant,
    result: Result<(), String>,
}

#[derive(Debug, Default)]
struct Entry {
    /// The usable keys of the issuer's last key set, which may be none.
    keys: Option<Keys>,
    attempt: Option<Attempt>,
    /// The fetches that have exceeded [`TIMEOUT`]. All of them are newer than `keys`, so none revives a withdrawn key.
    late: Vec<Attempt>,
    last: Option<Outcome>,
}

impl Entry {
    fn last_start(&self) -> Option<Instant> {
        self.attempt.as_ref().map(|attempt| attempt.started).or(self.last.as_ref().map(|last| last.started))
    }

    fn has_failed(&self) -> bool {
        self.last.as_ref().is_some_and(|last| last.result.is_err())
    }

    fn attempt_mut(&mut self, id: u64) -> Option<&mut Attempt> {
        self.attempt.iter_mut().chain(&mut self.late).find(|attempt| attempt.id == id)
    }

    /// Replaces the keys with those of a fetch. Returns the new keys if the other servers need them.
    fn replace(&mut self, now: Instant, id: u64, set: KeySet) -> Option<&Keys> {
        let Attempt { started, issuer, .. } = &self.attempt_mut(id)?.clone();
        self.late.retain(|attempt| attempt.started > *started);

        let mut keys = Keys {
            set,
            issuer: issuer.clone(),
            renew_at: *started + RENEW_AFTER,
            expires: *started + MAX_AGE,
            shared: None,
        };
        keys.shared = self.keys.take().filter(|old| old.is_same(&keys)).and_then(|old| old.shared);
        // Anyone can trigger a fetch, so unchanged keys are shared only often enough to renew the servers' copies.
        Some(&*self.keys.insert(keys)).filter(|keys| keys.shared.is_none_or(|at| now >= at + RENEW_AFTER / 2))
    }

    /// Completes the fetch in progress. Only the first of a series of failures is logged.
    fn finish(&mut self, cx: &mut Context, source: &KeyUrl, result: Result<(), String>) {
        let Some(Attempt { started, .. }) = self.attempt.take() else { return };
        if let Err(reason) = &result
            && !self.has_failed()
        {
            cx.notify(Notice::KeyFetchFailed { url: without_secrets(&source.url), reason: reason.clone() });
        }
        self.last = Some(Outcome { started, finished: cx.now.min(started + TIMEOUT), result });
    }
}

/// The state of a request for fresh keys.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refresh {
    /// A fetch has completed with this result.
    Done(Result<(), String>),
    /// The caller must try again when a fetch completes, or at this deadline at the latest.
    Wait(Instant),
}

/// The cached keys, indexed by URL.
#[derive(Debug, Default)]
pub(in crate::agent) struct KeyCache {
    entries: BTreeMap<KeyUrl, Entry>,
    last_id: u64,
    /// The result of the last fetch, if the other servers need it.
    unshared: Option<FetchedKeys>,
}

impl KeyCache {
    /// Returns the cached keys, unless they have reached [`MAX_AGE`].
    pub(super) fn get(&self, now: Instant, source: &KeyUrl) -> Option<&Keys> {
        self.entries.get(source)?.keys.as_ref().filter(|keys| now < keys.expires)
    }

    /// Returns whether the cache is pausing between two fetches. This is the case if no fetch is in progress and the
    /// last one started less than `PAUSE` ago.
    pub(super) fn is_pausing(&self, now: Instant, source: &KeyUrl) -> bool {
        let idle = self.entries.get(source).filter(|entry| entry.attempt.is_none());
        idle.and_then(Entry::last_start).is_some_and(|started| now < started + PAUSE)
    }

    /// Refetches an issuer's signing keys if the cached keys are too old. If the login should wait for the fetch,
    /// returns the time to wait until. While the issuer is down, logins use the old keys without waiting.
    pub(super) fn renew(&mut self, cx: &mut Context, source: &KeyUrl, since: Instant) -> Option<Instant> {
        let entry = self.entries.get(source)?;
        entry.keys.as_ref().filter(|keys| cx.now >= keys.renew_at)?;
        let is_down = entry.last.as_ref().is_some_and(|last| last.result.is_err() && cx.now < last.finished + OUTAGE);
        match self.refresh(cx, source, since) {
            Refresh::Wait(until) if !is_down => Some(until),
            _ => None,
        }
    }

    /// Requests fresh keys, meaning keys that were fetched at or after `since`. Starts a fetch if the limits allow one.
    pub(super) fn refresh(&mut self, cx: &mut Context, source: &KeyUrl, since: Instant) -> Refresh {
        self.make_space_for(source);
        let entry = self.entries.entry(source.clone()).or_default();
        if entry.attempt.as_ref().is_some_and(|attempt| attempt.started + TIMEOUT <= cx.now) {
            entry.late.extend(entry.attempt.clone());
            entry.late.retain(|attempt| cx.now < attempt.started + LATE_TIMEOUT);
            entry.finish(cx, source, Err(format!("no response within {} s", TIMEOUT.as_secs())));
        }
        let has_waited = entry.last.as_ref().is_some_and(|last| last.finished > since);
        let deadline = if has_waited { since + TWO_FETCHES } else { Instant::NEVER };
        match (&entry.last, &entry.attempt) {
            // Also accept the result of a recent fetch that failed. Waiting for a second fetch would double the time
            // that the caller needs to fail.
            (Some(last), _) if last.started >= since || last.result.is_err() && last.finished > since => {
                Refresh::Done(last.result.clone())
            }
            _ if cx.now >= deadline => Refresh::Done(Err(format!("no response within {} s", TWO_FETCHES.as_secs()))),
            (_, Some(attempt)) => Refresh::Wait(deadline.min(attempt.started + TIMEOUT)),
            (Some(last), None) if cx.now < last.started + PAUSE => Refresh::Wait(deadline.min(last.started + PAUSE)),
            _ => {
                self.last_id += 1;
                entry.attempt = Some(Attempt { id: self.last_id, started: cx.now, issuer: None });
                let url = if source.is_discovery { Discovery::url(&source.url) } else { source.url.clone() };
                fetch(cx, self.last_id, url, source);
                Refresh::Wait(deadline.min(cx.now + TIMEOUT))
            }
        }
    }

    /// Handles the answer to an [`Output::Fetch`]. Returns whether a fetch has completed.
    pub(in crate::agent) fn handle_fetched(&mut self, cx: &mut Context, id: u64, body: Result<Bytes, String>) -> bool {
        let is_awaited = |entry: &Entry| entry.attempt.as_ref().is_some_and(|attempt| attempt.id == id);
        let is_late = |entry: &Entry| entry.late.iter().any(|it| it.id == id && cx.now < it.started + LATE_TIMEOUT);
        let found = self.entries.iter_mut().find(|(_, entry)| is_awaited(entry) || is_late(entry));
        let Some((source, entry)) = found else { return false };

        let discovering = entry.attempt_mut(id).filter(|attempt| source.is_discovery && attempt.issuer.is_none());
        // The outer error is an outage, which keeps the cached keys. The inner error withdraws them.
        let answer = match (body, discovering) {
            // The issuer is up, and the cached keys may be missing from the part that was not read.
            (Err(reason), None) if reason.starts_with(Fetch::TOO_LARGE) => Ok(Err(reason)),
            (Err(reason), _) => Err(with_remedy(reason, source)),
            (Ok(body), None) => match KeySet::read_jwks(&body) {
                Ok(set) => Ok(set.map(|set| (set, body)).map_err(|why| why.to_string())),
                Err(why) => Err(why.to_string()),
            },
            (Ok(body), Some(attempt)) => match Discovery::parse(&source.url, &body) {
                Err(why) => Err(why.to_string()),
                Ok(document) => {
                    self.last_id += 1;
                    attempt.id = self.last_id;
                    attempt.issuer = Some(document.issuer);
                    fetch(cx, self.last_id, document.jwks_uri, source);
                    return false;
                }
            },
        };
        let result = answer.and_then(|usable| {
            let result = usable.as_ref().map(|_| ()).map_err(String::clone);
            let (set, document) = usable.unwrap_or_default();
            let shared = |keys: &Keys| FetchedKeys { source: source.clone(), issuer: keys.issuer.clone(), document };
            self.unshared = entry.replace(cx.now, id, set).map(shared);
            result
        });
        if is_awaited(entry) {
            entry.finish(cx, source, result);
        }
        true
    }

    /// Takes the keys that the leader should append to the log.
    pub(in crate::agent) const fn take_unshared(&mut self) -> Option<FetchedKeys> {
        self.unshared.take()
    }

    /// Handles keys from the log, which a leader received at the wall-clock time `received`. `is_own` says that this
    /// server is still that leader, so its cache is at least as new.
    pub(in crate::agent) fn handle_shared(
        &mut self,
        cx: &Context,
        shared: &FetchedKeys,
        received: Duration,
        is_own: bool,
    ) {
        let age = cx.config.time_of_day(cx.now).map_or(MAX_AGE, |time| time.abs_diff(received));
        let keys = Keys {
            set: KeySet::from_jwks(&shared.document).unwrap_or_default(),
            issuer: shared.issuer.clone(),
            // A new leader always tries the issuer first, so wall clocks matter only during an outage.
            renew_at: cx.now,
            expires: cx.now + MAX_AGE.saturating_sub(age).saturating_sub(LATE_TIMEOUT),
            shared: None,
        };
        self.make_space_for(&shared.source);
        let entry = self.entries.entry(shared.source.clone()).or_default();
        if !is_own {
            entry.keys = Some(keys);
            entry.late.clear();
        } else if let Some(own) = entry.keys.as_mut().filter(|own| own.is_same(&keys)) {
            own.shared = Some(cx.now);
        }
    }

    /// Forgets all keys. A server that installs a snapshot skips log entries, which may have withdrawn a key.
    pub(in crate::agent) fn clear(&mut self) {
        self.entries.clear();
    }

    /// Evicts the oldest entry if the cache is full and lacks `source`.
    fn make_space_for(&mut self, source: &KeyUrl) {
        if self.entries.len() < MAX_URLS || self.entries.contains_key(source) {
            return;
        }
        let oldest = self.entries.iter().min_by_key(|(_, entry)| (entry.keys.is_some(), entry.last_start()));
        if let Some(source) = oldest.map(|(source, _)| source.clone()) {
            self.entries.remove(&source);
        }
    }
}

fn fetch(cx: &mut Context, id: u64, url: String, source: &KeyUrl) {
    let ca_pem = source.ca_pem.clone();
    cx.output(Output::Fetch(Fetch { id, url, ca_pem, limit: MAX_DOCUMENT_BYTES, timeout: LATE_TIMEOUT }));
}

/// Appends a remedy to the error if the fetch failed because of the server's certificate. The remedy refers to the auth
/// method's CA setting.
fn with_remedy(reason: String, source: &KeyUrl) -> String {
    if !reason.starts_with("tls: ") || !reason.contains("certificate") {
        return reason;
    }
    // Keep only the first sentence. The rest of the driver's message is advice about agent certificates.
    let problem = reason.split_once(". ").map_or(&*reason, |(first, _)| first);
    format!(
        "{problem}. If the issuer uses a private CA or a self-signed certificate, add that certificate to {}",
        source.ca_key()
    )
}

/// Strips the user name, password and query from a URL so that it can be logged.
fn without_secrets(url: &str) -> String {
    let url = url.split(['?', '#']).next().unwrap_or_default();
    let (scheme, rest) = url.split_once("://").unwrap_or_default();
    format!("{scheme}://{}", rest.rsplit('@').next().unwrap_or_default())
}

#[cfg(test)]
#[path = "keys_tests.rs"]
mod tests;
