//! Resolves tokens by querying the primary datacenter's servers. While those servers are unreachable, this agent
//! answers token lookups itself.
//!
//! The token cache and its rules are in [`tokens`](crate::agent::calls::tokens).

use crate::agent::Agent;
use crate::agent::action::{Action, InternalCall};
use crate::agent::calls::tokens::{FALLBACK_AGE, Knowledge, Sources};
use crate::agent::calls::{Caller, OpenCall};
use crate::agent::context::Context;
use crate::api::acl::{self, Query};
use crate::api::{Call, Consistency, Error, Read, ReadMeta, Reply, Request, Response};
use crate::config::DownPolicy;
use crate::id::{Index, Ticket};
use crate::state::authorize;
use crate::state::store::Store;

/// The way in which a secondary datacenter's server handles a request about a single token.
pub(super) enum Relay {
    /// The server must resolve this token before it answers. Resolving the token also shows whether the primary
    /// datacenter is reachable.
    Resolve(String),
    /// The server answers with this reply.
    Answer(Reply),
}

/// Returns the data needed to resolve a token: the time, the configuration, and the local replica of the primary
/// datacenter's tokens. The replica is included only once the store has applied the index `valid_from`.
pub(super) fn sources<'a>(cx: &'a Context, store: &'a Store, valid_from: Option<Index>) -> Sources<'a> {
    let config = &*cx.config;
    // Without a replication token, the store holds only stale data from an earlier configuration.
    let replicates = config.server && config.acl.replication_token.is_some() && !authorize::keeps_tokens(config);
    let is_valid = replicates && valid_from.is_some_and(|index| store.index() >= index);
    Sources { now: cx.now, config, replica: is_valid.then_some(store) }
}

/// Returns whether a call concerns a single token. Such a call can be answered from a replica.
pub(super) const fn is_about_one_token(call: &Call) -> bool {
    matches!(
        call.request,
        Request::Acl(acl::Request::Resolve { .. } | acl::Request::Query { query: Query::Own(_), .. })
    )
}

impl Agent {
    /// Returns the data needed to resolve a token: the time, the configuration, and the local token replica if it is
    /// valid.
    pub(super) fn token_sources(&self) -> Sources<'_> {
        sources(&self.cx, &self.store, self.calls.tokens.replica_valid_from)
    }

    /// Asks any server, or the leader, to resolve a token.
    pub(in crate::agent) fn resolve_token(&mut self, id: String, of_leader: bool) {
        let question = self.calls.tokens.question(self.token_sources(), id, of_leader);
        let call = question.call();
        self.cx.act(Action::Call(InternalCall::Token(question), call));
    }

    /// Performs the background steps of ACL token resolution:
    ///
    /// - During an outage, periodically sends a test lookup to find out whether tokens can be resolved again.
    /// - Records the log index from which the replicated tokens are valid. A restarted server must apply its log up to
    ///   that index before it uses them.
    /// - Checks that the replica still follows the primary datacenter.
    pub(in crate::agent) fn poll_tokens(&mut self) {
        if self.raft.leader().is_some() && self.raft.has_state() {
            let (last, valid_from) = (self.raft.log().last().index, &mut self.calls.tokens.replica_valid_from);
            // Take the minimum, because the leader may truncate this server's log.
            *valid_from = Some(valid_from.map_or(last, |index| index.min(last)));
        }
        self.probe_primary();
        if let Some(id) = self.calls.tokens.poll_probe(self.cx.now) {
            self.resolve_token(id, false);
        }
    }

    /// Updates the token cache if the reply to a forwarded call shows that a token was deleted.
    pub(super) fn note_deleted_token(&mut self, ticket: Ticket, reply: &Reply) {
        let Some(OpenCall { call, .. }) = self.calls.get(ticket) else { return };
        match (&call.request, reply) {
            (Request::Acl(acl::Request::Auth(change)), Ok(_)) => {
                if let acl::AuthChange::Logout(secret) = &**change {
                    let secret = secret.clone();
                    let sources = sources(&self.cx, &self.store, self.calls.tokens.replica_valid_from);
                    self.calls.tokens.handle_logout(sources, &secret);
                }
            }
            // Ignore this error if it comes from a remote datacenter, because remote datacenters do not know this
            // datacenter's local tokens.
            (_, Err(Error::UnknownToken)) if self.remote_datacenter(call).is_none() => {
                if let Some(secret) = call.token.clone() {
                    self.calls.tokens.dispute(&secret);
                }
            }
            _ => {}
        }
    }

    /// Forces a full reply to a token lookup if this server is stale, or if the token
    /// depends on the replica. Only a full reply tells the caller how stale the data is.
    ///
    /// The server normally omits the token if it matches the fingerprint of the caller's cached copy, so this method
    /// removes that fingerprint from the request.
    pub(super) fn reveal_lag(&self, call: &mut Call) {
        if let Request::Acl(acl::Request::Resolve { id, known, .. }) = &mut call.request
            && self.cx.config.server
            && (authorize::keeps_tokens(&self.cx.config) || self.store.is_stored_locally(id))
            && (self.raft.staleness(self.cx.now) > self.cx.config.raft.heartbeat_interval * 2
                || self.depends_on_replica(id))
        {
            *known = None;
        }
    }

    /// Decides whether this server handles a token lookup on behalf of the primary datacenter, and how. Returns `None`
    /// if the call should simply be forwarded.
    pub(super) fn relay_token_request(&self, open: &OpenCall) -> Option<Relay> {
        let (id, read, is_own) = match &open.call.request {
            _ if matches!(open.caller, Caller::Internal(_)) => return None,
            Request::Acl(acl::Request::Resolve { id, read, .. }) => (id, read, false),
            Request::Acl(acl::Request::Query { query: Query::Own(id), read }) => (id, read, true),
            _ => return None,
        };
        let (sources, tokens) = (self.token_sources(), &self.calls.tokens);
        // Even without a replica, the server's cache may know of a deletion that a client agent has missed.
        let may_answer =
            sources.config.acl.when_down == DownPolicy::ExtendCache && (sources.replica.is_some() || !is_own);
        let is_for_primary = open.call.datacenter == sources.config.acl.datacenter;
        if !may_answer || !is_for_primary || read.consistency == Consistency::Consistent || read.index > Index(0) {
            return None;
        }
        match tokens.just_learned(sources.now, id).map(|answer| answer.relayed(sources.now)) {
            Some(read) if !is_own => return Some(Relay::Answer(Ok(Response::Tokens(read)))),
            Some(read) if read.meta.known_leader => return None,
            None if !tokens.is_unreachable(sources, id) => return Some(Relay::Resolve(id.clone())),
            _ => {}
        }
        let unreachable = || Error::DatacenterUnreachable(open.call.datacenter.clone().unwrap_or_default());
        let (index, value) = match tokens.knowledge(sources, id) {
            Knowledge::Cached(answer) => (answer.relayed(sources.now).meta.index, answer.token.clone()),
            Knowledge::Replica(store) => (store.replicated_index(), store.resolved_token(id)),
            Knowledge::Nothing => return Some(Relay::Answer(Err(unreachable()))),
        };
        let meta = ReadMeta { index, known_leader: false, last_contact: FALLBACK_AGE };
        Some(Relay::Answer(match value {
            value if !is_own => Ok(Response::Tokens(Read { meta, value: value.into_iter().collect() })),
            // A token that this server has never looked up may be newer than its replica.
            None if tokens.cached(id).is_none() => Err(unreachable()),
            None => Err(Error::UnknownToken),
            // A cached answer has no links to policies and roles.
            Some(_) if self.store.token(id).is_none() => Err(unreachable()),
            Some(_) => self.own_token_from_replica(&open.call, index),
        }))
    }

    /// Answers a request for the caller's own token from this server's replicated tokens. `index` is the position in
    /// the primary datacenter's log that replication has reached.
    fn own_token_from_replica(&self, call: &Call, index: Index) -> Reply {
        let Request::Acl(request) = &call.request else { return Err(Error::NoAnswer) };
        authorize::authorize(&self.cx.config, &self.store, self.cx.now, None, &call.request)?;
        let mut response = self.store.read(request).ok_or(Error::NoAnswer)?.reply?;
        if let Some(meta) = response.meta_mut() {
            meta.index = index.max(Index(1));
        }
        Ok(response)
    }
}
