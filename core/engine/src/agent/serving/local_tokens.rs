//! Routes each request about a token to the datacenter that stores that token.
//!
//! A request names a token without saying where the token is stored. The request therefore goes first to a secondary
//! datacenter that may store the token. If the token is not there, the request goes on to the primary datacenter:
//!
//! - If the secondary datacenter is the caller's own, its leader forwards the request to the primary datacenter.
//! - If the caller named the secondary datacenter with `?dc=`, that datacenter answers [`Error::NoPathToDatacenter`].
//!   The caller's server then queries the primary datacenter, so that no call is forwarded
//!   between datacenters twice.

use std::sync::Arc;

use crate::agent::Agent;
use crate::agent::calls::{Caller, OpenCall, Stage};
use crate::api::acl::{self, AuthChange, Subject};
use crate::api::{Call, Consistency, Error, Reply, Request, Response};
use crate::id::{Index, Ticket};
use crate::peers::link::Verdict;
use crate::state::authorize;

/// The reason why a secondary datacenter's server does not serve a request.
pub(super) enum Elsewhere {
    /// The primary datacenter must serve the request.
    Primary,
    /// The request fails with this error.
    Nowhere(Error),
}

fn subject_of(call: &Call) -> Option<Subject<'_>> {
    if let Request::Acl(request) = &call.request { Some(request.subject()) } else { None }
}

impl Agent {
    /// Returns whether this secondary datacenter may have local tokens. This is the case if it stores ACL records of
    /// its own, or has replicated the primary datacenter's policies.
    pub(super) fn may_store_tokens(&self) -> bool {
        self.store.has_own_acl_records() || self.store.has_replicated_policies()
    }

    /// Returns whether this secondary datacenter's leader can create tokens. Creating tokens requires ACL replication,
    /// which keeps the tokens' policies up to date.
    fn can_issue_tokens(&self) -> bool {
        self.store.has_replicated_policies() && self.cx.config.acl.replication_token.is_some()
    }

    /// Decides which datacenter to try first for a request about an ACL token. Also fills in defaults for any values
    /// that the caller omitted.
    pub(super) fn locate_token(&self, caller: Caller, call: &mut Call, is_settling: bool) {
        let config = &self.cx.config;
        let is_located =
            caller.is_remote() || matches!(caller, Caller::Internal(id) if self.calls.internal.is_for_new_token(id));
        if !matches!(call.request, Request::Acl(_)) || is_located {
            return;
        }
        if !caller.is_agent() {
            call.datacenter.take_if(|name| *name == config.datacenter);
        }
        authorize::name_authority(config, call);
        let Some(subject) = subject_of(call).filter(|_| config.server && config.acl.is_on()) else { return };
        let (is_for_primary, is_local) = (call.datacenter == config.acl.datacenter, call.datacenter.is_none());
        let is_lost = |name| self.membership.remote_router(name).and_then(|router| router.first()).is_none();
        let is_elsewhere = !is_for_primary && self.remote_datacenter(call).is_some();
        let is_global = |token: &acl::Token| is_elsewhere && !token.is_stored_locally();
        let try_local_first = match subject {
            // The store may have changed since the write, so a settlement visits each datacenter that can have got it.
            Subject::NewLocal(_) | Subject::Secret(_) | Subject::Accessor(_) if is_settling => {
                if !is_for_primary || !self.is_secondary_server() {
                    return;
                }
                true
            }
            Subject::NewLocal(_) if self.remote_datacenter(call).is_some_and(is_lost) && !is_for_primary => false,
            // Send a request for a global token to the primary datacenter. The token must stay manageable even while
            // the datacenter in `?dc=` is down.
            Subject::Secret(secret) if self.store.token(secret).is_some_and(|token| is_global(token)) => false,
            Subject::Accessor(accessor) if self.store.token_by_accessor(accessor).is_some_and(is_global) => false,
            Subject::List if is_local => self.store.has_own_acl_records(),
            // Internal calls are not redirected, because a server searches its own store before it makes a call to
            // resolve a token.
            _ if !is_for_primary || !self.is_secondary_server() || matches!(caller, Caller::Internal(_)) => return,
            Subject::NewLocal(token) => token.local_to.as_ref() == Some(&config.datacenter) && self.may_store_tokens(),
            Subject::Secret(secret) => self.may_be_stored_here(call, self.store.token(secret).map(|token| &**token)),
            Subject::Accessor(accessor) => self.may_be_stored_here(call, self.store.token_by_accessor(accessor)),
            _ => return,
        };
        call.datacenter = config.acl.datacenter.clone().filter(|_| !try_local_first);
        // Ask the leader. A follower may not know a token that a login has just created, and a client agent would cache
        // the follower's "not found" answer.
        if let Request::Acl(acl::Request::Resolve { id, read, .. }) = &mut call.request
            && try_local_first
            && read.consistency == Consistency::Stale
            && self.store.token(id).is_none()
        {
            read.consistency = Consistency::Default;
        }
    }

    /// Returns whether the requested token might be a local token of this datacenter. `found` is the token as found in
    /// this server's store. `None` is not conclusive, because the store may be lagging.
    fn may_be_stored_here(&self, call: &Call, found: Option<&acl::Token>) -> bool {
        match found {
            Some(token) => token.is_stored_locally(),
            // Resolving a global token must work even if this datacenter has no leader.
            None if call.request.is_idempotent() => {
                // The token may be this datacenter's first, which only a stale read may miss.
                let is_stale = call.request.read_options().is_none_or(|read| read.consistency == Consistency::Stale);
                let may_exist = if is_stale { self.store.has_own_acl_records() } else { self.may_store_tokens() };
                may_exist && self.raft.leader().is_some()
            }
            None => self.may_store_tokens(),
        }
    }

    /// Returns whether an agent in a secondary datacenter should try to serve an ACL request within that datacenter.
    /// The request may still turn out to need the primary datacenter.
    pub(super) fn considers_locally(&self, request: &acl::Request) -> bool {
        self.cx.config.acl.is_on()
            && match request.subject() {
                Subject::Global => false,
                Subject::Agent | Subject::Methods => true,
                _ => !self.cx.config.server || self.may_store_tokens(),
            }
    }

    /// Returns why this server cannot serve a call that it has received, or `None` if it can.
    pub(super) fn served_elsewhere(&self, call: &Call) -> Option<Elsewhere> {
        let Request::Acl(request) = &call.request else { return None };
        if !self.is_secondary_server() {
            return None;
        }
        let is_here = match request.subject() {
            Subject::Agent => true,
            Subject::Global => false,
            Subject::Methods => return self.check_methods_enabled(request).err().map(Elsewhere::Nowhere),
            Subject::List => self.store.has_own_acl_records(),
            Subject::Secret(secret) => self.store.is_stored_locally(secret),
            Subject::Accessor(id) => self.store.token_by_accessor(id).is_some_and(acl::Token::is_stored_locally),
            // A policy that was just created may not have been replicated yet.
            Subject::NewLocal(token) => {
                token.local_to.as_ref() == Some(&self.cx.config.datacenter)
                    && self.can_issue_tokens()
                    && !self.has_stale_replica()
                    && self.store.has_links(&token.grants)
            }
        };
        match call.datacenter {
            _ if is_here => None,
            None => Some(Elsewhere::Primary),
            // Only a call forwarded from another datacenter still names this datacenter explicitly.
            Some(_) => Some(Elsewhere::Nowhere(Error::NoPathToDatacenter)),
        }
    }

    /// Fails if this secondary datacenter cannot serve a request about auth methods.
    fn check_methods_enabled(&self, request: &acl::Request) -> Result<(), Error> {
        let creates = matches!(request, acl::Request::Auth(change)
            if !matches!(**change, AuthChange::DeleteMethod(_) | AuthChange::DeleteRule(_)));
        if self.can_issue_tokens() || !creates && self.may_store_tokens() {
            Ok(())
        } else {
            Err(Error::Invalid(format!(
                "Local tokens are disabled: auth methods in the secondary datacenter {} need token replication. Set \
                 acl.tokens.replication on that datacenter's servers. If it is already set, wait for the first \
                 replication to finish (see /v1/acl/replication)",
                self.cx.config.datacenter
            )))
        }
    }

    /// Returns whether a write that a secondary datacenter has not applied may have been redirected to the primary one.
    pub(super) fn may_have_gone_to_primary(&self, call: &Call) -> bool {
        let config = &self.cx.config;
        let asked = call.datacenter.as_ref().unwrap_or(&config.datacenter);
        subject_of(call).is_some_and(|subject| !matches!(subject, Subject::Agent | Subject::Methods))
            && config.server
            && config.acl.is_on()
            && config.acl.datacenter.as_ref() != Some(asked)
    }

    /// Returns whether the reply of a remote secondary datacenter sends a call on to the primary datacenter. The secondary
    /// either does not store the token, or has not applied the write that the call settles.
    pub(super) fn continues_in_primary(&self, open: &OpenCall, reply: &Reply, verdict: Option<Verdict>) -> bool {
        let is_elsewhere = match open.is_settling() {
            true => verdict == Some(Verdict::NotApplied),
            false => matches!(reply, Err(Error::NoPathToDatacenter)),
        };
        is_elsewhere && self.remote_datacenter(&open.call).is_some() && self.may_have_gone_to_primary(&open.call)
    }

    /// Sets a call's destination to the primary datacenter. The call must then be restarted for the new destination to
    /// take effect.
    pub(super) fn direct_to_primary(&mut self, ticket: Ticket) {
        let Some(OpenCall { call, stage, .. }) = self.calls.current_mut(ticket) else { return };
        call.datacenter.clone_from(&self.cx.config.acl.datacenter);
        // The query was watching a local token that has been deleted. The query's index is meaningless in the primary
        // datacenter.
        if let Some(read) = call.request.read_options_mut().filter(|_| *stage == Stage::Blocked) {
            read.index = Index(0);
        }
    }

    /// Fills in this datacenter's name on the local tokens in `reply`, where the name is missing. For example, tokens
    /// restored from a Consul archive lack the name, so other agents would attribute them to the primary datacenter.
    /// Does nothing outside a secondary datacenter.
    pub(super) fn name_token_datacenter(&self, reply: &mut Reply) {
        let Ok(Response::Tokens(read)) = reply else { return };
        for token in read.value.iter_mut().filter(|token| token.is_stored_locally() && self.is_secondary_server()) {
            let details = Arc::make_mut(token).details.iter_mut();
            let unnamed = details.filter_map(|details| details.local_to.as_mut()).filter(|name| name.is_empty());
            unnamed.for_each(|name| name.clone_from(&self.cx.config.datacenter));
        }
    }
}
