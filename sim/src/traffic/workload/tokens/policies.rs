//! Generates random changes to policies, roles and the tokens that link to them.

use lictor_core::api::acl::{
    Change, Grants, Link, NodeIdentity, Policy, Role, RuleSet, ServiceIdentity, Syntax, Token, TokenSpec,
};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::acl::Tables;
use lictor_model::acl::validation::DATACENTER;
use uuid::Uuid;

use super::draw_rules;
use crate::traffic::workload::records::{any_case, text};
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

/// The names used for both policies and roles.
const NAMES: [&str; 3] = ["a", "b", "c"];

/// The datacenters to which a policy or an identity may be limited. Only the first one runs this workload.
const DATACENTERS: [&str; 2] = [DATACENTER, "dc2"];

/// Generates a change. If the change is for an existing token, `secret` selects that token.
pub(super) fn draw_change(rng: &mut Rng, world: &World, secret: &str, number: u64) -> Change {
    let draw = Draw {
        description: if rng.one_in(8) { String::new() } else { format!("of {number}") },
        rng,
        tables: &world.record.model.latest().acl,
        time_of_day: world.hosts[0].time_of_day(world.now()),
        may_limit: world.plan.datacenter.is_none(),
    };
    draw.change(secret)
}

/// The generator of one change.
struct Draw<'a> {
    rng: &'a mut Rng,
    tables: &'a Tables,
    description: String,
    time_of_day: Duration,
    /// Whether tokens and policies may be limited to datacenters. An old agent grants only the permissions that a token
    /// has in every datacenter, and the model does not predict these denials.
    may_limit: bool,
}

impl Draw<'_> {
    fn change(mut self, secret: &str) -> Change {
        let tables = self.tables;
        let stored = tables.token(secret);
        let accessor = stored.map_or(Uuid::max(), Token::accessor);
        let name = text(self.rng, &NAMES);
        match self.rng.below(24) {
            0 => Change::Bootstrap { secret: self.new_secret() },
            1 => Change::DeleteToken(accessor),
            2 => Change::CloneToken { accessor, description: self.description },
            3 => Change::DeletePolicy(tables.policy_named(&name).unwrap_or_default()),
            4..6 => Change::DeleteRole(tables.role_named(&name).unwrap_or_default()),
            6..10 => Change::SetRole(self.role(name)),
            10..13 => Change::UpdateToken(self.updated_token(accessor, stored)),
            13..17 => Change::CreateToken(self.new_token(secret)),
            _ => Change::SetPolicy(self.policy(name)),
        }
    }

    /// Returns a fresh secret, or an empty one for the leader to replace.
    fn new_secret(&mut self) -> String {
        if self.rng.one_in(2) { self.rng.uuid().to_string() } else { String::new() }
    }

    fn datacenters(&mut self) -> Vec<String> {
        let count = if self.may_limit { *self.rng.pick(&[0, 0, 0, 0, 1, 2]) } else { 0 };
        (0..count).map(|_| text(self.rng, &DATACENTERS)).collect()
    }

    /// Generates links to existing records, by ID or by name.
    fn links(&mut self, find: fn(&Tables, &str) -> Option<Uuid>) -> Vec<Link> {
        let mut links = Vec::new();
        for name in NAMES {
            let Some(id) = find(self.tables, name) else { continue };
            match self.rng.below(4) {
                0 => links.push(id.into()),
                1 => links.push(Link { id: Uuid::nil(), name: any_case(self.rng, name) }),
                _ => {}
            }
        }
        links
    }

    fn grants(&mut self) -> Grants {
        let mut grants = Grants {
            policies: self.links(Tables::policy_named),
            roles: self.links(Tables::role_named),
            ..Grants::default()
        };
        for _ in 0..*self.rng.pick(&[0, 0, 0, 1, 2]) {
            grants.services.push(ServiceIdentity { name: text(self.rng, &NAMES), datacenters: self.datacenters() });
        }
        for _ in 0..*self.rng.pick(&[0, 0, 0, 1, 2]) {
            grants.nodes.push(NodeIdentity { name: text(self.rng, &NAMES), datacenter: text(self.rng, &DATACENTERS) });
        }
        grants
    }

    fn role(mut self, name: String) -> Role {
        let mut grants = self.grants();
        // A role that links to roles must be refused.
        if !self.rng.one_in(10) {
            grants.roles.clear();
        }
        let id = self.tables.role_named(&name).unwrap_or_default();
        Role { id, name, description: self.description, grants, ..Role::default() }
    }

    fn policy(mut self, name: String) -> Policy {
        let mut rules = RuleSet::new(draw_rules(self.rng, true), self.datacenters());
        if self.may_limit && self.rng.one_in(2) {
            rules.syntax = Syntax::POLICY_LAST_WINS;
        }
        // Occasionally try to give a policy the name of another policy.
        let id = self.tables.policy_named(if self.rng.one_in(8) { NAMES[0] } else { &name }).unwrap_or_default();
        Policy { id, name, description: self.description, rules, ..Policy::default() }
    }

    /// Generates a token. A few tokens reuse `known`, a secret that may be taken, revoked or malformed.
    fn new_token(mut self, known: &str) -> TokenSpec {
        let lifetime = Duration::from_millis(self.rng.between(200, 4_000));
        let is_local = self.may_limit && self.rng.one_in(5);
        TokenSpec {
            accessor: if self.rng.one_in(2) { self.rng.uuid() } else { Uuid::nil() },
            secret: if self.rng.one_in(10) { known.to_owned() } else { self.new_secret() },
            grants: self.grants(),
            local_to: is_local.then(|| text(self.rng, &["", DATACENTER])),
            // A token with both of these must be refused.
            expires: self.rng.one_in(5).then_some(self.time_of_day + lifetime),
            ttl: self.rng.one_in(3).then_some(lifetime),
            description: self.description,
            ..TokenSpec::default()
        }
    }

    /// Generates an update. It omits or repeats each immutable field, and occasionally tries to change one.
    fn updated_token(mut self, accessor: Uuid, stored: Option<&Token>) -> TokenSpec {
        let repeated = stored.filter(|_| self.rng.one_in(2));
        let mut token = TokenSpec {
            accessor,
            secret: repeated.map_or_default(|token| token.id.clone()),
            grants: self.grants(),
            local_to: stored.and_then(|token| token.details.as_ref()?.local_to.clone()),
            expires: repeated.and_then(Token::expires),
            description: self.description,
            ..TokenSpec::default()
        };
        match self.rng.below(20) {
            0 => token.secret = self.rng.uuid().to_string(),
            1 => token.expires = Some(self.time_of_day),
            2 => token.ttl = Some(Duration::from_secs(1)),
            3 => token.local_to = None,
            _ => {}
        }
        token
    }
}
