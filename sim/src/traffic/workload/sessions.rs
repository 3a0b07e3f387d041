//! Simulates careless applications that share short sessions, the checks of those sessions, and several locks each.
//!
//! The servers allow a TTL of one second, so that a short run sees many expiries. Clients renew at any time, also just
//! before and after the expiry, and compete for keys during their lock delays. They also fire user events. The standard
//! checkers judge all results.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::catalog::{self, Check, Deregistration, Node, Registration, Service};
use lictor_core::api::event::{self, Event};
use lictor_core::api::health::{CRITICAL, PASSING, WARNING};
use lictor_core::api::kv::{self, ExpiringPut, PutMode};
use lictor_core::api::session::{self, NewSession, Ttl};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, KvOp, Record, Verb};
use lictor_core::api::{Consistency, ReadOptions, Request, Response};
use lictor_core::config::Config;
use lictor_core::id::{Index, SessionId};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, TIMEOUT, Traffic, Turn};
use super::existing::any;
use super::records::{self, any_case, text};
use super::{Kind, Workload, json, read};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, World};

const KEY: &str = "sessions";

pub(super) const KIND: Kind = Kind {
    key: KEY,
    draw: |rng, _| json(&Settings { clients: rng.between(2, 4) as usize, pause_ms: *rng.pick(&[150, 300, 600]) }),
    build: |_, settings| {
        let Settings { clients, pause_ms } = read(settings)?;
        if !(1..=64).contains(&clients) || !(10..=600_000).contains(&pause_ms) {
            return Err("`clients` must be from 1 to 64, and `pause_ms` from 10 to 600000".to_owned());
        }
        Ok(Clients::boxed(SharedSessions::default(), clients, (0, pause_ms)))
    },
};

/// The name of the workload's sessions, service and events.
const NAME: &str = "shared";

const NODES: [&str; 2] = ["ext-shared-0", "ext-shared-1"];
const CHECKS: [&str; 3] = ["disk", "link", "port"];
const LOCKS: [&str; 6] = ["shared/a", "shared/b", "shared/c", "shared/d/1", "shared/d/2", "shared/d/3"];

/// The number of sessions at which the clients create no more.
const MAX_SESSIONS: usize = 5;

/// The longest TTL and lock delay, in milliseconds.
const LONGEST_MS: u64 = 2_500;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    clients: usize,
    /// The longest pause between two requests of a client.
    pause_ms: u64,
}

#[derive(Debug, Default)]
struct SharedSessions {
    /// The time of each session's next renewal.
    renewals: BTreeMap<SessionId, Instant>,
    /// The sessions that the clients have created, including those that have ended.
    created: Vec<SessionId>,
}

impl SharedSessions {
    fn draw(&mut self, world: &World, rng: &mut Rng) -> Option<Request> {
        if let Some((id, _)) = self.renewals.extract_if(.., |_, due| *due <= world.now()).next() {
            return Some(session::Request::Renew { id: id.to_string() }.into());
        }
        let state = world.record.model.latest();
        let node = *rng.pick(&NODES);
        if state.checks_of(node).next().is_none() {
            return Some(register(rng, node));
        }
        let alive: Vec<_> = state.sessions().filter(|it| it.name == NAME).map(|it| it.id).collect();
        if alive.is_empty() || alive.len() < MAX_SESSIONS && rng.one_in(4) {
            return Some(create_session(world, rng, node));
        }

        let id = if rng.one_in(12) { any(rng, self.created.iter().copied())? } else { *rng.pick(&alive) };
        Some(match rng.below(24) {
            0 => session::Request::Destroy { id: id.to_string() }.into(),
            1 => register(rng, node),
            2 => change_catalog(rng, node),
            3 | 4 => watch(world, rng, node, id),
            5 => event::Request::Fire(Event { name: NAME.to_owned(), ..Event::default() }).into(),
            _ => write(world, rng, id),
        })
    }
}

fn create_session(world: &World, rng: &mut Rng, node: &str) -> Request {
    let ttl_ms = *rng.pick(&[1_000, 1_000, 1_000, 1_000, 1_500, 1_500, LONGEST_MS, 999, 0]);
    let session = NewSession {
        name: NAME.to_owned(),
        lock_delay: Duration::from_millis(*rng.pick(&[0, 1, 400, 1_000, 1_000, LONGEST_MS])),
        ttl: Ttl { text: format!("{ttl_ms}ms"), nanos: ttl_ms.cast_signed() * 1_000_000 },
        ..records::session(rng, world.record.model.latest(), node)
    };
    session::Request::Create(session).into()
}

/// Returns a check. All but the first belong to the service.
fn check(node: &str, id: &str, status: String) -> Check {
    let service_id = if id == CHECKS[0] { String::new() } else { NAME.to_owned() };
    Check { node: node.to_owned(), id: id.to_owned(), name: id.to_owned(), status, service_id, ..Check::default() }
}

fn register(rng: &mut Rng, node: &str) -> Request {
    let mut status =
        || if rng.one_in(8) { text(rng, &[CRITICAL, CRITICAL, ""]) } else { text(rng, &[PASSING, WARNING]) };
    let checks = CHECKS.iter().map(|id| check(node, id, status())).collect();
    let service = Service { id: NAME.to_owned(), ..records::service(rng, node, &[NAME]) };
    let node = Node { id: String::new(), ..records::node(rng, node) };
    catalog::Request::Register(Box::new(Registration { node, service: Some(service), checks })).into()
}

/// Fails or removes a record on which sessions may depend.
fn change_catalog(rng: &mut Rng, node: &str) -> Request {
    let id = *rng.pick(&CHECKS);
    let mut what = Deregistration { node: any_case(rng, node), ..Deregistration::default() };
    match rng.below(5) {
        0 => what.check_id = any_case(rng, id),
        1 => NAME.clone_into(&mut what.service_id),
        2 => {}
        _ => {
            let verb = rng.pick(&[CatalogVerb::Set, CatalogVerb::Delete]).clone();
            let op = CatalogOp { verb, record: Record::Check(check(node, id, CRITICAL.to_owned()).into()) };
            return txn::Request { ops: vec![op.into()], read: ReadOptions::default() }.into();
        }
    }
    catalog::Request::Deregister(what).into()
}

fn watch(world: &World, rng: &mut Rng, node: &str, id: SessionId) -> Request {
    let consistency = *rng.pick(&[Consistency::Default, Consistency::Stale]);
    let read =
        ReadOptions { consistency, index: world.record.model.latest().index(), wait: Some(Duration::from_secs(1)) };
    match rng.below(3) {
        0 => session::Request::Info { id: id.to_string(), read }.into(),
        1 => session::Request::Node { node: any_case(rng, node), read }.into(),
        _ => kv::Request::Get { key: Bytes::from(*rng.pick(&LOCKS)), read }.into(),
    }
}

/// Acquires, releases, overwrites or deletes a lock, often one with a lock delay.
fn write(world: &World, rng: &mut Rng, id: SessionId) -> Request {
    let state = world.record.model.latest();
    let delayed = any(rng, LOCKS.into_iter().filter(|key| state.delays.contains_key(key.as_bytes())));
    let key = Bytes::from(delayed.filter(|_| rng.one_in(3)).unwrap_or_else(|| *rng.pick(&LOCKS)));
    let holder = state.keys.get(&key).and_then(|entry| entry.session).filter(|_| rng.one_in(2));
    let session = holder.unwrap_or(id).to_string();
    let value = Bytes::from(format!("value of call {}", world.call_count()));
    let flags = rng.below(3);

    let mode = match rng.below(20) {
        0 if rng.one_in(2) => return kv::Request::DeleteTree { prefix: "shared/d/".into() }.into(),
        1 => return kv::Request::Delete { key, cas: None }.into(),
        2..6 => {
            let op =
                |verb, key| KvOp { verb, key, value: value.clone(), flags, index: Index(0), session: session.clone() };
            let first = op(
                rng.pick(&[Verb::Lock, Verb::Lock, Verb::Unlock, Verb::CheckSession]).clone(),
                Bytes::from(*rng.pick(&LOCKS)),
            );
            return txn::Request { ops: vec![first.into(), op(Verb::Lock, key).into()], read: ReadOptions::default() }
                .into();
        }
        6 | 7 => PutMode::Set,
        8..11 => PutMode::Release(session),
        _ => PutMode::Acquire(session),
    };
    if rng.one_in(5) {
        let ttl = Duration::from_millis(rng.between(1_000, LONGEST_MS));
        return kv::Request::PutWithTtl(Box::new(ExpiringPut::new(key, value, flags, mode, ttl))).into();
    }
    kv::Request::Put { key, value, flags, mode }.into()
}

impl Traffic for SharedSessions {
    fn next(&mut self, world: &mut World, Turn { rng, .. }: Turn<'_>) -> Option<Step> {
        self.draw(world, rng).map(Step::new)
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        _: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let id = match answer {
            Answer::Reply(Ok(Response::SessionCreated(id))) => {
                self.created.push(id);
                id
            }
            Answer::Reply(Ok(Response::Renewed(session))) => session.id,
            _ => return Ok(None),
        };
        // A session lasts for twice its TTL, and these clients do not care whether they renew in time.
        world.abandon_session(id);
        let percent = *turn.rng.pick(&[20, 50, 120, 180, 195, 200, 400, 400]);
        let ttl = world.record.model.latest().session(id).and_then(|session| session.ttl.duration());
        self.renewals.insert(id, world.now() + ttl.unwrap_or(Duration::from_secs(2)) * percent / 100);
        Ok(None)
    }
}

impl Workload for SharedSessions {
    fn name(&self) -> &'static str {
        KEY
    }

    fn configure(&self, _: usize, config: &mut Config) {
        config.limits.session_ttl_min = Duration::from_secs(1);
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        TIMEOUT + Duration::from_millis(LONGEST_MS * 4)
    }
}
