//! Checks expiring keys against real time, and pages against the committed log.
//!
//! Each value that the workload writes states its TTL and the time at which the client sent it. The checker therefore judges
//! deletions without relying on the deadlines or clock readings in the log.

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

/// The keys of the workload, separated by spaces.
const KEYS: &str =
    "x/a x/a/1 x/a/2 x/a/3/i x/a0 x/b x/b/1 x/b/2 x/b/open x/c/1 x/c/2 x/c/3 x/d/1 x/d/2 x/d/3 x/e x/f/1 x/f/2 x/g x/h";

/// The prefix of the only keys that clients delete.
pub(crate) const DELETED_BY_CLIENTS: &str = "x/d/";

/// The secret of a token that may read only some of the keys.
pub(crate) const NARROW_TOKEN: &str = "expiry-reader";

/// The rules of that token. `is_readable` says the same.
pub(crate) const NARROW_RULES: &str = r#"
    key "x/" { policy = "read" }
    key "x/b" { policy = "deny" }
    key "x/b/open" { policy = "read" }
    key "x/f/" { policy = "deny" }
"#;

/// The longest TTL that the workload uses.
pub(crate) const LONGEST_TTL: Duration = Duration::from_secs(25);

/// Returns the keys of the workload.
pub(crate) fn keys() -> impl Iterator<Item = Bytes> {
    KEYS.split(' ').map(Bytes::from)
}

fn is_readable(key: &[u8]) -> bool {
    key == b"x/b/open" || !key.starts_with(b"x/b") && !key.starts_with(b"x/f/")
}

/// Returns the value for a write that is sent at `sent`.
pub(crate) fn value(ttl: Option<Duration>, sent: Instant) -> Bytes {
    format!("ttl_ms={},sent_ns={}", ttl.unwrap_or_default().as_millis(), sent.as_nanos()).into()
}

/// Returns the TTL and the time of sending that a value states, or `None` for a write without a TTL.
fn parse(value: &[u8]) -> Option<(Duration, Instant)> {
    let (ttl, sent) = std::str::from_utf8(value).ok()?.strip_prefix("ttl_ms=")?.split_once(",sent_ns=")?;
    let ttl = Duration::from_millis(ttl.parse().ok().filter(|ttl| *ttl > 0)?);
    Some((ttl, Instant::from_nanos(sent.parse().ok()?)))
}

/// Returns the time within which a calm cluster must delete a key. It allows for the leader's drift margin and a slow clock.
pub(crate) fn time_to_expire(world: &World, ttl: Duration) -> Duration {
    ttl * 108 / 100 + Duration::from_secs(2) + world.election_time() * 2
}

/// The checker.
#[derive(Debug, Default)]
pub(crate) struct Expiry {
    /// The last index whose changes were checked.
    checked: Index,
    /// The existing keys that have a TTL, each with the TTL and the time at which the write was committed.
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
                    "{key} expired {:?} after its write was sent, but its TTL is {ttl:?}",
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
        let exists = |key: &Bytes| model.row_at(key, page.store_index).is_some() && (!is_narrow || is_readable(key));
        let expected = match &call.call.request {
            Request::Kv(kv::Request::Page { page, .. }) => expected_page(page, keys().filter(exists)),
            Request::Kv(kv::Request::GetWithTtl { key, .. }) => {
                (keys().filter(exists).filter(|own| own == key).collect(), None)
            }
            _ => return Ok(()),
        };
        let found = (page.names().cloned().collect(), page.next.clone());
        require!(
            page.store_index >= call.low() && found == expected,
            "paging/matches-log",
            [Host(host)],
            "{} returned the page {found:?} at index {}, but expected {expected:?} at index {} or later, for {:?}",
            name(host),
            page.store_index,
            call.low(),
            call.call.request
        );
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

/// Returns the names and the continuation marker of the page that `request` selects from the `visible` keys.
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
            "a page has {entry:?} with {lifetime:?}, but the committed log has {row:?}"
        );
    }
    Ok(())
}

/// Checks that a server's store has exactly the TTLs of the last writes, also after it has loaded a snapshot.
fn check_ttls(world: &World, host: usize) -> CheckOutcome {
    let Some(store) = world.agent(host).map(lictor_core::agent::Agent::store) else { return Ok(()) };
    let ttl_of = |key: &Bytes| parse(&world.record.model.row_at(key, store.index())?.1.value).map(|(ttl, _)| ttl);
    let expected: BTreeMap<_, _> = keys().filter_map(|key| ttl_of(&key).map(|ttl| (key, ttl))).collect();
    let found: BTreeMap<_, _> = store.expiring_keys().map(|(key, lifetime)| (key.clone(), lifetime.ttl)).collect();
    require!(
        found == expected,
        "expiry/ttl-of-last-write",
        [Host(host), Snapshot],
        "at index {}, {} has the TTLs {found:?}, but the last writes gave {expected:?}",
        store.index(),
        name(host)
    );
    Ok(())
}
