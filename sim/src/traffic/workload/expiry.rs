//! Simulates clients that write keys with and without TTLs, and read them in pages.
//! [`check::expiry`](crate::check::expiry) and [`check::paging`](crate::check::paging) check the results.

use bytes::Bytes;
use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::kv::{self, ExpiringPut, PageRequest, PutMode};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Consistency, Error, ReadOptions, Request, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, TIMEOUT, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::expiry::{self, LONGEST_TTL, YEAR_MS};
use crate::check::paging::{NARROW_RULES, NARROW_TOKEN};
use crate::world::kernel::plan::KEYS;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

pub(super) const KIND: Kind = Kind {
    key: "expiry",
    draw: |rng, _| json(&Settings { clients: 1 + rng.below(4) as usize, pause_ms: *rng.pick(&[200, 600, 2_000]) }),
    build: |plan, settings| {
        let settings: Settings = read(settings)?;
        if !(1..=64).contains(&settings.clients) || !(10..=600_000).contains(&settings.pause_ms) {
            return Err("`clients` must be from 1 to 64, and `pause_ms` from 10 to 600000".to_owned());
        }
        let narrow_token = if plan.has_access_control() { NarrowToken::Missing } else { NarrowToken::Unneeded };
        let traffic = Expiring { narrow_token, counts: Sent::default() };
        Ok(Clients::boxed(traffic, settings.clients, (settings.pause_ms / 10, settings.pause_ms)))
    },
};

/// The workload's own keys, separated by spaces. It also writes those of the key-value clients.
const OWN_KEYS: &str =
    "x/a x/a/1 x/a/2 x/a/3/i x/a0 x/b x/b/1 x/b/2 x/b/open x/c/1 x/c/2 x/c/3 x/d/1 x/d/2 x/d/3 x/e x/f/1 x/f/2 x/g x/h";

/// The `wait` of the workload's blocking queries.
const WAIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    clients: usize,
    /// The longest pause between two requests of a client.
    pause_ms: u64,
}

counts! {
    /// Counts of the workload's successful requests.
    Sent {
        /// Writes with a TTL.
        expiring: "writes with a TTL",
        /// Pages that had a continuation marker.
        continued: "pages with a successor",
        /// Reads that needed no further page: the last page of a listing, or a read of a single key.
        last: "last pages",
        /// The number of pages read with the restricted ACL token, which may read only some keys. Always 0 without
        /// access control.
        narrow: "pages for the narrow token",
    }
}

/// The state of the restricted token, which may read only some keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NarrowToken {
    Unneeded,
    Missing,
    Created,
}

#[derive(Debug)]
struct Expiring {
    narrow_token: NarrowToken,
    counts: Sent,
}

impl Expiring {
    fn draw(&self, world: &World, rng: &mut Rng) -> Ask {
        if self.narrow_token == NarrowToken::Missing && rng.one_in(2) {
            let (id, kind, rules) = (NARROW_TOKEN.to_owned(), "client".to_owned(), NARROW_RULES.to_owned());
            return Ask::new(acl::Request::Set(NewToken { id, kind, rules, ..NewToken::default() }));
        }
        let key = Bytes::from(*rng.pick(&OWN_KEYS.split(' ').chain(KEYS[3..].iter().copied()).collect::<Vec<_>>()));
        let modified = world.record.model.row(&key).map_or(Index(0), |(index, _)| index);
        let sessions: Vec<_> = world.record.model.latest().sessions.keys().collect();
        let holder = world.record.model.latest().keys.get(&key).and_then(|entry| entry.session);
        let mut flags = rng.below(3);
        let mode = match (rng.below(6), holder) {
            (3, Some(holder)) => PutMode::Acquire(holder.to_string()),
            (4, Some(holder)) => PutMode::Release(holder.to_string()),
            (0, _) => PutMode::Cas(modified),
            (1, _) => PutMode::Cas(Index(0)),
            (2, _) if !sessions.is_empty() => PutMode::Acquire(rng.pick(&sessions).to_string()),
            _ => PutMode::Set,
        };
        let mut value = Bytes::from(format!("value of call {}", world.call_count()));
        // Some writes repeat the current entry, which replaces only the TTL. The key-value clients need unique values.
        let repeats = key.starts_with(b"x/") && world.call_count().is_multiple_of(3);
        if let Some(entry) = world.record.model.latest().keys.get(&key).filter(|_| repeats) {
            value = entry.value.clone();
            flags = entry.flags;
        }
        match rng.below(18) {
            0..7 => {
                let longest = if rng.one_in(5) { LONGEST_TTL } else { Duration::from_secs(4) };
                let ttl = Duration::from_millis(rng.between(1_000, longest.as_secs() * 1_000));
                let put = ExpiringPut::new(key, value, flags, mode, ttl);
                Ask::new(kv::Request::PutWithTtl(Box::new(put)))
            }
            7 | 8 => Ask::new(kv::Request::Put { key, value, flags, mode }),
            9 => {
                let (verb, index, session) = match mode {
                    PutMode::Set => (Verb::Set, Index(0), String::new()),
                    PutMode::Cas(index) => (Verb::Cas, index, String::new()),
                    PutMode::Acquire(session) => (Verb::Lock, Index(0), session),
                    PutMode::Release(session) => (Verb::Unlock, Index(0), session),
                };
                let op = KvOp { verb, key, value, flags, index, session };
                Ask::new(txn::Request { ops: vec![op.into()], read: ReadOptions::default() })
            }
            10 if rng.one_in(2) => {
                Ask::new(kv::Request::Delete { key, cas: *rng.pick(&[None, Some(modified), Some(Index(1))]) })
            }
            10 => Ask::new(kv::Request::DeleteTree { prefix: "x/d/".into() }),
            11 | 12 => self.draw_read(rng, key, world.record.model.latest().index()),
            _ => self.draw_read(rng, key, Index(0)),
        }
    }

    /// Generates a read. If `index` is not 0, the read blocks until there is a change after `index`.
    fn draw_read(&self, rng: &mut Rng, key: Bytes, index: Index) -> Ask {
        let consistency = *rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, index, wait: (index > Index(0)).then_some(WAIT) };
        let (prefix, limit) = (Bytes::from(*rng.pick(&["x/", "x/", "x/a", "x/c/", "c/"])), *rng.pick(&[1, 2, 5]));
        let ask = if rng.one_in(5) {
            Ask::new(kv::Request::GetWithTtl { key, read })
        } else {
            let page = match *rng.pick(&[None, Some(""), Some("/")]) {
                None => PageRequest::entries(prefix, limit),
                Some(separator) => PageRequest::keys(prefix, separator.into(), limit),
            };
            let page = if rng.one_in(3) { page.after(key) } else { page };
            Ask::new(kv::Request::Page { page: Box::new(page), read })
        };
        let is_narrow = self.narrow_token == NarrowToken::Created && !rng.one_in(3);
        if is_narrow { ask.with_token(Some(NARROW_TOKEN.to_owned())) } else { ask }
    }
}

impl Traffic for Expiring {
    fn next(&mut self, world: &mut World, Turn { rng, .. }: Turn<'_>) -> Option<Step> {
        Some(if rng.one_in(12) { Step::new(draw_extreme(rng)).direct() } else { self.draw(world, rng).into() })
    }

    fn answered(&mut self, _: &mut World, _: Turn<'_>, call: OpenCall, answer: Answer) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        let is_narrow = call.call.token.as_deref() == Some(NARROW_TOKEN);
        self.counts.narrow += u64::from(is_narrow && reply.is_ok());
        match (call.call.request, reply) {
            (Request::Acl(_), Ok(_)) => self.narrow_token = NarrowToken::Created,
            // A restore may remove the token.
            (_, Err(Error::UnknownToken)) if is_narrow => self.narrow_token = NarrowToken::Missing,
            (Request::Kv(kv::Request::PutWithTtl(_)), Ok(Response::Done(true))) => self.counts.expiring += 1,
            (Request::Kv(request), Ok(Response::KvPage(found))) => match (request, found.value.next) {
                (kv::Request::Page { page, read }, Some(next)) => {
                    self.counts.continued += 1;
                    let read = ReadOptions { consistency: read.consistency, ..ReadOptions::default() };
                    let request = kv::Request::Page { page: Box::new(page.after(next)), read };
                    return Ok(Some(Ask::new(request).with_token(call.call.token).into()));
                }
                _ => self.counts.last += 1,
            },
            _ => {}
        }
        Ok(None)
    }
}

/// Generates a request whose TTL or page size is just inside or just outside its range.
fn draw_extreme(rng: &mut Rng) -> kv::Request {
    if rng.one_in(2) {
        let page = PageRequest::entries("x/".into(), *rng.pick(&[0, 1, 10_000, 10_001]));
        return kv::Request::Page { page: Box::new(page), read: ReadOptions::default() };
    }
    let ttl = Duration::from_millis(*rng.pick(&[999, 1_000, YEAR_MS, YEAR_MS + 1]));
    // The condition never holds, because a key with the longest TTL would outlive the run.
    let put = ExpiringPut::new("x/a".into(), Bytes::new(), 0, PutMode::Cas(Index(1 << 40)), ttl);
    kv::Request::PutWithTtl(Box::new(put))
}

impl Workload for Expiring {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn time_to_finish(&self, world: &World) -> Duration {
        TIMEOUT + expiry::time_to_expire(world, LONGEST_TTL)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("expiry", self.counts.named())]
    }
}
