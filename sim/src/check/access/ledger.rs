//! The access control state that all datacenters in a run share. It holds the history of the primary datacenter's
//! tokens, and the calls of the hostile clients.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use lictor_core::api::acl::{Grants, Kind, Token};
use lictor_core::id::Index;
use lictor_core::store::Contents;
use lictor_core::time::{Duration, Instant};

use super::rights::Rights;

/// The prefix of a marker string. Each marker identifies an [`Attempt`] in requests and log entries.
const MARK: &str = "attempt-";

/// Number of digits in a marker.
const MARK_DIGITS: usize = 7;

/// How long after its expiration time a token may still be accepted. The margin allows for clock drift.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// A call from a hostile client.
#[derive(Clone, Debug)]
pub(crate) struct Attempt {
    /// The token's secret, or empty if the call has no token.
    pub(crate) token: String,
    pub(crate) invoked: Instant,
    /// The index of this call's log entry, if it has one. The checker finds the entry by a marker string embedded in
    /// the request.
    pub(super) entered: Option<Index>,
    pub(super) was_refused: bool,
}

/// One version of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Version {
    rights: Rights,
    /// The wall-clock time at which the token expires.
    expires: Option<Duration>,
    /// For a local token, the only datacenter in which it is valid.
    local_to: Option<String>,
}

/// The access control state shared by all datacenters. All indexes refer to the primary datacenter's log.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// The version history of each token, keyed by its secret. Each version is paired with the index at which it took
    /// effect. `None` marks a deletion.
    versions: BTreeMap<String, Vec<(Index, Option<Version>)>>,
    /// The names of the policies and roles that exist.
    names: BTreeSet<String>,
    /// The commit time and index of each entry that changed tokens.
    changes: Vec<(Instant, Index)>,
    /// The history of the lowest applied index among the primary datacenter's running servers. Each element records
    /// when that index changed, and its new value.
    lowest_applied: Vec<(Instant, Index)>,
    /// The latest end time of any agent pause or stall that has started so far.
    frozen_until: Instant,
    /// The wall-clock time at the start of the run, according to the slowest agent clock.
    slowest_clock: Option<Duration>,
    pub(crate) attempts: Vec<Attempt>,
}

impl Ledger {
    /// Returns the marker string for the next attempt. The attempt includes the marker in its request, so that the
    /// checker can recognize the resulting log entry.
    pub(crate) fn next_mark(&self) -> String {
        format!("{MARK}{:0MARK_DIGITS$}", self.attempts.len())
    }

    /// Records a call from a hostile client, and returns the call's attempt number.
    pub(crate) fn add_attempt(&mut self, token: &str, invoked: Instant) -> usize {
        self.attempts.push(Attempt { token: token.to_owned(), invoked, entered: None, was_refused: false });
        self.attempts.len() - 1
    }

    /// Returns whether a token with this secret currently exists.
    pub(crate) fn has_token(&self, secret: &str) -> bool {
        self.versions.get(secret).and_then(|versions| versions.last()).is_some_and(|(_, version)| version.is_some())
    }

    /// Returns whether a policy or role with this name currently exists.
    pub(crate) fn has_named(&self, name: &str) -> bool {
        self.names.contains(name)
    }

    /// Records the current tokens. Called after each log entry that may have changed them.
    pub(super) fn record_tokens(&mut self, now: Instant, index: Index, contents: &Contents) {
        self.changes.push((now, index));
        let policies = contents.policies.iter().map(|policy| policy.name.clone());
        self.names = policies.chain(contents.roles.iter().map(|role| role.name.clone())).collect();
        let mut present: BTreeMap<&str, Version> =
            contents.tokens.iter().map(|token| (token.id.as_str(), version_of(token, contents))).collect();
        for secret in present.keys() {
            self.versions.entry((*secret).to_owned()).or_default();
        }
        for (secret, versions) in &mut self.versions {
            let version = present.remove(secret.as_str());
            if versions.last().is_none_or(|(_, last)| *last != version) {
                versions.push((index, version));
            }
        }
    }

    pub(super) fn record_lowest_applied(&mut self, now: Instant, index: Index) {
        if self.lowest_applied.last().is_none_or(|(_, last)| *last != index) {
            self.lowest_applied.push((now, index));
        }
    }

    pub(super) fn record_freeze(&mut self, until: Instant) {
        self.frozen_until = self.frozen_until.max(until);
    }

    pub(super) fn record_clock(&mut self, now: Instant, time_of_day: Duration) {
        let start = time_of_day.saturating_sub(now.since(Instant::ZERO));
        self.slowest_clock = Some(self.slowest_clock.map_or(start, |slowest| slowest.min(start)));
    }

    /// Returns the earliest wall-clock time that any agent's clock can show at the simulated time `at`.
    pub(crate) fn earliest_time_of_day(&self, at: Instant) -> Duration {
        self.slowest_clock.unwrap_or_default() + at.since(Instant::ZERO)
    }

    /// Returns the index of the last token change committed before `time`.
    pub(super) fn committed_before(&self, time: Instant) -> Index {
        self.changes.iter().rev().find(|(at, _)| *at < time).map_or(Index(0), |(_, index)| *index)
    }

    /// Returns the lowest applied index that any server of the primary datacenter has had since `time`.
    pub(super) fn oldest_applied_since(&self, time: Instant) -> Index {
        let first = self.lowest_applied.partition_point(|(at, _)| *at < time).saturating_sub(1);
        self.lowest_applied[first..].iter().map(|(_, index)| *index).min().unwrap_or_default()
    }

    /// Returns whether any agent was paused or stalled at or after `time`. Such an agent may act on arbitrarily old
    /// messages.
    pub(super) fn was_frozen_since(&self, time: Instant) -> bool {
        self.frozen_until >= time
    }

    /// Returns the permissions of each token version that may have been in effect. A version is included if it meets
    /// all of these conditions:
    ///
    /// - It existed at or after the index `oldest`.
    /// - It is valid in `datacenter`.
    /// - It had not expired at the time `since`, according to the slowest agent clock.
    pub(super) fn rights_of(&self, secret: &str, datacenter: &str, oldest: Index, since: Instant) -> Vec<Rights> {
        if secret.is_empty() {
            return vec![Rights::NONE];
        }
        let versions = self.versions.get(secret).map(Vec::as_slice).unwrap_or_default();
        let first = versions.partition_point(|(from, _)| *from <= oldest).saturating_sub(1);
        let time_of_day = self.earliest_time_of_day(since);
        let is_valid = |version: &&Version| {
            version.expires.is_none_or(|expires| time_of_day < expires + CLOCK_MARGIN)
                && version.local_to.as_ref().is_none_or(|only| only == datacenter)
        };
        let existing = versions[first..].iter().filter_map(|(_, version)| version.as_ref());
        existing.filter(is_valid).map(|version| version.rights.clone()).collect()
    }
}

/// Searches `bytes` for attempt markers, and returns the number of the newest attempt. `bytes` can also contain older
/// markers, because a request may copy a stored row.
pub(super) fn marked_attempt(bytes: &[u8]) -> Option<usize> {
    let marks = bytes.windows(MARK.len() + MARK_DIGITS).filter(|window| window[0] == MARK.as_bytes()[0]);
    marks.filter_map(|window| std::str::from_utf8(window.strip_prefix(MARK.as_bytes())?).ok()?.parse().ok()).max()
}

fn version_of(token: &Token, contents: &Contents) -> Version {
    let details = token.details.as_deref().cloned().unwrap_or_default();
    let mut rules = format!("{}\n", token.rules);
    add_rules(&details.grants, contents, &mut rules);
    let rights = if token.kind == Kind::Management { Rights::MANAGEMENT } else { Rights::parse(&rules) };
    Version { rights, expires: details.expires, local_to: details.local_to }
}

/// Appends the rules granted by policies, roles and service identities. Node identities are omitted, because only
/// agents have them and agents' calls are not checked.
fn add_rules(grants: &Grants, contents: &Contents, rules: &mut String) {
    for policy in contents.policies.iter().filter(|policy| grants.policies.iter().any(|link| link.id == policy.id)) {
        let _ = writeln!(rules, "{}", policy.rules.text);
    }
    for role in contents.roles.iter().filter(|role| grants.roles.iter().any(|link| link.id == role.id)) {
        add_rules(&role.grants, contents, rules);
    }
    for identity in &grants.services {
        let _ = writeln!(rules, "service \"{}\" {{ policy = \"write\" }}", identity.name);
        rules.push_str("service_prefix \"\" { policy = \"read\" }\nnode_prefix \"\" { policy = \"read\" }\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_marker_identifies_an_entry() {
        let mut ledger = Ledger::default();
        let first = ledger.next_mark();
        ledger.add_attempt("", Instant::ZERO);
        assert_eq!(marked_attempt(format!("x{}1 {first}", ledger.next_mark()).as_bytes()), Some(1));
        assert_eq!(marked_attempt(b"attempt-none at all"), None);
    }

    #[test]
    fn deleted_token_is_valid_only_in_older_states() {
        let mut ledger = Ledger::default();
        let token = Token { id: "t".to_owned(), kind: Kind::Management, ..Token::default() };
        ledger.record_tokens(Instant::ZERO, Index(3), &Contents { tokens: vec![token], ..Contents::default() });
        ledger.record_tokens(Instant::ZERO, Index(7), &Contents::default());
        let versions = |oldest| ledger.rights_of("t", "dc1", Index(oldest), Instant::ZERO).len();
        assert_eq!([0, 6, 7].map(versions), [1, 1, 0]);
        assert!(!ledger.has_token("t"));
    }
}
