//! Keyring operations across the WAN pool and all LAN pools. The server that is asked carries one out in its own two
//! pools, and asks a server of each other datacenter to do so in its LAN pool.
//!
//! **All pools, or none.** Agents of two datacenters prove to each other that they know a gossip key, so one datacenter
//! must not go on without the others. A key is used or removed in this order: our own pools agree, the other
//! datacenters do it, our own pools do it. If something goes wrong anywhere, whoever has done it takes it back. And if
//! we end in between, all still have a key in common.
//!
//! A new key is installed wherever that is possible: it harms nobody.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use super::join::Pool;
use crate::agent::action::{Action, InternalCall, Served};
use crate::agent::context::Context;
use crate::api::keyring::{Request, Ring};
use crate::api::{Call, Error, Reply, Response};
use crate::config::Config;
use crate::error::Busy;
use crate::gossip::{Gossip, KeyDecision, KeyOperation, KeyOutcome, KeyTerms, Name};
use crate::id::Ticket;
use crate::peers::keyring;
use crate::time::{Duration, Instant};

/// The longest time for an operation: up to four steps in our own pools, the same in other datacenters, and once more
/// to take it back there.
pub(in crate::agent) const LONGEST: Duration = Duration::from_secs(60);
/// The most operations at a time.
const MAX_OPERATIONS: usize = 16;

/// A pool whose keyring an operation concerns, in the order in which results are listed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// The WAN pool.
    Wan,
    /// The LAN pool of this datacenter.
    Lan,
    /// The LAN pool of another datacenter.
    Elsewhere(String),
}

/// The phase of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeyPhase {
    /// All pools list or install a key.
    Everywhere,
    /// This server's pools agree to a change.
    Own,
    /// Other datacenters make it.
    Elsewhere,
    /// This server's pools make it.
    Change,
    /// The pools that have made it roll it back.
    TakeBack,
}

/// This server's LAN pool, and its WAN pool if that is concerned.
pub(super) struct OwnPools<'a> {
    pub(super) lan: &'a mut Gossip,
    pub(super) wan: Option<&'a mut Gossip>,
}

impl OwnPools<'_> {
    fn get(&mut self, part: &Part) -> Option<&mut Gossip> {
        match part {
            Part::Wan => self.wan.as_deref_mut(),
            Part::Lan => Some(self.lan),
            Part::Elsewhere(_) => None,
        }
    }
}

/// An operation that a client, or a server of another datacenter, has asked for.
#[derive(Debug)]
struct Operation {
    ticket: Ticket,
    request: Request,
    token: Option<String>,
    phase: KeyPhase,
    /// The pools that have not answered in this phase.
    awaited: BTreeSet<Part>,
    rings: BTreeMap<Part, Ring>,
    /// The IDs of its queries in this server's pools.
    queries: BTreeMap<Part, u64>,
    elsewhere: Vec<String>,
    /// The primary key of our datacenter before the operation.
    former: Option<String>,
}

impl Operation {
    /// Returns the request by which another datacenter takes it back.
    fn inverse(&self) -> Option<Request> {
        match &self.request {
            Request::Use(_) => self.former.clone().map(Request::Use),
            Request::Remove(key) => Some(Request::Install(key.clone())),
            Request::List | Request::Install(_) => None,
        }
    }

    /// Returns whether another datacenter may have made the change. One that names members has taken it back itself.
    fn may_have_changed(&self, datacenter: &str) -> bool {
        let ring = self.rings.get(&Part::Elsewhere(datacenter.to_owned()));
        ring.is_some_and(|ring| ring.errors.is_empty())
    }
}

/// All operations on keyrings that are under way.
#[derive(Debug, Default)]
pub(super) struct KeyOperations {
    last: u64,
    open: BTreeMap<u64, Operation>,
}

impl KeyOperations {
    /// Begins an operation in our own pools. `unmet` are members that each should have, and does not, and `elsewhere`
    /// the datacenters whose servers are asked, too.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context,
        mut pools: OwnPools<'_>,
        (ticket, token, request): (Ticket, Option<String>, &Request),
        (unmet, elsewhere): ([Vec<(Name, SocketAddr)>; 2], Vec<String>),
    ) -> Served {
        let operation = match request {
            Request::List => Ok(KeyOperation::List),
            Request::Install(key) => keyring::parse_key(key).map(KeyOperation::Install),
            Request::Use(key) => keyring::parse_key(key).map(KeyOperation::Use),
            Request::Remove(key) => keyring::parse_key(key).map(KeyOperation::Remove),
        };
        let operation = match operation {
            Ok(operation) => operation,
            Err(error) => {
                let refused = |wan| Ring {
                    wan,
                    datacenter: cx.config.datacenter.clone(),
                    refused: Some(error.to_string()),
                    ..Ring::default()
                };
                return Served::Now(Ok(Response::Keyrings(vec![refused(true), refused(false)])));
            }
        };
        let is_staged = matches!(request, Request::Use(_) | Request::Remove(_));
        let mut queries = BTreeMap::new();
        for (part, unmet) in [Part::Wan, Part::Lan].into_iter().zip(unmet) {
            let Some(gossip) = pools.get(&part).filter(|_| self.open.len() < MAX_OPERATIONS) else { continue };
            if let Some(query) = gossip.begin_keys(cx.now, operation.clone(), &KeyTerms { unmet, is_staged }) {
                queries.insert(part, query);
            }
        }
        if !queries.contains_key(&Part::Lan) {
            return Served::Now(Err(Error::Busy { what: Busy::KeyOperations, limit: MAX_OPERATIONS as u64 }));
        }
        let former = pools.lan.encryption().map(|encryption| keyring::format_key(encryption.keyring.primary()));
        let mut operation = Operation {
            ticket,
            request: request.clone(),
            token,
            phase: if is_staged { KeyPhase::Own } else { KeyPhase::Everywhere },
            awaited: queries.keys().cloned().collect(),
            rings: BTreeMap::new(),
            queries,
            elsewhere,
            former,
        };
        self.last += 1;
        if !is_staged {
            let everybody = operation.elsewhere.clone();
            ask_datacenters(cx, self.last, &mut operation, &everybody, request);
        }
        self.open.insert(self.last, operation);
        Served::Later(Some(cx.now + LONGEST))
    }

    /// Handles the answers of one of our pools, whose members have answered, or had the time to.
    pub(super) fn handle_answers(
        &mut self,
        (config, gossip): (&Config, &Gossip),
        (pool, query): (Pool, u64),
        outcome: KeyOutcome,
    ) {
        let part = if pool == Pool::Wan { Part::Wan } else { Part::Lan };
        let is_meant = |operation: &&mut Operation| operation.queries.get(&part) == Some(&query);
        let Some(operation) = self.open.values_mut().find(is_meant) else { return };
        if pool == Pool::Lan && config.wan.is_none() {
            operation.rings.insert(Part::Wan, own_ring(config, gossip, &outcome));
        }
        let KeyOutcome { members, keys, errors } = outcome;
        let ring = Ring {
            wan: pool == Pool::Wan,
            datacenter: config.datacenter.clone(),
            keys: keys.iter().map(|(key, members)| (keyring::format_key(key), *members)).collect(),
            nodes: members,
            errors: errors.into_iter().map(|(name, error)| (name.to_string(), error)).collect(),
            refused: None,
        };
        operation.awaited.remove(&part);
        operation.rings.insert(part, ring);
    }

    /// Handles the answer of another datacenter, or the reason why there is none.
    pub(super) fn handle_reply(&mut self, number: u64, datacenter: &str, reply: Reply) {
        let Some(operation) = self.open.get_mut(&number) else { return };
        let refused =
            |error: String| Ring { datacenter: datacenter.to_owned(), refused: Some(error), ..Ring::default() };
        let ring = match reply {
            Ok(Response::Keyrings(rings)) => rings.into_iter().find(|ring| !ring.wan),
            Ok(_) => None,
            Err(error) => Some(refused(error.to_string())),
        };
        let ring = ring.unwrap_or_else(|| refused(Error::NoAnswer.to_string()));
        let part = Part::Elsewhere(datacenter.to_owned());
        operation.awaited.remove(&part);
        if operation.phase != KeyPhase::TakeBack {
            operation.rings.insert(part, ring);
        } else if let (Some(error), Some(made)) = (ring.error(), operation.rings.get_mut(&part))
            && made.error().is_none()
        {
            // A datacenter that refused the change has its error already.
            made.refused = Some(format!("the datacenter applied the keyring change, and the rollback failed: {error}"));
        }
    }

    /// Adds the datacenters that have become known during the first phase of an operation, such as after a restart.
    /// Call this before [`poll`](Self::poll). `known` returns the names of all datacenters.
    pub(super) fn add_datacenters(&mut self, cx: &mut Context, known: impl Fn(&Config) -> Vec<String>) {
        for (number, operation) in &mut self.open {
            let is_first = matches!(operation.phase, KeyPhase::Everywhere | KeyPhase::Own);
            // An operation for another datacenter's server concerns only our LAN pool.
            if !is_first || !operation.awaited.is_empty() || !operation.queries.contains_key(&Part::Wan) {
                continue;
            }
            let mut added = known(&cx.config);
            added.retain(|name| *name != cx.config.datacenter && !operation.elsewhere.contains(name));
            if operation.phase == KeyPhase::Everywhere {
                let request = operation.request.clone();
                ask_datacenters(cx, *number, operation, &added, &request);
            }
            operation.elsewhere.extend(added);
        }
    }

    /// Advances the operations whose phase is complete, and answers those that have ended.
    pub(super) fn poll(&mut self, cx: &mut Context, pools: &mut OwnPools<'_>) {
        while let Some(number) =
            self.open.iter().find_map(|(number, operation)| operation.awaited.is_empty().then_some(*number))
        {
            let Some(mut operation) = self.open.remove(&number) else { break };
            if Self::advance(cx, pools, (number, &mut operation)) {
                self.open.insert(number, operation);
            } else {
                let rings = operation.rings.into_values().collect();
                cx.act(Action::Reply(operation.ticket, Ok(Response::Keyrings(rings))));
            }
        }
    }

    /// Begins the next phase of an operation that all have answered. Returns whether there is one.
    fn advance(cx: &mut Context, pools: &mut OwnPools<'_>, (number, operation): (u64, &mut Operation)) -> bool {
        let is_agreed = operation.rings.values().all(|ring| ring.error().is_none());
        let before = operation.phase;
        match before {
            KeyPhase::Everywhere | KeyPhase::TakeBack => return false,
            KeyPhase::Own if is_agreed && !operation.elsewhere.is_empty() => {
                operation.phase = KeyPhase::Elsewhere;
                let (everybody, request) = (operation.elsewhere.clone(), operation.request.clone());
                ask_datacenters(cx, number, operation, &everybody, &request);
            }
            KeyPhase::Own | KeyPhase::Elsewhere if is_agreed => {
                operation.phase = KeyPhase::Change;
                decide(cx.now, pools, operation, KeyDecision::Proceed);
            }
            KeyPhase::Change if is_agreed => {
                decide(cx.now, pools, operation, KeyDecision::Proceed);
                return false;
            }
            KeyPhase::Own | KeyPhase::Elsewhere | KeyPhase::Change => {
                operation.phase = KeyPhase::TakeBack;
                decide(cx.now, pools, operation, KeyDecision::TakeBack);
                if let Some(inverse) = operation.inverse().filter(|_| before != KeyPhase::Own) {
                    let mut changed = operation.elsewhere.clone();
                    changed.retain(|datacenter| operation.may_have_changed(datacenter));
                    ask_datacenters(cx, number, operation, &changed, &inverse);
                }
            }
        }
        true
    }
}

/// Sends a request to these datacenters.
fn ask_datacenters(
    cx: &mut Context,
    number: u64,
    operation: &mut Operation,
    datacenters: &[String],
    request: &Request,
) {
    for datacenter in datacenters {
        operation.awaited.insert(Part::Elsewhere(datacenter.clone()));
        let (token, request) = (operation.token.clone(), request.clone().into());
        let call = Call { datacenter: Some(datacenter.clone()), token, request };
        cx.act(Action::Call(InternalCall::Keys { operation: number, datacenter: datacenter.clone() }, call));
    }
}

/// Sends a decision to those of this server's pools that have not refused the change.
fn decide(now: Instant, pools: &mut OwnPools<'_>, operation: &mut Operation, decision: KeyDecision) {
    for (part, query) in &operation.queries {
        let is_open = operation.rings.get(part).is_some_and(|ring| ring.error().is_none());
        if let Some(gossip) = pools.get(part).filter(|_| is_open) {
            gossip.decide_keys(now, *query, decision);
            operation.awaited.insert(part.clone());
        }
    }
}

/// Returns the result in the WAN pool if we know no other datacenter: we are its only member,
/// with the keys of our own.
fn own_ring(config: &Config, gossip: &Gossip, lan: &KeyOutcome) -> Ring {
    let own_error = lan.errors.iter().find(|(name, _)| name.as_str() == config.name.as_str());
    let ours = gossip.encryption().filter(|_| !lan.keys.is_empty()).map(|encryption| encryption.keyring.keys());
    Ring {
        wan: true,
        datacenter: config.datacenter.clone(),
        keys: ours.into_iter().flatten().map(|key| (keyring::format_key(key), 1)).collect(),
        nodes: 1,
        errors: own_error.map(|(_, error)| (config.wan_name(&config.name), error.clone())).into_iter().collect(),
        refused: None,
    }
}
