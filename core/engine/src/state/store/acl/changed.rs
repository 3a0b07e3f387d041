//! Computes the index at which a token's rules last changed. New rules can change which items the token sees in a list,
//! so the index reported for the list must advance too.

use crate::api::acl::Link;
use crate::id::Index;
use crate::state::store::Store;

impl Store {
    /// Returns the index at which a token, or one of its policies or roles, was last updated. Returns 0 if none of them
    /// was ever updated, or if the token is not in the store.
    pub(crate) fn rules_changed(&self, secret: &str) -> Index {
        let tables = &self.tokens;
        let Some(token) = self.token(secret) else { return Index(0) };
        let updated = |created: Index, modified: Index| if created == modified { Index(0) } else { modified };
        // A deleted policy or role has no index, so use the index of the table.
        let deleted = tables.policies_changed;
        let of_policy = |link: &Link| {
            let policy = tables.policies.get(link.id).map(|row| &row.record);
            policy.map_or(deleted, |policy| updated(policy.create_index, policy.modify_index))
        };
        let of_role = |link: &Link| {
            tables.roles.get(link.id).map(|row| &row.record).map_or(deleted, |role| {
                role.grants.policies.iter().map(of_policy).fold(updated(role.create_index, role.modify_index), Ord::max)
            })
        };
        let grants = token.details.iter().map(|details| &details.grants);
        let linked =
            grants.flat_map(|grants| grants.policies.iter().map(of_policy).chain(grants.roles.iter().map(of_role)));
        linked.fold(updated(token.create_index, token.modify_index), Ord::max)
    }
}
