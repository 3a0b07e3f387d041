//! Answers whether a token has a permission, and why.

use uuid::Uuid;

use crate::agent::Agent;
use crate::api::acl::{Decision, Token};
use crate::api::{Error, Reply, Response};
use crate::rules::acl::{Access, Authority, Basis, Rule};
use crate::state::authorize;

/// The maximum number of sources that a decision names.
const ORIGINS: usize = 16;

impl Agent {
    /// Decides whether the token with this accessor, or else the caller, has the permission `wanted`. `secret` is the
    /// caller's token.
    pub(super) fn check_access(&self, caller: &Authority, secret: &str, token: Option<Uuid>, wanted: &Rule) -> Reply {
        wanted.validate().map_err(Error::Invalid)?;
        let config = &self.cx.config;
        let mut decision = match token.filter(|_| config.acl.is_on()) {
            None => self.decide(caller, secret, wanted),
            Some(accessor) => {
                let token = self.stored_token(accessor)?;
                let authority = self.store.authority_in(authorize::scope(config), Some(&token.id));
                let authority = authority.map(|authority| authority.enforcing(config.acl.enforced));
                match authority.and_then(|authority| authorize::unless_expired(config, self.cx.now, authority)) {
                    Ok(authority) => self.decide(&authority, &token.id, wanted),
                    Err(_) => Decision {
                        is_allowed: false,
                        basis: Basis::InvalidToken,
                        origins: Vec::new(),
                        accessor: Some(accessor),
                        label: token.label(),
                    },
                }
            }
        };
        if caller.acl_access() < Access::Read {
            redact(&mut decision);
        }
        decision.origins.truncate(ORIGINS);
        Ok(Response::Decision(Box::new(decision)))
    }

    /// Returns a token whose record in this server's store is current.
    fn stored_token(&self, accessor: Uuid) -> Result<&Token, Error> {
        let has_all = authorize::keeps_tokens(&self.cx.config) || self.has_current_replica();
        match self.store.token_by_accessor(accessor) {
            Some(token) if has_all => Ok(token),
            None if has_all => Err(Error::NoSuchAclRecord),
            _ => Err(Error::Invalid(format!(
                "the datacenter {} has no current replica of the tokens, so it can check only the token that sends the \
                 request",
                self.cx.config.datacenter
            ))),
        }
    }

    fn has_current_replica(&self) -> bool {
        self.token_sources().replica.is_some() && self.store.has_replicated_policies() && !self.has_stale_replica()
    }

    fn decide(&self, authority: &Authority, secret: &str, wanted: &Rule) -> Decision {
        let config = &self.cx.config;
        let origins_of = |basis: &Basis| self.store.origins_of(secret, &config.datacenter, basis);
        let basis = match authority.basis(wanted) {
            _ if !config.acl.is_on() => Basis::Disabled,
            Basis::DefaultPolicy | Basis::NeedsRule if !origins_of(&Basis::Unparsable).is_empty() => Basis::Unparsable,
            basis => basis,
        };
        let holder = authority.holder();
        Decision {
            is_allowed: authority.allows(wanted),
            origins: origins_of(&basis),
            basis,
            accessor: holder.map(|holder| holder.accessor),
            label: holder.map_or_default(|holder| holder.label.clone()),
        }
    }
}

/// Removes what only `acl:read` may reveal: the token's rules, their sources, and whether any rule covers the name.
fn redact(decision: &mut Decision) {
    if matches!(decision.basis, Basis::Rule(_) | Basis::DefaultPolicy | Basis::NeedsRule) {
        decision.basis = Basis::Hidden;
    }
    decision.origins.clear();
}
