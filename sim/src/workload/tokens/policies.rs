//! Generates random changes to policies, roles and the tokens that link to them. Also tracks the wall clocks, which
//! determine when tokens expire.

use std::collections::BTreeMap;

use lictor_core::api::acl::{Change, Grants, Link, Policy, Role, RuleSet, Token, TokenSpec};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use uuid::Uuid;

use super::draw_rule;
use crate::check::acl::written_for_policy;
use crate::kernel::World;
use crate::kernel::rng::RngExt as _;

/// The names used for both policies and roles.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// An upper bound on how far a clock drifts between two observations.
const MARGIN: Duration = Duration::from_secs(1);

/// Generates a change. If the change is for an existing token, `secret` selects that token.
pub(super) fn draw_change(rng: &mut Rng, world: &World, secret: &str, number: u64) -> Change {
    let (model, description) = (&world.record.model, format!("of {number}"));
    let (policies, roles) = (&model.tokens.policies, &model.tokens.roles);
    let accessor = model.tokens.token(secret, model.applied()).map_or(Uuid::max(), Token::accessor);
    let grants = Grants { policies: draw_links(rng, policies), roles: draw_links(rng, roles), ..Grants::default() };
    let name = (*rng.pick(&NAMES)).to_owned();
    match rng.below(24) {
        0 => Change::Bootstrap { secret: String::new() },
        1 => Change::DeleteToken(accessor),
        2 => Change::CloneToken { accessor, description },
        3 => Change::DeletePolicy(id_of(policies, &name)),
        4..6 => Change::DeleteRole(id_of(roles, &name)),
        6..10 => Change::SetRole(Role {
            id: id_of(roles, &name),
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
            let rules: Vec<_> = (0..rng.between(1, 4)).map(|_| draw_rule(rng)).collect();
            let rules = RuleSet::new(written_for_policy(&rules, number), Vec::new());
            // Occasionally try to give a policy the name of another policy.
            let id = id_of(policies, if rng.one_in(8) { NAMES[0] } else { &name });
            Change::SetPolicy(Policy { id, name, rules, ..Policy::default() })
        }
    }
}

/// Returns the ID of the policy or role named `name`, or the nil UUID if there is none.
fn id_of<T>(table: &BTreeMap<Uuid, (String, T)>, name: &str) -> Uuid {
    table.iter().find(|(_, (known, _))| known == name).map(|(id, _)| *id).unwrap_or_default()
}

fn draw_links<T>(rng: &mut Rng, table: &BTreeMap<Uuid, (String, T)>) -> Vec<Link> {
    table.values().filter(|_| rng.one_in(2)).map(|(name, _)| Link { id: Uuid::nil(), name: name.clone() }).collect()
}

/// The earliest and latest wall-clock time at which the simulation started, according to the agents' clocks. Each clock
/// reading gives one estimate: the reading minus the elapsed simulation time.
#[derive(Debug, Default)]
pub(super) struct WallClocks(Option<(Duration, Duration)>);

impl WallClocks {
    /// Reads the clocks of all running agents.
    pub(super) fn observe(&mut self, world: &World) {
        let now = world.now();
        let times = (0..world.host_count())
            .filter_map(|host| world.agent(host)?.time_of_day(world.hosts[host].clock.local(now)));
        for began in times.map(|time| time.saturating_sub(now.since(Instant::ZERO))) {
            self.0 = Some(self.0.map_or((began, began), |(earliest, latest)| (earliest.min(began), latest.max(began))));
        }
    }

    /// Returns whether all clocks agree that a token has expired at simulation time `at`.
    pub(super) fn has_expired(&self, token: &Token, at: Instant) -> bool {
        token
            .expires()
            .zip(self.0)
            .is_some_and(|(expires, (earliest, _))| earliest + at.since(Instant::ZERO) >= expires + MARGIN)
    }

    /// Returns whether `token` may have expired by simulation time `at`, according to the wall clock that is furthest
    /// ahead.
    pub(super) fn may_have_expired(&self, token: &Token, at: Instant) -> bool {
        token
            .expires()
            .zip(self.0)
            .is_some_and(|(expires, (_, latest))| latest + at.since(Instant::ZERO) + MARGIN >= expires)
    }
}
