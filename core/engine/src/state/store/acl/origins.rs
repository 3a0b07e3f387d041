//! Finds the policies, roles and identities from which a token's rules come.

use super::rules::Parsed;
use crate::api::acl::{Grants, Origin, OriginKind};
use crate::rules::acl::Basis;
use crate::state::store::Store;

impl Store {
    /// Returns the sources of a token's rules in `datacenter` that contribute `basis`. The result is sorted. It is empty
    /// if the store lacks the token or its links.
    pub(crate) fn origins_of(&self, secret: &str, datacenter: &str, basis: &Basis) -> Vec<Origin> {
        let tokens = &self.tokens;
        let Some(row) = tokens.get(secret) else { return Vec::new() };
        let details = row.token.details.as_deref();
        if details.is_some_and(|details| details.resolved.is_some()) {
            return Vec::new();
        }

        let mut origins = Vec::new();
        let mut add = |grants: &Grants, own_rules: &[Parsed], role: Option<&String>| {
            // A record's own rules are those of its identities, followed by those of a legacy token.
            let own = grants.identities().chain([Origin::new(OriginKind::Token, "")]).zip(own_rules);
            let policies = grants.policies.iter().filter_map(|link| tokens.policies.get(link.id));
            let linked = policies.flat_map(|policy| {
                policy.rules.iter().map(move |rules| (Origin::new(OriginKind::Policy, &policy.record.name), rules))
            });
            let found = own.chain(linked).filter(|(_, rules)| rules.applies_in(datacenter) && rules.causes(basis));
            origins.extend(found.map(|(origin, _)| Origin { role: role.cloned(), ..origin }));
        };
        let no_grants = Grants::default();
        let grants = details.map_or(&no_grants, |details| &details.grants);
        add(grants, &row.rules, None);
        for role in grants.roles.iter().filter_map(|link| tokens.roles.get(link.id)) {
            add(&role.record.grants, &role.rules, Some(&role.record.name));
        }
        origins.sort();
        origins
    }
}
