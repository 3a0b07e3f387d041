//! Computes a token's permissions. They come from the token's own rules, and from the current rules of its identities,
//! policies and roles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

use super::Tokens;
use crate::api::Error;
use crate::api::acl::{Grants, Kind, Link, RuleSet, Token, TokenDetails};
use crate::rules::acl::{Authority, BadRules, Basis, Holder, MAX_RULES_BYTES, Policy, Syntax};
use crate::state::store::size;

static EVERYTHING: LazyLock<RuleSet> = LazyLock::new(|| RuleSet::for_everything("write"));

/// The datacenter in which a token is used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Scope<'a> {
    pub(crate) datacenter: &'a str,
    /// Whether this is the primary datacenter, which stores the tokens.
    pub(crate) keeps_tokens: bool,
    /// Whether this datacenter allows requests that no rule covers.
    pub(crate) allows_by_default: bool,
}

/// A rule set together with its parsed form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::state::store) struct Parsed {
    written: RuleSet,
    /// The parsed rules, or `None` if they cannot be parsed. A token with unparsable rules allows nothing.
    policy: Option<Arc<Policy>>,
    /// Whether some rules are ignored because they refer to unknown resources.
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

    /// Returns the estimated memory of the text and of the parsed rules.
    pub(super) fn size(&self) -> u64 {
        1280 + 5 * self.written.text.len() as u64
    }

    pub(super) fn applies_in(&self, datacenter: &str) -> bool {
        self.written.applies_in(datacenter)
    }

    /// Returns whether these rules contribute the reason for a decision.
    pub(super) fn causes(&self, basis: &Basis) -> bool {
        match basis {
            Basis::Rule(rule) => self.policy.as_ref().is_some_and(|policy| policy.has_rule(rule)),
            Basis::Management => self.allows_everything,
            Basis::Unparsable => self.policy.is_none(),
            _ => false,
        }
    }
}

/// A token with its parsed rules. The rules of linked policies and roles are not included.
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

    /// Returns the estimated memory of the token. The indexes hold copies of its secret.
    pub(super) fn size(&self) -> u64 {
        let rules: u64 = self.rules.iter().map(Parsed::size).sum();
        size::of_acl_record(&*self.token) + 6 * self.token.id.len() as u64 + rules
    }

    /// Returns whether the token's rules cannot be parsed, in which case it allows nothing.
    pub(super) fn is_unparsable(&self) -> bool {
        self.rules.iter().any(|rules| rules.policy.is_none())
    }

    /// Returns whether some of the token's rules refer to unknown resources and are ignored.
    pub(super) fn has_unknown_rules(&self) -> bool {
        self.rules.iter().any(|rules| rules.has_unknown)
    }
}

/// Returns the permissions of a token that a server has already resolved. Fails in the same cases as
/// [`Tokens::authority`].
pub(crate) fn authority_of(token: &Arc<Token>, scope: Scope<'_>) -> Result<Authority, Error> {
    Tokens::default().authority(&TokenRow::of(Arc::clone(token)), scope)
}

/// Returns the parse error of a token's rules, or `None` if they are valid.
pub(crate) fn flaw_of(token: &Token) -> Option<BadRules> {
    Policy::parse_as(&token.rules, token.syntax).err().filter(|_| token.kind == Kind::Client)
}

impl Tokens {
    /// Returns all rules of a token, regardless of the datacenters in which they apply.
    fn rules_of<'a>(&'a self, row: &'a TokenRow) -> impl Iterator<Item = &'a Parsed> + Clone {
        let grants = row.token.details.iter().map(|details| &details.grants);
        let roles = grants.clone().flat_map(|grants| &grants.roles).filter_map(|link| self.roles.get(link.id));
        let links = grants.chain(roles.clone().map(|role| &role.record.grants)).flat_map(|grants| &grants.policies);
        let mut ids: Vec<_> = links.map(|link| link.id).collect();
        if ids.len() > 1 {
            // Several roles may share a policy. Count each policy once.
            let mut seen = BTreeSet::new();
            ids.retain(|id| seen.insert(*id));
        }
        let of_policies = ids.into_iter().filter_map(|id| self.policies.get(id)).flat_map(|policy| policy.rules.iter());
        row.rules.iter().chain(roles.flat_map(|role| role.rules.iter())).chain(of_policies)
    }

    /// Returns a token's permissions, without checking its expiry. Fails if the token is local to another datacenter.
    pub(super) fn authority(&self, row: &TokenRow, scope: Scope<'_>) -> Result<Authority, Error> {
        let is_original = |details: &TokenDetails| details.stored_locally && details.resolved.is_none();
        let is_here = |only: &str| match only {
            "" => scope.keeps_tokens || row.token.details.as_deref().is_some_and(is_original),
            only => only == scope.datacenter,
        };
        if !row.token.details.as_ref().and_then(|details| details.local_to.as_deref()).is_none_or(is_here) {
            return Err(Error::UnknownToken);
        }

        // Every request takes this path, so the policies and roles are looked up only once.
        let rules: Vec<_> = self.rules_of(row).filter(|rules| rules.applies_in(scope.datacenter)).collect();
        let authority = if allow_everything(rules.iter().copied()) {
            Authority::everything()
        } else if let Some(policies) = rules.into_iter().map(|rules| rules.policy.clone()).collect() {
            Authority::combined(policies, scope.allows_by_default)
        } else {
            Authority::combined(Vec::new(), false)
        };
        Ok(authority.held_by(Arc::clone(&row.holder)))
    }

    /// Returns all replicated tokens in [resolved](Self::resolved) form. If several tokens link to the same policies
    /// and roles, those rules are merged only once.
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

    /// Returns an equivalent token with the rules of its policies and roles inlined. Servers send this form to other
    /// agents, and Consul 0.7 endpoints return it.
    ///
    /// Agents older than protocol 9 read only `kind` and `rules`, so they cannot limit a rule to certain datacenters.
    /// These two fields therefore grant only the permissions that the token has in every datacenter.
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

/// Returns whether the rule sets in `all` amount to a management token. There must be at least one set, and every set
/// must allow everything, because any other rule could deny access.
fn allow_everything<'a>(mut all: impl Iterator<Item = &'a Parsed>) -> bool {
    all.next().is_some_and(|first| first.allows_everything) && all.all(|rules| rules.allows_everything)
}

/// Merges several rule sets and returns the result as rule text. A permission is kept only if it applies in every
/// datacenter. Returns `None` if a rule is unparsable or the text is too long for a token.
fn merged<'a>(all: impl Iterator<Item = &'a Parsed>) -> Option<String> {
    let mut merged = Policy::default();
    for rules in all {
        let policy = Policy::clone(rules.policy.as_ref()?);
        merged.merge(if rules.written.datacenters.is_empty() { policy } else { policy.restrictions() });
    }
    Some(merged.to_rules()).filter(|text| text.len() <= MAX_RULES_BYTES)
}
