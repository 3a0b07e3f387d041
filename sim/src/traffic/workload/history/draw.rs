//! Generates random requests for the `history` workload.

use std::collections::BTreeSet;

use bytes::Bytes;
use lictor_core::api::history::{self, Cursor, Page, Scope, Settings};
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Consistency, ReadOptions, Request};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;

use crate::check::history::{HIDDEN_KEY, PREFIX};
use crate::traffic::workload::existing::any;
use crate::world::kernel::rng::RngExt as _;

const KEYS: [&str; 5] = ["hist/a", "hist/b/", "hist/b/x", "hist/c", HIDDEN_KEY];

const PREFIXES: [&str; 3] = [PREFIX, "hist/b/", "hist/a"];

/// Additional prefixes under which no keys exist. Some sort before [`PREFIX`] and some after it, and some overlap each
/// other.
const OTHER_PREFIXES: [&str; 5] = ["ha", "ha/", "ha/x", "hist0", "hz/"];

/// The longest lock delay of a session that locks a key. The delay must end before the run does.
const LONGEST_LOCK_DELAY: Duration = Duration::from_secs(2);

/// The generator of a single random request.
pub(super) struct Draw<'a> {
    pub(super) rng: &'a mut Rng,
    /// The newest committed state.
    pub(super) state: &'a State,
    /// Whether the request uses the restricted token, `NARROW_TOKEN`.
    pub(super) is_narrow: bool,
}

impl Draw<'_> {
    /// Returns a request that enables history with small limits.
    pub(super) fn enable(&mut self, prefix: Bytes) -> Request {
        let mut settings = Settings::default();
        settings.max_versions = *self.rng.pick(&[2, 3, 5, 20]);
        settings.max_age = Duration::from_secs(*self.rng.pick(&[1, 3, 3_600, 3_600]));
        settings.max_bytes = *self.rng.pick(&[1_024, 3_000, 6_000, 20_000]);
        history::Request::Enable { prefix, settings }.into()
    }

    pub(super) fn request(&mut self) -> Request {
        let request = match self.rng.below(216) {
            0..50 => return self.put().into(),
            50..60 => {
                let key = self.key();
                let cas = self.rng.one_in(3).then(|| self.cas_index(&key));
                return kv::Request::Delete { key, cas }.into();
            }
            60..63 => return kv::Request::DeleteTree { prefix: self.prefix() }.into(),
            63..75 => {
                let ops = (0..self.rng.between(2, 4)).map(|_| self.operation().into()).collect();
                return txn::Request { ops, read: self.read() }.into();
            }
            75..78 => return self.enable(PREFIX.into()),
            78 => history::Request::Disable { prefix: PREFIX.into() },
            79..85 => {
                let scope = self.scope();
                // A condition on a prefix is invalid. `history/authorized` would take that error for a permission.
                let may_have_cas = !self.is_narrow || matches!(scope, Scope::Key(_));
                let cas = (may_have_cas && self.rng.one_in(3)).then(|| self.cas_index(scope.name()));
                history::Request::Purge { scope, delete: self.rng.one_in(2), cas }
            }
            85..110 => {
                let cas = match self.rng.below(8) {
                    0 => Some(Index(0)),
                    1..3 => None,
                    3..6 => Some(self.state.index()),
                    _ => Some(self.index()),
                };
                history::Request::Rollback { scope: self.scope(), to: self.index(), cas }
            }
            110..120 => history::Request::Prefixes { read: self.read() },
            200.. if !self.is_narrow => self.about_other_prefix(),
            120..150 => history::Request::Versions { scope: self.scope(), page: self.page(), read: self.read() },
            150..180 => {
                history::Request::At { scope: self.scope(), index: self.index(), page: self.page(), read: self.read() }
            }
            _ => {
                let (from, to) = (self.index(), self.rng.one_in(2).then(|| self.index()));
                history::Request::Diff { scope: self.scope(), from, to, page: self.page(), read: self.read() }
            }
        };
        request.into()
    }

    /// Generates a request about a key that another workload has written. Enables history for the key first. Changes
    /// keys only if `may_disturb` is true. Returns `None` if there is no such key.
    pub(super) fn about_shared_keys(&mut self, may_disturb: bool) -> Option<Request> {
        // Grouping by the first byte gives a workload with few keys the same chance as one with many.
        let all = || self.state.keys.keys().chain(self.state.tombstones.keys());
        let groups: BTreeSet<u8> =
            all().filter_map(|key| key.first().copied()).filter(|it| *it != b'h' && it.is_ascii()).collect();
        let group = *groups.iter().nth(self.rng.below(groups.len().max(1) as u64) as usize)?;
        let keys: Vec<&Bytes> = all().filter(|key| key.first() == Some(&group)).collect();
        let key = Bytes::clone(self.rng.pick::<&Bytes>(&keys));
        let Some(prefix) = self.state.history.prefix_of(&key).cloned() else {
            return Some(self.enable(key.slice(..1)));
        };
        let after = self.rng.one_in(4).then(|| Cursor::new(self.index(), key.clone()));
        let page = Page::new(after, *self.rng.pick(&[0, 2, 5]));
        let scope = if self.rng.one_in(2) { Scope::Key(key) } else { Scope::Prefix(prefix.clone()) };
        let request = match self.rng.below(40) {
            0 => history::Request::Disable { prefix },
            1 => {
                let cas = self.rng.one_in(4).then(|| self.cas_index(scope.name()));
                history::Request::Purge { scope, delete: may_disturb && self.rng.one_in(2), cas }
            }
            2..10 if may_disturb => {
                history::Request::Rollback { scope, to: self.index(), cas: self.rng.one_in(4).then(|| self.index()) }
            }
            2..22 => history::Request::Versions { scope, page, read: self.read() },
            22..32 => history::Request::At { scope, index: self.index(), page, read: self.read() },
            _ => {
                let to = self.rng.one_in(2).then(|| self.index());
                history::Request::Diff { scope, from: self.index(), to, page, read: self.read() }
            }
        };
        Some(request.into())
    }

    /// Generates a history request for a prefix that has no keys. A request to enable history often has a setting at or
    /// just beyond its limit.
    fn about_other_prefix(&mut self) -> history::Request {
        let prefix = Bytes::from(*self.rng.pick(&OTHER_PREFIXES));
        let (mut settings, longest) = (Settings::default(), 87_600 * 3_600_000);
        match self.rng.below(9) {
            0 => settings.max_versions = *self.rng.pick(&[1, 2, 1_000, 1_001]),
            1 => settings.max_age = Duration::from_millis(*self.rng.pick(&[999, 1_000, longest, longest + 1])),
            2 => settings.max_bytes = *self.rng.pick(&[1_023, 1_024, 1 << 30, (1 << 30) + 1]),
            3 => {}
            4..7 => return history::Request::Disable { prefix },
            _ => {
                // This prefix contains `PREFIX`, but history does not cover all of it.
                let scope = Scope::Prefix(if self.rng.one_in(5) { "hist".into() } else { prefix });
                return history::Request::Versions { scope, page: Page::default(), read: self.read() };
            }
        }
        history::Request::Enable { prefix, settings }
    }

    /// Returns a key that the token may write.
    fn key(&mut self) -> Bytes {
        Bytes::from(*self.rng.pick(&KEYS[..KEYS.len() - usize::from(self.is_narrow)]))
    }

    fn prefix(&mut self) -> Bytes {
        Bytes::from(*self.rng.pick(&PREFIXES))
    }

    fn scope(&mut self) -> Scope {
        if self.rng.one_in(2) { Scope::Key((*self.rng.pick(&KEYS)).into()) } else { Scope::Prefix(self.prefix()) }
    }

    /// Picks a value from a small set, so that some writes do not change the stored value.
    fn value(&mut self) -> Bytes {
        vec![b'v'; *self.rng.pick(&[1, 2, 3, 40, 300])].into()
    }

    /// Returns a recent index, or sometimes an old or a future one.
    fn index(&mut self) -> Index {
        let range = *self.rng.pick(&[4, 8, 8, 30, 300]);
        Index((self.state.index().0 + 1).saturating_sub(self.rng.below(range)))
    }

    /// Returns an index for a check-and-set, which is usually the key's modify index.
    fn cas_index(&mut self, key: &Bytes) -> Index {
        let current = self.state.keys.get(key).map_or(Index(0), |entry| entry.modify_index);
        if self.rng.one_in(3) { self.index() } else { current }
    }

    fn flags(&mut self) -> u64 {
        *self.rng.pick(&[0, 0, 0, 1, 1, u64::MAX])
    }

    /// Returns the session that holds `key`, or else a session of another workload. Returns `None` if there is no
    /// session, or if the token may not see sessions.
    fn session(&mut self, key: &Bytes) -> Option<String> {
        if self.is_narrow {
            return None;
        }
        let holder = self.state.keys.get(key).and_then(|entry| entry.session);
        let sessions = self.state.sessions().filter(|session| session.lock_delay <= LONGEST_LOCK_DELAY);
        let id = holder.or_else(|| any(self.rng, sessions).map(|session| session.id))?;
        Some(id.to_string())
    }

    fn put(&mut self) -> kv::Request {
        let key = self.key();
        let value = self.value();
        let flags = self.flags();
        let mode = match self.rng.below(24) {
            0 => self.session(&key).map_or(PutMode::Set, PutMode::Acquire),
            1 => self.session(&key).map_or(PutMode::Set, PutMode::Release),
            2..6 => PutMode::Cas(self.cas_index(&key)),
            _ => PutMode::Set,
        };
        if matches!(mode, PutMode::Set | PutMode::Cas(_)) && self.rng.one_in(8) {
            let ttl = Duration::from_millis(*self.rng.pick(&[1_000, 1_000, 2_500]));
            return kv::Request::PutWithTtl(Box::new(ExpiringPut::new(key, value, flags, mode, ttl)));
        }
        kv::Request::Put { key, value, flags, mode }
    }

    fn operation(&mut self) -> KvOp {
        use Verb::{Cas, CheckIndex, Delete, DeleteCas, DeleteTree, Get, Lock, Set, Unlock};
        let mut key = self.key();
        let session = self.session(&key);
        let verb = match self.rng.below(24) {
            0 if session.is_some() => Lock,
            1 if session.is_some() => Unlock,
            2 => DeleteTree,
            3..9 => self.rng.pick(&[Cas, Cas, DeleteCas, CheckIndex]).clone(),
            _ => self.rng.pick(&[Set, Set, Set, Delete, Get]).clone(),
        };
        if verb == DeleteTree {
            key = self.prefix();
        }
        let index = self.cas_index(&key);
        KvOp { verb, key, value: self.value(), flags: self.flags(), index, session: session.unwrap_or_default() }
    }

    fn page(&mut self) -> Page {
        let after = self.rng.one_in(4).then(|| Cursor::new(self.index(), self.key()));
        Page::new(after, *self.rng.pick(&[0, 0, 1, 2, 5]))
    }

    fn read(&mut self) -> ReadOptions {
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        ReadOptions { consistency, ..ReadOptions::default() }
    }
}
