//! What a token allows: its own rules, and those of its identities, policies and roles as they are at that moment.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use super::Tokens;
use crate::api::Error;
use crate::api::acl::{Grants, Kind, Link, RuleSet, Token, TokenDetails};
use crate::rules::acl::{Authority, BadRules, Holder, MAX_RULES_BYTES, Policy, Syntax};

static EVERYTHING: LazyLock<RuleSet> = LazyLock::new(|| RuleSet::for_everything("write"));

/// The datacenter in which a token is used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) datacenter: &'a str,
    /// Whether it is the one that keeps the tokens.
    pub(crate) keeps_tokens: bool,
    /// Whether what no rule is about is allowed there.
    pub(crate) allows_by_default: bool,
}

/// Rules with what they mean.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Parsed {
    written: RuleSet,
    /// `None` if they cannot be read: then a token that has them allows nothing.
    policy: Option<Arc<Policy>>,
    /// Whether some of them count as absent.
    has_unknown: bool,
    allows_everything: bool,
}

impl Parsed {
    pub(super) fn of(written: RuleSet) -> Self {
        let (policy, has_unknown) = Policy::parse_stored(&written.text, written.syntax).ok().unzip();
        let allows_everything = written == *EVERYTHING;
        Self { written, policy: policy.map(Arc::new), has_unknown: has_unknown == Some(true), allows_everything }
    }

    pub(super) fn everything() -> Self {
        Self::of(EVERYTHING.clone())
    }

    fn holds_in(&self, datacenter: &str) -> bool {
        let only = &self.written.datacenters;
        only.is_empty() || only.iter().any(|name| name.eq_ignore_ascii_case(datacenter))
    }
}

/// A token with the rules that it has by itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TokenRow {
    pub(super) token: Arc<Token>,
    pub(super) rules: Arc<[Parsed]>,
    holder: Arc<Holder>,
}

impl TokenRow {
    pub(super) fn of(token: Arc<Token>) -> Self {
        let details = token.details.as_deref();
        let written = details.and_then(|details| details.resolved.clone()).unwrap_or_else(|| {
            let own = match token.kind {
                Kind::Management => EVERYTHING.clone(),
                Kind::Client => RuleSet { text: token.rules.clone(), syntax: token.syntax, datacenters: Vec::new() },
            };
            let identities = details.into_iter().flat_map(|details| details.grants.identity_rules());
            identities.chain([own]).filter(|rules| !rules.text.is_empty()).collect()
        });
        let holder = Arc::new(Holder { label: token.label(), accessor: token.accessor(), expires: token.expires() });
        Self { rules: written.into_iter().map(Parsed::of).collect(), token, holder }
    }

    /// Returns whether it allows nothing, as its rules cannot be read.
    pub(super) fn is_useless(&self) -> bool {
        self.rules.iter().any(|rules| rules.policy.is_none())
    }

    /// Returns whether some of its rules count as absent.
    pub(super) fn is_misunderstood(&self) -> bool {
        self.rules.iter().any(|rules| rules.has_unknown)
    }
}

/// Returns what a token allows of which a server has told. It fails as [`Tokens::authority`] does.
pub(crate) fn authority_of(token: &Arc<Token>, scope: Scope<'_>) -> Result<Authority, Error> {
    Tokens::default().authority(&TokenRow::of(Arc::clone(token)), scope)
}

/// Returns why the rules of a token cannot be read; `None` if they can.
pub(crate) fn flaw_of(token: &Token) -> Option<BadRules> {
    Policy::parse_as(&token.rules, token.syntax).err().filter(|_| token.kind == Kind::Client)
}

impl Tokens {
    /// Returns all rules of a token, in whichever datacenters they hold.
    fn rules_of<'a>(&'a self, row: &'a TokenRow) -> impl Iterator<Item = &'a Parsed> + Clone {
        let grants = row.token.details.iter().map(|details| &details.grants);
        let roles = grants.clone().flat_map(|grants| &grants.roles).filter_map(|link| self.roles.get(link.id));
        let links = grants.chain(roles.clone().map(|role| &role.record.grants)).flat_map(|grants| &grants.policies);
        // Several roles may share a policy, which counts once.
        let mut seen = BTreeSet::new();
        let ids: Vec<_> = links.map(|link| link.id).filter(|id| seen.insert(*id)).collect();
        let of_policies = ids.into_iter().filter_map(|id| self.policies.get(id)).flat_map(|policy| policy.rules.iter());
        row.rules.iter().chain(roles.flat_map(|role| role.rules.iter())).chain(of_policies)
    }

    /// Returns what a token allows until it expires. Fails if it is local to another datacenter.
    pub(super) fn authority(&self, row: &TokenRow, scope: Scope<'_>) -> Result<Authority, Error> {
        let is_original = |details: &TokenDetails| details.stored_locally && details.resolved.is_none();
        let is_here = |only: &str| match only {
            "" => scope.keeps_tokens || row.token.details.as_deref().is_some_and(is_original),
            only => only == scope.datacenter,
        };
        if !row.token.details.as_ref().and_then(|details| details.local_to.as_deref()).is_none_or(is_here) {
            return Err(Error::UnknownToken);
        }
        let rules = self.rules_of(row).filter(|rules| rules.holds_in(scope.datacenter));
        let authority = if allow_everything(rules.clone()) {
            Authority::everything()
        } else if let Some(policies) = rules.map(|rules| rules.policy.clone()).collect() {
            Authority::combined(policies, scope.allows_by_default)
        } else {
            Authority::combined(Vec::new(), false)
        };
        Ok(authority.held_by(Arc::clone(&row.holder)))
    }

    /// Returns the replicated tokens [resolved](Self::resolved). The rules of each combination of policies and roles are merged once.
    pub(super) fn all_resolved(&self) -> Vec<Arc<Token>> {
        let ids = |links: &[Link]| links.iter().map(|link| link.id).collect::<Vec<_>>();
        let mut models = BTreeMap::new();
        let resolve = |row: &TokenRow| {
            let is_linked = |details: &&TokenDetails| row.rules.is_empty() && details.grants != Grants::default();
            let Some(details) = row.token.details.as_deref().filter(is_linked) else { return self.resolved(row) };
            let key = (ids(&details.grants.policies), ids(&details.grants.roles), details.local_to.is_some());
            let model: &Arc<Token> = models.entry(key).or_insert_with(|| self.resolved(row));
            let resolved = model.details.as_ref().and_then(|details| details.resolved.clone());
            let details = Some(Box::new(TokenDetails { grants: Grants::default(), resolved, ..details.clone() }));
            let (kind, rules) = (model.kind, model.rules.clone());
            Arc::new(Token { kind, rules, syntax: Syntax::TOKEN, details, ..Token::clone(&row.token) })
        };
        self.rows.values().filter(|row| !row.token.is_stored_locally()).map(resolve).collect()
    }

    /// Returns a token that allows the same without any policies or roles: for other agents, and for requests of Consul 0.7.
    ///
    /// Whoever knows no details goes by its type and its own rules, in whatever datacenter. These allow no more than the token does in any.
    pub(super) fn resolved(&self, row: &TokenRow) -> Arc<Token> {
        let stands_alone = |details: &TokenDetails| details.grants == Grants::default() && details.local_to.is_none();
        let Some(details) = row.token.details.as_deref().filter(|details| !stands_alone(details)) else {
            return Arc::clone(&row.token);
        };
        let all = self.rules_of(row);
        let is_global = details.local_to.is_none();
        let (kind, rules) = if is_global && allow_everything(all.clone()) {
            (Kind::Management, String::new())
        } else {
            (
                Kind::Client,
                merged(all.clone()).filter(|_| is_global).unwrap_or_else(|| RuleSet::for_everything("deny").text),
            )
        };
        let resolved = Some(all.map(|rules| rules.written.clone()).collect());
        let details = Some(Box::new(TokenDetails { grants: Grants::default(), resolved, ..details.clone() }));
        Arc::new(Token { kind, rules, syntax: Syntax::TOKEN, details, ..Token::clone(&row.token) })
    }
}

/// Returns whether rules are those of a management token. Any others beside them may deny something.
fn allow_everything<'a>(mut all: impl Iterator<Item = &'a Parsed>) -> bool {
    all.next().is_some_and(|first| first.allows_everything) && all.all(|rules| rules.allows_everything)
}

/// Returns one text that allows what rules do in every datacenter; `None` if a token cannot have it.
fn merged<'a>(all: impl Iterator<Item = &'a Parsed>) -> Option<String> {
    let mut merged = Policy::default();
    for rules in all {
        let policy = Policy::clone(rules.policy.as_ref()?);
        merged.merge(if rules.written.datacenters.is_empty() { policy } else { policy.restrictions() });
    }
    Some(merged.to_rules()).filter(|text| text.len() <= MAX_RULES_BYTES)
}
