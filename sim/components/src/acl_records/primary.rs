//! The primary datacenter's store, paired with a reference model of the expected ACL records, indexes and tombstones.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::acl::{ANONYMOUS, Change, Kind, Query, RecordKey, Request, Token};
use lictor_core::api::{Read, ReadOptions, Response};
use lictor_core::config::Limits;
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::store::acl::{self, Stamp, TokenTopic};
use lictor_core::store::{Command, QueryResult, Store, StoreChange, StoreQuery, Topic};
use lictor_core::time::Duration;
use lictor_model::acl::Tables;
use lictor_model::acl::requests::Requests;
use lictor_model::acl::validation::{self, INVALID_RULES};

use super::{apply, apply_to_both, authority, compare, new_store, new_tables};
use crate::harness::{CheckOutcome, RngExt as _};

/// The length of the description that makes an ACL record large, in bytes. Four such records fill a replication page.
pub(super) const LARGE_BYTES: usize = 130 << 10;

pub(super) struct Primary {
    pub(super) store: Store,
    pub(super) tables: Tables,
    /// The index of the last change to any record.
    pub(super) changed: Index,
    policies_changed: Index,
    pub(super) tombstones: BTreeMap<RecordKey, Index>,
    /// The index of the newest reaped tombstone.
    pub(super) floor: Index,
}

/// Returns the sorted watch topics that must be notified when these records change.
pub(super) fn topics<'a>(changed: impl Iterator<Item = &'a RecordKey>) -> Vec<Topic> {
    let of = |key: &RecordKey| match key {
        RecordKey::Token(id) => [TokenTopic::All, TokenTopic::One(id.clone())],
        _ => [TokenTopic::All, TokenTopic::Policies],
    };
    changed.flat_map(of).map(Topic::Tokens).collect::<BTreeSet<_>>().into_iter().collect()
}

pub(super) fn notified(touched: &[StoreChange]) -> Vec<Topic> {
    let topic = |change: &StoreChange| if let StoreChange::Topic(topic) = change { Some(topic.clone()) } else { None };
    touched.iter().filter_map(topic).collect::<BTreeSet<_>>().into_iter().collect()
}

impl Primary {
    pub(super) fn new() -> Result<Self, String> {
        let (store, tables, never) = (new_store(), new_tables(), Index(0));
        let mut primary =
            Self { store, tables, changed: never, policies_changed: never, tombstones: BTreeMap::new(), floor: never };
        for (id, kind) in [(ANONYMOUS, Kind::Client), ("root", Kind::Management)] {
            primary.apply(&acl::Command::Provide(Token { id: id.to_owned(), kind, ..Token::default() }))?;
        }
        Ok(primary)
    }

    fn apply(&mut self, command: &acl::Command) -> CheckOutcome {
        let before = self.tables.versions();
        let applied = apply_to_both(&mut self.store, &mut self.tables, command)?;
        let index = self.store.index();
        let after = self.tables.versions();
        let changed: Vec<_> =
            before.keys().chain(after.keys()).filter(|key| before.get(key) != after.get(key)).collect();
        for key in changed.iter().copied() {
            self.changed = index;
            if !matches!(key, RecordKey::Token(_)) {
                self.policies_changed = index;
            }
            self.tombstones.remove(key);
            self.tombstones.extend((!after.contains_key(key)).then(|| (key.clone(), index)));
        }
        compare("acl/notified-topics", &command, &notified(&applied.touched), &topics(changed.into_iter()))
    }

    fn secret(&self, rng: &mut Rng) -> String {
        let known = self.tables.tokens.keys().map(String::as_str).filter(|id| ![ANONYMOUS, "root"].contains(id));
        (*rng.pick(&known.chain(["legacy-1", "legacy-2"]).collect::<Vec<_>>())).to_owned()
    }

    fn draw(&self, rng: &mut Rng, has_large_records: bool) -> acl::Command {
        let (id, time) = (self.secret(rng), Duration::from_secs(1_000 + self.store.index().0));
        let rules = (*rng.pick(&["", "key \"0\" { policy = \"read\" }", INVALID_RULES])).to_owned();
        let kind = if rng.one_in(4) { Kind::Management } else { Kind::Client };
        let token = Token { id: id.clone(), kind, rules, ..Token::default() };
        let reset_index = *rng.pick(&[Index(0), self.tables.reset_index()]);
        let stamp = Stamp { id: rng.uuid(), secret: rng.uuid(), time, reset_index };
        let mut change = match rng.below(30) {
            0 | 1 => return acl::Command::Set(token),
            2 => return acl::Command::Provide(token),
            3 => return acl::Command::Clone { source: id, id: stamp.secret.to_string() },
            4 | 5 => return acl::Command::Destroy { id },
            6 => {
                let expires = self.tables.token(&id).and_then(Token::expires).unwrap_or(time);
                return acl::Command::Expire { until: expires.saturating_sub(Duration::from_nanos(rng.below(2))) };
            }
            7 => Change::Bootstrap { secret: String::new() },
            _ => loop {
                let change = Requests::new(rng, &self.tables, time).change();
                if validation::flaws(&change, &Limits { token_ttl_min: Duration::ZERO, ..Limits::default() }).is_empty()
                {
                    break validation::normalized(change);
                }
            },
        };
        let description = match &mut change {
            Change::CreateToken(spec) | Change::UpdateToken(spec) => Some(&mut spec.description),
            Change::SetPolicy(policy) => Some(&mut policy.description),
            Change::SetRole(role) => Some(&mut role.description),
            _ => None,
        };
        if let Some(description) = description.filter(|_| has_large_records && rng.one_in(2)) {
            *description = "d".repeat(LARGE_BYTES);
        }
        acl::Command::Change { change: Box::new(change), stamp }
    }

    /// Applies a random command, and checks some reads.
    pub(super) fn step(&mut self, rng: &mut Rng, has_large_records: bool) -> CheckOutcome {
        if rng.one_in(25) {
            let up_to = Index(self.store.index().0.saturating_sub(rng.below(8)));
            apply(&mut self.store, Command::ReapTombstones { up_to });
            self.floor = self.tombstones.values().copied().filter(|at| *at <= up_to).fold(self.floor, Ord::max);
            self.tombstones.retain(|_, at| *at > up_to);
        } else {
            self.apply(&self.draw(rng, has_large_records))?;
        }
        let (store, all) = (&self.store, || self.tombstones.values().copied());
        let actual = (store.tombstone_len(), store.oldest_tombstone(), store.newest_tombstone());
        compare("acl/tombstones", &"the count and range", &actual, &(all().count(), all().min(), all().max()))?;
        if has_large_records {
            return Ok(());
        }
        let id = self.secret(rng);
        self.check_query(rng)?;
        self.check_token(&id)?;
        authority::check(&self.store, &self.tables, &id, rng)
    }

    /// Returns two indexes for a read of the token `id`: the index that is reported to the client, and the index at
    /// which the result last changed.
    fn indexes_of(&self, id: &str) -> (Index, Index) {
        let deleted = self.tombstones.get(&RecordKey::Token(id.to_owned())).copied().unwrap_or(self.floor);
        self.tables.tokens.get(id).map_or((self.changed, deleted), |token| (token.modify_index, token.modify_index))
    }

    fn check_query(&self, rng: &mut Rng) -> CheckOutcome {
        let query = match Requests::new(rng, &self.tables, Duration::ZERO).query() {
            Query::Own(secret) if secret.is_empty() => Query::Own("root".to_owned()),
            query => query,
        };
        let (index, changed) = match &query {
            Query::Own(secret) => self.indexes_of(secret),
            Query::Token(_) | Query::Tokens { .. } => (self.changed, self.changed),
            _ => (self.policies_changed.max(Index(1)), self.policies_changed),
        };
        let expected =
            QueryResult { index, changed, reply: Ok(Response::AclRecords(Read::new(self.tables.query(&query)))) };
        let (is_list, count) = (matches!(query, Query::Tokens { .. }), self.tables.tokens.len());
        let request = Request::Query { query, read: ReadOptions::default() };
        compare("acl/query-matches-model", &request, &self.store.read(&request), &Some(expected))?;
        let scans = |rows| self.store.goes_through(StoreQuery::Acl(&request), rows);
        let actual = (self.store.changed(&request), scans(count), scans(count + 1));
        compare("acl/query-matches-model", &request, &actual, &(Some(changed), is_list, false))
    }

    /// Checks the results of `List`, `Info` and `Resolve` for one token. The legacy API uses the first two requests,
    /// and other agents use the third.
    fn check_token(&self, id: &str) -> CheckOutcome {
        // The tokens are `None` if the sender's version is current.
        let read = |request: &Request| match self.store.read(request) {
            Some(QueryResult { index, changed, reply: Ok(Response::Tokens(read)) }) => {
                (index, changed, Some(read.value))
            }
            Some(QueryResult { index, changed, reply: Ok(Response::TokenUnchanged) }) => (index, changed, None),
            _ => (Index(0), Index(0), None),
        };
        let (options, (index, changed)) = (ReadOptions::default, self.indexes_of(id));
        let (listed_at, _, listed) = read(&Request::List { read: options() });
        let mut found = listed.unwrap_or_default();
        let ids = found.iter().map(|token| &token.id).collect::<Vec<_>>();
        compare("acl/token-list", &"the IDs", &(listed_at, ids), &(self.changed, self.tables.tokens.keys().collect()))?;
        found.retain(|token| token.id == id);
        let info = read(&Request::Info { id: id.to_owned(), read: options() });
        compare("acl/token-list", &id, &info, &(index, changed, Some(found.clone())))?;
        let current = found.first().map(|token| token.fingerprint());
        for known in [current, current.map(|fingerprint| fingerprint ^ 1)] {
            let expected = (known.is_none() || known != current).then(|| found.clone());
            let resolved = read(&Request::Resolve { id: id.to_owned(), known, read: options() });
            compare("acl/resolve", &id, &resolved, &(self.changed, changed, expected))?;
        }
        Ok(())
    }
}
