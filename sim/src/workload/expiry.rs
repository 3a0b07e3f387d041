//! Simulates clients that write keys with and without TTLs, and read them in pages.
//! [`check::expiry`](crate::check::expiry) checks the results.

mod limits;

use bytes::Bytes;
use lictor_core::api::acl::{self, NewToken};
use lictor_core::api::kv::{self, ExpiringPut, PageRequest, PutMode};
use lictor_core::api::txn::{self, KvOp, Verb};
use lictor_core::api::{Consistency, ReadOptions, Request, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::expiry::{self, DELETED_BY_CLIENTS, LONGEST_TTL, NARROW_RULES, NARROW_TOKEN, WAIT};
use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::rest;
use crate::stats::{Counts, counts};

pub(super) const KIND: Kind = Kind {
    key: "expiry",
    draw: |rng, _| json(&Settings { clients: 1 + rng.below(4) as usize, pause_ms: *rng.pick(&[200, 600, 2_000]) }),
    build: |plan, settings| {
        let settings: Settings = read(settings)?;
        if !(1..=64).contains(&settings.clients) || !(10..=600_000).contains(&settings.pause_ms) {
            return Err("`clients` must be from 1 to 64, and `pause_ms` from 10 to 600000".to_owned());
        }
        Ok(Box::new(Clients {
            settings,
            rng: Rng::seeded(0),
            http: rest::Client::default(),
            narrow_token: if plan.has_access_control() { NarrowToken::Missing } else { NarrowToken::Unneeded },
            is_stopped: false,
            counts: Sent::default(),
        }))
    },
};

const TIMEOUT: Duration = Duration::from_secs(4);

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
struct Clients {
    settings: Settings,
    rng: Rng,
    http: rest::Client,
    narrow_token: NarrowToken,
    is_stopped: bool,
    counts: Sent,
}

impl Clients {
    fn pause(&mut self, world: &mut World, client: usize) {
        let longest = Duration::from_millis(self.settings.pause_ms);
        world.set_timer(self.rng.duration(longest / 10, longest), client as u64);
    }

    fn send(&mut self, world: &mut World, client: usize, ask: Ask) -> CheckOutcome {
        let host = self.rng.below(world.host_count() as u64) as usize;
        if self.http.ask(world, host, client, ask.within(TIMEOUT))?.is_none() {
            self.pause(world, client);
        }
        Ok(())
    }

    fn draw(&mut self, world: &World) -> Ask {
        if self.narrow_token == NarrowToken::Missing && self.rng.one_in(2) {
            let (id, kind, rules) = (NARROW_TOKEN.to_owned(), "client".to_owned(), NARROW_RULES.to_owned());
            return Ask::new(acl::Request::Set(NewToken { id, kind, rules, ..NewToken::default() }));
        }
        let key = self.rng.pick(&expiry::keys().collect::<Vec<_>>()).clone();
        let modified = world.record.model.row(&key).map_or(Index(0), |(index, _)| index);
        let mode = self.rng.pick(&[PutMode::Set, PutMode::Set, PutMode::Cas(modified), PutMode::Cas(Index(0))]).clone();
        let value = expiry::value(None, world.now());
        match self.rng.below(18) {
            0..7 => {
                let longest = if self.rng.one_in(5) { LONGEST_TTL } else { Duration::from_secs(4) };
                let ttl = Duration::from_millis(self.rng.between(1_000, longest.as_secs() * 1_000));
                let put = ExpiringPut::new(key, expiry::value(Some(ttl), world.now()), 0, mode, ttl);
                Ask::new(kv::Request::PutWithTtl(Box::new(put)))
            }
            7 | 8 => Ask::new(kv::Request::Put { key, value, flags: 0, mode }),
            9 => {
                let op = KvOp { verb: Verb::Set, key, value, flags: 0, index: Index(0), session: String::new() };
                Ask::new(txn::Request { ops: vec![op.into()], read: ReadOptions::default() })
            }
            10 if key.starts_with(DELETED_BY_CLIENTS.as_bytes()) => Ask::new(kv::Request::Delete { key, cas: None }),
            10 => Ask::new(kv::Request::DeleteTree { prefix: DELETED_BY_CLIENTS.into() }),
            11 | 12 => self.draw_read(key, world.record.model.applied()),
            _ => self.draw_read(key, Index(0)),
        }
    }

    /// Generates a read. If `index` is not 0, the read blocks until there is a change after `index`.
    fn draw_read(&mut self, key: Bytes, index: Index) -> Ask {
        let consistency = *self.rng.pick(&[Consistency::Default, Consistency::Consistent, Consistency::Stale]);
        let read = ReadOptions { consistency, index, wait: (index > Index(0)).then_some(WAIT) };
        let (prefix, limit) = (Bytes::from(*self.rng.pick(&["x/", "x/", "x/a", "x/c/"])), *self.rng.pick(&[1, 2, 5]));
        let ask = if self.rng.one_in(5) {
            Ask::new(kv::Request::GetWithTtl { key, read })
        } else {
            let page = match *self.rng.pick(&[None, Some(""), Some("/")]) {
                None => PageRequest::entries(prefix, limit),
                Some(separator) => PageRequest::keys(prefix, separator.into(), limit),
            };
            let page = if self.rng.one_in(3) { page.after(key) } else { page };
            Ask::new(kv::Request::Page { page: Box::new(page), read })
        };
        let is_narrow = self.narrow_token == NarrowToken::Created && !self.rng.one_in(3);
        if is_narrow { ask.with_token(Some(NARROW_TOKEN.to_owned())) } else { ask }
    }
}

impl Workload for Clients {
    fn name(&self) -> &'static str {
        "expiry"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(expiry::Expiry::default())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.rng = world.rng("expiry", 0);
        self.http = rest::Client::new(world, self.settings.clients);
        (0..self.settings.clients).for_each(|client| self.pause(world, client));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, client: u64) -> CheckOutcome {
        if self.is_stopped {
            return Ok(());
        }
        if self.rng.one_in(12) {
            // The HTTP layer would reject an invalid request before the agent sees it.
            let host = self.rng.below(world.host_count() as u64) as usize;
            world.ask(host, Ask::new(limits::draw(&mut self.rng)).by(self.settings.clients).within(TIMEOUT));
        }
        let ask = self.draw(world);
        self.send(world, client as usize, ask)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if call.client == self.settings.clients {
            return limits::check_answer(&call, &answer);
        }
        self.http.check(id, &call, &answer)?;
        let is_page = matches!(answer, Answer::Reply(Ok(Response::KvPage(_))));
        self.counts.narrow += u64::from(is_page && call.call.token.as_deref() == Some(NARROW_TOKEN));
        match (call.call.request, answer) {
            (Request::Acl(_), Answer::Reply(Ok(_))) => self.narrow_token = NarrowToken::Created,
            (Request::Kv(kv::Request::PutWithTtl(_)), Answer::Reply(Ok(Response::Done(true)))) => {
                self.counts.expiring += 1;
            }
            (Request::Kv(request), Answer::Reply(Ok(Response::KvPage(found)))) => match (request, found.value.next) {
                (kv::Request::Page { page, read }, Some(next)) if !self.is_stopped => {
                    self.counts.continued += 1;
                    let read = ReadOptions { consistency: read.consistency, ..ReadOptions::default() };
                    let request = kv::Request::Page { page: Box::new(page.after(next)), read };
                    return self.send(world, call.client, Ask::new(request).with_token(call.call.token));
                }
                _ => self.counts.last += 1,
            },
            _ => {}
        }
        self.pause(world, call.client);
        Ok(())
    }

    fn stop(&mut self, _: &mut World) -> CheckOutcome {
        self.is_stopped = true;
        Ok(())
    }

    fn time_to_finish(&self, world: &World) -> Duration {
        TIMEOUT + expiry::time_to_expire(world, LONGEST_TTL)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("expiry", self.counts.named())]
    }
}
