//! Generates random changes to policies, roles and the tokens that link to them.

use lictor_core::api::acl::{Change, Grants, Link, Policy, Role, RuleSet, Token, TokenSpec};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::acl::Tables;
use uuid::Uuid;

use super::draw_rules;
use crate::kernel::rng::RngExt as _;

/// The names used for both policies and roles.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Generates a change. If the change is for an existing token, `secret` selects that token.
pub(super) fn draw_change(rng: &mut Rng, tables: &Tables, secret: &str, number: u64) -> Change {
    let description = format!("of {number}");
    let accessor = tables.token(secret).map_or(Uuid::max(), Token::accessor);
    let mut links = |find: fn(&Tables, &str) -> Option<Uuid>| {
        let names = NAMES.into_iter().filter(|name| find(tables, name).is_some() && rng.one_in(2));
        names.map(|name| Link { id: Uuid::nil(), name: name.to_owned() }).collect()
    };
    let grants =
        Grants { policies: links(Tables::policy_named), roles: links(Tables::role_named), ..Grants::default() };
    let name = (*rng.pick(&NAMES)).to_owned();
    match rng.below(24) {
        0 => Change::Bootstrap { secret: String::new() },
        1 => Change::DeleteToken(accessor),
        2 => Change::CloneToken { accessor, description },
        3 => Change::DeletePolicy(tables.policy_named(&name).unwrap_or_default()),
        4..6 => Change::DeleteRole(tables.role_named(&name).unwrap_or_default()),
        6..10 => Change::SetRole(Role {
            id: tables.role_named(&name).unwrap_or_default(),
            name,
            grants: Grants { roles: Vec::new(), ..grants },
            ..Role::default()
        }),
        10..13 => Change::UpdateToken(TokenSpec { accessor, description, grants, ..TokenSpec::default() }),
        13..17 => {
            let ttl = rng.one_in(2).then(|| Duration::from_millis(rng.between(200, 4_000)));
            Change::CreateToken(TokenSpec { description, grants, ttl, ..TokenSpec::default() })
        }
        _ => {
            let rules = RuleSet::new(draw_rules(rng, true), Vec::new());
            // Occasionally try to give a policy the name of another policy.
            let id = tables.policy_named(if rng.one_in(8) { NAMES[0] } else { &name }).unwrap_or_default();
            Change::SetPolicy(Policy { id, name, rules, ..Policy::default() })
        }
    }
}
