//! Checks key expiry against the simulator's clock, and paginated reads against the committed log.
//!
//! Each value that the workload writes contains the key's TTL and the time at which the client sent the write. The
//! checker can therefore verify deletions without relying on the deadlines or clock readings in the log.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use lictor_core::api::kv::{self, Page, PageRequest};
use lictor_core::api::{Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::time::{Duration, Instant};

use super::model::Model;
use super::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::{Answer, OpenCall, World};
use crate::require;

/// The workload's keys, separated by spaces.
const KEYS: &str =
    "x/a x/a/1 x/a/2 x/a/3/i x/a0 x/b x/b/1 x/b/2 x/b/open x/c/1 x/c/2 x/c/3 x/d/1 x/d/2 x/d/3 x/e x/f/1 x/f/2 x/g x/h";

/// The prefix of the keys that clients may delete. Clients never delete any other key.
pub(crate) const DELETED_BY_CLIENTS: &str = "x/d/";

/// The secret of a token that may read only some of the keys.
pub(crate) const NARROW_TOKEN: &str = "expiry-reader";

/// The ACL rules of `NARROW_TOKEN`. They must match `is_readable`.
pub(crate) const NARROW_RULES: &str = r#"
    key "x/" { policy = "read" }
    key "x/b" { policy = "deny" }
    key "x/b/open" { policy = "read" }
    key "x/f/" { policy = "deny" }
"#;

/// The longest TTL that the workload uses.
pub(crate) const LONGEST_TTL: Duration = Duration::from_secs(25);

/// The `wait` of the workload's blocking queries.
pub(crate) const WAIT: Duration = Duration::from_secs(3);

/// Returns the workload's keys.
pub(crate) fn keys() -> impl Iterator<Item = Bytes> {
    KEYS.split(' ').map(Bytes::from)
}

fn is_readable(key: &[u8]) -> bool {
    key == b"x/b/open" || !key.starts_with(b"x/b") && !key.starts_with(b"x/f/")
}

/// Builds the value to write to a key. The value encodes the write's TTL and send time.
pub(crate) fn value(ttl: Option<Duration>, sent: Instant) -> Bytes {
    format!("ttl_ms={},sent_ns={}", ttl.unwrap_or_default().as_millis(), sent.as_nanos()).into()
}

/// Parses the TTL and the send time from a value. Returns `None` for a write without a TTL.
fn parse(value: &[u8]) -> Option<(Duration, Instant)> {
    let (ttl, sent) = std::str::from_utf8(value).ok()?.strip_prefix("ttl_ms=")?.split_once(",sent_ns=")?;
    let ttl = Duration::from_millis(ttl.parse().ok().filter(|ttl| *ttl > 0)?);
    Some((ttl, Instant::from_nanos(sent.parse().ok()?)))
}

/// Returns the time limit for deleting a key with this TTL in a fault-free cluster. The limit allows for the leader's
/// drift margin and a slow clock.
pub(crate) fn time_to_expire(world: &World, ttl: Duration) -> Duration {
    ttl * 108 / 100 + Duration::from_secs(2) + world.election_time() * 2
}

/// The checker for key expiry and pagination.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// The last index whose changes were checked.
    checked: Index,
    /// The existing keys that have a TTL. Each key maps to its TTL and the commit time of its write.
    pending: BTreeMap<Bytes, (Duration, Instant)>,
}

impl Expiry {
    /// Checks the versions of a key that were committed since the last step.
    fn check_key(&mut self, world: &World, key: &Bytes) -> CheckOutcome {
        let (now, mut before) = (world.now(), None);
        for version in world.record.model.versions(key) {
            let current = version.row.as_ref().and_then(|row| parse(&row.value));
            let before = std::mem::replace(&mut before, current);
            if version.index <= self.checked {
                continue;
            }
            self.pending.remove(key);
            self.pending.extend(current.map(|(ttl, _)| (key.clone(), (ttl, now))));
            if version.row.is_some() || key.starts_with(DELETED_BY_CLIENTS.as_bytes()) {
                continue;
            }
            let (index, key) = (version.index, key.escape_ascii());
            require!(
                before.is_some(),
                "expiry/permanent-key-stays",
                [Entry(index)],
                "entry {index} deleted {key}, whose last write had no TTL"
            );
            if let Some((ttl, sent)) = before {
                require!(
                    now >= sent + ttl,
                    "expiry/never-early",
                    [Entry(index)],
                    "{key} expired only {:?} after its write was sent, but its TTL is {ttl:?}",
                    now.since(sent)
                );
            }
        }
        Ok(())
    }
}

impl Checker for Expiry {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        let applied = world.record.model.applied();
        if applied > self.checked {
            keys().try_for_each(|key| self.check_key(world, &key))?;
            self.checked = applied;
            check_ttls(world, host)?;
        }
        Ok(())
    }

    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        check_ttls(world, host)
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(Ok(Response::KvPage(read))) = answer else { return Ok(()) };
        if call.is_hostile {
            return Ok(());
        }
        let (model, page, host) = (&world.record.model, &*read.value, call.host);
        let is_narrow = call.call.token.as_deref() == Some(NARROW_TOKEN);
        let page_at = |index: Index| {
            let exists = |key: &Bytes| model.row_at(key, index).is_some() && (!is_narrow || is_readable(key));
            match &call.call.request {
                Request::Kv(kv::Request::Page { page, .. }) => Some(expected_page(page, keys().filter(exists))),
                Request::Kv(kv::Request::GetWithTtl { key, .. }) => {
                    Some((keys().filter(exists).filter(|own| own == key).collect(), None))
                }
                _ => None,
            }
        };
        let Some(expected) = page_at(page.store_index) else { return Ok(()) };
        let found = (page.names().cloned().collect(), page.next.clone());
        require!(
            page.store_index >= call.low() && found == expected,
            "paging/matches-log",
            [Host(host)],
            "{} returned the result page {found:?} at index {}, but the expected page is {expected:?} at index {} or \
             later; the request was {:?}",
            name(host),
            page.store_index,
            call.low(),
            call.call.request
        );
        // A client that waits at the returned index must not miss a change.
        let index = read.meta.index;
        let is_unchanged_since = |since: Index| {
            page_at(since) == Some(expected.clone()) && page.entries().iter().all(|(it, _)| it.modify_index <= since)
        };
        require!(
            index <= page.store_index.max(Index(1)) && is_unchanged_since(index),
            "paging/index",
            [Host(host)],
            "{} returned the result page {found:?} with the index {index}, but the page at that index was {:?}",
            name(host),
            page_at(index)
        );
        let asked = call.call.request.read_options().map_or(Index(0), |read| read.index);
        if asked > Index(0) && world.leader() == Some(host) && world.is_calm_since(call.invoked) {
            let waited_since = |start: Instant| world.now().since(start.max(call.invoked));
            // A change of the token's rules may also end the wait.
            let is_early = index <= asked && waited_since(call.invoked) < WAIT / 2 && !world.plan.has_access_control();
            let is_late = !is_unchanged_since(asked) && waited_since(world.record.committed_at(index)) > WAIT / 2;
            require!(
                !is_early && !is_late,
                "paging/blocks-until-change",
                [Host(host)],
                "the leader answered a blocking query for a page too {}; the page has the index {index}",
                if is_early { "early" } else { "late" }
            );
        }
        check_entries(model, page)
    }

    fn check_calm(&mut self, world: &mut World) -> CheckOutcome {
        for (key, (ttl, committed)) in &self.pending {
            let bound = time_to_expire(world, *ttl);
            require!(
                world.now() < *committed + bound || !world.is_calm_since(world.now() - bound),
                "expiry/timely",
                [],
                "{} has the TTL {ttl:?}, but still exists after {bound:?} without faults",
                key.escape_ascii()
            );
        }
        Ok(())
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        require!(
            self.pending.is_empty(),
            "expiry/eventually",
            [],
            "these keys have not expired: {:?}",
            self.pending.keys()
        );
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + time_to_expire(world, LONGEST_TTL)
    }
}

/// Computes the expected page for `request`, given the `visible` keys. Returns the key names and the continuation
/// marker.
fn expected_page(request: &PageRequest, visible: impl Iterator<Item = Bytes>) -> (Vec<Bytes>, Option<Bytes>) {
    let separator = request.separator.as_deref().filter(|separator| !separator.is_empty());
    let fold = |key: Bytes| {
        let ends_folder = |end: &usize| separator.is_some_and(|it| key[request.prefix.len()..*end].ends_with(it));
        key.slice(..(request.prefix.len()..key.len()).find(ends_folder).unwrap_or(key.len()))
    };
    let all: BTreeSet<Bytes> = visible.filter(|key| key.starts_with(&request.prefix)).map(fold).collect();
    let mut rest = all.into_iter().filter(|name| request.after.as_ref().is_none_or(|after| name > after));
    let names: Vec<Bytes> = rest.by_ref().take(request.limit as usize).collect();
    let next = rest.next().and_then(|_| names.last().cloned());
    (names, next)
}

/// Checks the values, indexes and TTLs on a page.
fn check_entries(model: &Model, page: &Page) -> CheckOutcome {
    for (entry, lifetime) in page.entries() {
        let row = model.row_at(&entry.key, page.store_index);
        require!(
            row.is_some_and(|(written, row)| row.value == entry.value && row.matches_entry(entry, written))
                && lifetime.map(|lifetime| lifetime.ttl) == parse(&entry.value).map(|(ttl, _)| ttl),
            "paging/entry-matches-log",
            [],
            "a result page contains the entry {entry:?} with the lifetime {lifetime:?}, but the committed log has \
             {row:?}"
        );
    }
    Ok(())
}

/// Checks the TTLs in a server's store. Each key must have the TTL of its last write, even after the server has loaded
/// a snapshot.
fn check_ttls(world: &World, host: usize) -> CheckOutcome {
    let Some(store) = world.agent(host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
    let ttl_of = |key: &Bytes| parse(&world.record.model.row_at(key, store.index())?.1.value).map(|(ttl, _)| ttl);
    let expected: BTreeMap<_, _> = keys().filter_map(|key| ttl_of(&key).map(|ttl| (key, ttl))).collect();
    let found: BTreeMap<_, _> = store.expiring_keys().map(|(key, lifetime)| (key.clone(), lifetime.ttl)).collect();
    require!(
        found == expected,
        "expiry/ttl-of-last-write",
        [Host(host), Snapshot],
        "at index {}, {} has the key TTLs {found:?}, but the last writes to those keys set {expected:?}",
        store.index(),
        name(host)
    );
    Ok(())
}
