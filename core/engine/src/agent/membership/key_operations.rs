//! Keyring operations across the WAN pool and all LAN pools. The server that receives the request performs the
//! operation in its own two pools. For each other datacenter, it asks one server there to perform the operation in that
//! datacenter's LAN pool.
//!
//! **A change applies to all pools or to none.** Agents in different datacenters authenticate each other with a gossip
//! key, so no datacenter may change keys without the others. Making a key primary or removing a key takes three steps:
//!
//! 1. This server's pools agree to the change.
//! 2. The other datacenters apply the change.
//! 3. This server's pools apply the change.
//!
//! If any step fails, every pool that applied the change rolls it back. If this server stops partway, all pools still
//! have a key in common.
//!
//! Installing a new key is harmless, so it is done wherever possible and never rolled back.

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

/// The maximum duration of an operation. It allows for up to four steps in this server's pools, up to four steps in the
/// other datacenters, and a rollback in those datacenters.
pub(in crate::agent) const LONGEST: Duration = Duration::from_secs(60);
/// The maximum number of concurrent operations.
const MAX_OPERATIONS: usize = 16;

/// A pool that takes part in an operation. Results are listed in the order of the variants.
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
    /// The operation is running in all gossip pools at once. This phase is used to list keys and to install a key.
    Everywhere,
    /// Waiting for the members of this server's own gossip pools to agree to the keyring change.
    Own,
    /// The other datacenters are applying the change.
    Elsewhere,
    /// This server's pools are applying the change.
    Change,
    /// The pools that applied the change are rolling it back.
    TakeBack,
}

/// The gossip pools in which this server runs a keyring operation. `wan` is `None` unless the operation covers the WAN
/// pool.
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

/// A keyring operation in progress. The request came from a client, or from a server in another datacenter.
#[derive(Debug)]
struct Operation {
    ticket: Ticket,
    request: Request,
    token: Option<String>,
    phase: KeyPhase,
    /// The pools that have not answered in this phase.
    awaited: BTreeSet<Part>,
    rings: BTreeMap<Part, Ring>,
    /// The IDs of the operation's gossip queries in this server's pools.
    queries: BTreeMap<Part, u64>,
    elsewhere: Vec<String>,
    /// This datacenter's primary key before the operation.
    former: Option<String>,
}

impl Operation {
    /// Returns the request that rolls the operation back in another datacenter.
    fn inverse(&self) -> Option<Request> {
        match &self.request {
            Request::Use(_) => self.former.clone().map(Request::Use),
            Request::Remove(key) => Some(Request::Install(key.clone())),
            Request::List | Request::Install(_) => None,
        }
    }

    /// Returns whether the keyring change may be in effect in the remote `datacenter`. Returns `false` if that
    /// datacenter reported errors from its members, because it has then rolled the change back.
    fn may_have_changed(&self, datacenter: &str) -> bool {
        let ring = self.rings.get(&Part::Elsewhere(datacenter.to_owned()));
        ring.is_some_and(|ring| ring.errors.is_empty())
    }
}

/// All keyring operations in progress.
#[derive(Debug, Default)]
pub(super) struct KeyOperations {
    last: u64,
    open: BTreeMap<u64, Operation>,
}

impl KeyOperations {
    /// Starts a keyring operation in this server's gossip pools. `elsewhere` lists the other datacenters that take
    /// part.
    ///
    /// `unmet` holds the servers that should be in the WAN pool, but have not been seen there since the restart.
    pub(super) fn begin(
        &mut self,
        cx: &mut Context,
        mut pools: OwnPools<'_>,
        (ticket, token, request): (Ticket, Option<String>, &Request),
        (unmet, elsewhere): (Vec<(Name, SocketAddr)>, Vec<String>),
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
        for (part, unmet) in [(Part::Wan, unmet), (Part::Lan, Vec::new())] {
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
            let datacenters_to_ask = operation.elsewhere.clone();
            ask_datacenters(cx, self.last, &mut operation, &datacenters_to_ask, request);
        }
        self.open.insert(self.last, operation);
        Served::Later(Some(cx.now + LONGEST))
    }

    /// Handles the result from one of this server's pools, once its members have answered or timed out.
    pub(super) fn handle_answers(
        &mut self,
        (config, gossip): (&Config, &Gossip),
        (pool, query): (Pool, u64),
        outcome: KeyOutcome,
    ) {
        let part = if pool == Pool::Wan { Part::Wan } else { Part::Lan };
        let owns_query = |operation: &&mut Operation| operation.queries.get(&part) == Some(&query);
        let Some(operation) = self.open.values_mut().find(owns_query) else { return };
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

    /// Handles another datacenter's reply, which may be an error.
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
            // Record the failed rollback only if the change had succeeded. A datacenter that rejected the change
            // already has an error.
            made.refused =
                Some(format!("the datacenter applied the keyring change and then failed to roll it back: {error}"));
        }
    }

    /// Adds the datacenters that were discovered during an operation's first phase. A server may discover datacenters
    /// late, for example after a restart. `known` returns the names of all datacenters. Call this before
    /// [`poll`](Self::poll).
    pub(super) fn add_datacenters(&mut self, cx: &mut Context, known: impl Fn(&Config) -> Vec<String>) {
        for (number, operation) in &mut self.open {
            let is_first = matches!(operation.phase, KeyPhase::Everywhere | KeyPhase::Own);
            // An operation requested by another datacenter's server affects only this LAN pool.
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

    /// Advances each operation that has completed its current phase. If the whole operation has finished, answers its
    /// request.
    /// Returns whether any operation advanced, in which case the pools may have new events.
    pub(super) fn poll(&mut self, cx: &mut Context, pools: &mut OwnPools<'_>) -> bool {
        let mut has_advanced = false;
        while let Some(number) =
            self.open.iter().find_map(|(number, operation)| operation.awaited.is_empty().then_some(*number))
        {
            let Some(mut operation) = self.open.remove(&number) else { break };
            has_advanced = true;
            if Self::advance(cx, pools, (number, &mut operation)) {
                self.open.insert(number, operation);
            } else {
                let rings = operation.rings.into_values().collect();
                cx.act(Action::Reply(operation.ticket, Ok(Response::Keyrings(rings))));
            }
        }
        has_advanced
    }

    /// Starts the next phase of an operation once all pools have answered. Returns `false` if the operation is
    /// finished.
    fn advance(cx: &mut Context, pools: &mut OwnPools<'_>, (number, operation): (u64, &mut Operation)) -> bool {
        let is_agreed = operation.rings.values().all(|ring| ring.error().is_none());
        let before = operation.phase;
        match before {
            KeyPhase::Everywhere | KeyPhase::TakeBack => return false,
            KeyPhase::Own if is_agreed && !operation.elsewhere.is_empty() => {
                operation.phase = KeyPhase::Elsewhere;
                let (datacenters_to_ask, request) = (operation.elsewhere.clone(), operation.request.clone());
                ask_datacenters(cx, number, operation, &datacenters_to_ask, &request);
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

/// Passes the `decision` on a pending keyring change to this server's gossip pools. Skips any pool that has rejected
/// the change.
fn decide(now: Instant, pools: &mut OwnPools<'_>, operation: &mut Operation, decision: KeyDecision) {
    for (part, query) in &operation.queries {
        let is_open = operation.rings.get(part).is_some_and(|ring| ring.error().is_none());
        if let Some(gossip) = pools.get(part).filter(|_| is_open) {
            gossip.decide_keys(now, *query, decision);
            operation.awaited.insert(part.clone());
        }
    }
}

/// Builds the WAN part of a keyring response when this server has no WAN pool. The result lists this server as the only
/// member and reports its LAN keys.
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
