//! Generates changes and queries of tokens, policies and roles. Each field is chosen independently, and is sometimes
//! invalid.

use lictor_core::api::Error;
use lictor_core::api::acl::{
    ANONYMOUS, Change, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Kind, Link, NewToken, NodeIdentity, Policy, Query,
    Request, Role, RuleSet, ServiceIdentity, Spelling, Syntax, Token, TokenSpec,
};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use uuid::Uuid;

use super::changes::BOOTSTRAP_NAME;
use super::validation::{DATACENTER, INVALID_RULES, LIFETIME};
use super::{Tables, rows};
use crate::random::RngExt as _;

/// The limit on the number of tokens. If there are more, clients delete tokens instead of creating them.
const MAX_TOKENS: usize = 7;

/// Returns the secret of the oldest management token. The generated requests never change that token.
#[must_use]
pub fn root(tables: &Tables) -> Option<&str> {
    let managers = rows(&tables.tokens).filter(|token| token.kind == Kind::Management || token.name == BOOTSTRAP_NAME);
    managers.min_by_key(|token| token.create_index).map(|token| &*token.id)
}

/// A generator of requests.
#[derive(Debug)]
pub struct Requests<'a> {
    rng: &'a mut Rng,
    /// The latest tables. Another client may change them before the request arrives.
    tables: &'a Tables,
    /// The simulated wall-clock time. An agent's clock differs from this time only after a clock fault.
    time_of_day: Duration,
}

impl<'a> Requests<'a> {
    /// Creates a generator whose requests mostly refer to the records in `tables`.
    pub const fn new(rng: &'a mut Rng, tables: &'a Tables, time_of_day: Duration) -> Self {
        Self { rng, tables, time_of_day }
    }

    /// Generates a change other than a bootstrap.
    pub fn change(&mut self) -> Change {
        match self.rng.below(20) {
            0..7 if self.tables.tokens.len() > MAX_TOKENS => Change::DeleteToken(self.accessor()),
            0..6 => Change::CreateToken(self.new_token()),
            6 => Change::CloneToken { accessor: self.accessor(), description: self.description() },
            7..10 => Change::UpdateToken(self.updated_token()),
            10 => Change::DeleteToken(self.accessor()),
            11..15 => Change::SetPolicy(self.policy()),
            15 => Change::DeletePolicy(self.policy_id()),
            16..19 => Change::SetRole(self.role()),
            _ => Change::DeleteRole(self.role_id()),
        }
    }

    /// Generates a read of tokens, policies or roles.
    pub fn query(&mut self) -> Query {
        match self.rng.below(7) {
            0 => Query::Own(self.token().map_or_default(|token| token.id.clone())),
            1 => Query::Token(self.accessor()),
            2 => Query::Tokens {
                policy: self.rng.one_in(2).then(|| self.policy_id()),
                role: self.rng.one_in(3).then(|| self.role_id()),
            },
            3 => Query::Policy(self.policy_link()),
            4 => Query::Policies,
            5 => Query::Role(self.role_link()),
            _ => Query::Roles { policy: self.rng.one_in(2).then(|| self.policy_id()) },
        }
    }

    /// Generates an invalid request to the legacy API, and returns it with the expected error.
    pub fn invalid_legacy(&mut self) -> (Request, Error) {
        let set = |id: &str, kind: &str| {
            Request::Set(NewToken { id: id.to_owned(), kind: kind.to_owned(), ..NewToken::default() })
        };
        match self.rng.below(3) {
            0 => (set(["allow", "deny", "manage"][self.rng.below(3) as usize], "client"), Error::RootStays),
            1 => (set("legacy", "manager"), Error::BadTokenKind),
            _ => (Request::Destroy { id: ANONYMOUS.to_owned() }, Error::AnonymousStays),
        }
    }

    /// Generates the secret of a new token.
    pub fn secret(&mut self) -> String {
        match self.rng.below(20) {
            0 => "no UUID".to_owned(),
            1 => self.rng.uuid().simple().to_string(),
            2..10 => self.new_id().to_string(),
            _ => String::new(),
        }
    }

    /// Generates an ID for a new token. Some IDs are reserved, or collide with another token's secret or accessor.
    fn new_id(&mut self) -> Uuid {
        match self.rng.below(12) {
            0 | 1 => Uuid::from_u128(*self.rng.pick(&[0xff, 0x100])),
            2 => self.accessor(),
            3 => self.token().and_then(|token| token.id.parse().ok()).unwrap_or_else(|| self.rng.uuid()),
            _ => self.rng.uuid(),
        }
    }

    fn is_rare(&mut self) -> bool {
        self.rng.one_in(15)
    }

    /// Picks a random item, or occasionally returns `None`.
    fn one_of<T: Copy>(&mut self, items: impl Iterator<Item = T>) -> Option<T> {
        let items: Vec<T> = items.collect();
        (!items.is_empty() && !self.is_rare()).then(|| *self.rng.pick(&items))
    }

    /// Picks a random token other than the management token that the clients use.
    fn token(&mut self) -> Option<&'a Token> {
        let tables = self.tables;
        self.one_of(rows(&tables.tokens).filter(|token| Some(&*token.id) != root(tables)))
    }

    fn accessor(&mut self) -> Uuid {
        self.token().map_or_else(|| self.rng.uuid(), Token::accessor)
    }

    fn policy_id(&mut self) -> Uuid {
        self.one_of(self.tables.policies.keys().copied()).unwrap_or_else(|| self.rng.uuid())
    }

    fn role_id(&mut self) -> Uuid {
        self.one_of(self.tables.roles.keys().copied()).unwrap_or_else(|| self.rng.uuid())
    }

    /// Generates a link to a record, either by ID or by the record's name in uppercase.
    fn link(&mut self, id: Uuid, name: Option<&String>) -> Link {
        if self.rng.one_in(2) {
            return id.into();
        }
        // The fallback name may be one that the record had before it was renamed.
        Link { id: Uuid::nil(), name: name.map_or_else(|| self.name(10), |name| name.to_uppercase()) }
    }

    fn policy_link(&mut self) -> Link {
        let id = self.policy_id();
        self.link(id, self.tables.policies.get(&id).map(|policy| &policy.name))
    }

    fn role_link(&mut self) -> Link {
        let id = self.role_id();
        self.link(id, self.tables.roles.get(&id).map(|role| &role.name))
    }

    /// Generates a name for an ACL record or an identity. The names come from a small set, so that collisions are
    /// frequent.
    fn name(&mut self, longest: usize) -> String {
        match self.rng.below(40) {
            0 => (*self.rng.pick(&["", "a b", "é"])).to_owned(),
            1 => "a.b".to_owned(),
            4 => (*self.rng.pick(&["team/app", "team/app", "/app", "a/b/c", "builtin/own"])).to_owned(),
            2 | 3 => "n".repeat(longest + self.rng.below(2) as usize),
            _ => (*self.rng.pick(&["web", "web", "Web", "db_1", "Global-Management"])).to_owned(),
        }
    }

    fn description(&mut self) -> String {
        if self.rng.one_in(4) { String::new() } else { format!("text {}", self.rng.below(1_000)) }
    }

    fn several<T>(&mut self, mut draw: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..*self.rng.pick(&[0, 0, 0, 1, 2, 3])).map(|_| draw(self)).collect()
    }

    fn datacenters(&mut self) -> Vec<String> {
        self.several(|this| (*this.rng.pick(&[DATACENTER, "dc2", "dc3"])).to_owned())
    }

    fn grants(&mut self, has_roles: bool) -> Grants {
        Grants {
            policies: self.several(Self::policy_link),
            roles: if has_roles { self.several(Self::role_link) } else { Vec::new() },
            services: self.several(|this| ServiceIdentity { name: this.name(256), datacenters: this.datacenters() }),
            nodes: self.several(|this| {
                let datacenter = if this.is_rare() { "" } else { *this.rng.pick(&[DATACENTER, "dc2"]) };
                NodeIdentity { name: this.name(256), datacenter: datacenter.to_owned() }
            }),
        }
    }

    fn new_token(&mut self) -> TokenSpec {
        let ((shortest, longest), step, now) = (LIFETIME, Duration::from_nanos(1), self.time_of_day);
        let ttls = [shortest.saturating_sub(step), shortest, shortest * 8, longest, longest + step];
        let times = [Duration::ZERO, now, now + shortest * 8, now + longest / 2, now + longest * 2];
        let accessor = if self.rng.one_in(2) { Uuid::nil() } else { self.new_id() };
        let mut spelling = Spelling::default();
        if self.rng.one_in(4) {
            spelling.accessor = accessor.to_string().to_uppercase();
        }
        TokenSpec {
            accessor,
            secret: if self.is_rare() { accessor.to_string() } else { self.secret() },
            description: self.description(),
            grants: self.grants(!self.tables.roles.is_empty()),
            local_to: self.rng.one_in(4).then(|| (*self.rng.pick(&["", DATACENTER])).to_owned()),
            expires: self.rng.one_in(4).then(|| *self.rng.pick(&times)),
            ttl: self.rng.one_in(4).then(|| *self.rng.pick(&ttls)),
            spelling,
            ..TokenSpec::default()
        }
    }

    fn updated_token(&mut self) -> TokenSpec {
        let (before, other) = (self.token().cloned().unwrap_or_default(), self.new_token());
        let is_local = before.details.as_ref().is_some_and(|details| details.local_to.is_some());
        let secrets = [String::new(), before.id.clone()];
        TokenSpec {
            accessor: before.accessor(),
            secret: if self.is_rare() { self.rng.uuid().to_string() } else { self.rng.pick(&secrets).clone() },
            local_to: (is_local != self.is_rare()).then(|| DATACENTER.to_owned()),
            expires: if self.is_rare() { Some(self.time_of_day) } else { *self.rng.pick(&[None, before.expires()]) },
            ttl: self.is_rare().then_some(LIFETIME.0),
            ..other
        }
    }

    fn policy(&mut self) -> Policy {
        let id = if self.rng.one_in(2) { Uuid::nil() } else { self.policy_id() };
        let text = match self.rng.below(12) {
            0 => INVALID_RULES.to_owned(),
            1..10 if id == GLOBAL_MANAGEMENT => Policy::global_management().rules.text,
            1..10 if id == GLOBAL_READ_ONLY => Policy::global_read_only().rules.text,
            number => format!("key \"{}\" {{ policy = \"read\" }}", number % 2),
        };
        let syntax = *self.rng.pick(&[Syntax::POLICY, Syntax::POLICY_LAST_WINS]);
        let rules = RuleSet { text, syntax, datacenters: self.datacenters() };
        // Use the built-in policy's indexes, because the store must ignore the indexes in a request.
        Policy { id, name: self.name(128), description: self.description(), rules, ..Policy::global_management() }
    }

    fn role(&mut self) -> Role {
        let (id, has_roles) = (if self.rng.one_in(2) { Uuid::nil() } else { self.role_id() }, self.is_rare());
        Role {
            id,
            name: self.name(256),
            description: self.description(),
            grants: self.grants(has_roles),
            ..Role::default()
        }
    }
}
