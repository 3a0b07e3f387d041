//! Generates the random state of another cluster, with rows in every table. Also injects the inconsistencies that an
//! import must reject.

use std::collections::BTreeMap;

use lictor_core::api::acl::{
    ANONYMOUS, Grants, Kind, Link, NodeIdentity, Policy, Role, RuleSet, ServiceIdentity, Spelling, Syntax, Token,
    TokenDetails,
};
use lictor_core::api::catalog::{
    Check, HealthCheckDefinition, Meta, Node, Service, ServiceAddress, ServiceDetails, Weights,
};
use lictor_core::api::coordinate::NodeCoordinate;
use lictor_core::api::kv::Entry;
use lictor_core::api::operator::Autopilot;
use lictor_core::api::prepared::{self, Failover, Query, Template};
use lictor_core::api::session::{Behavior, CheckLists, Session, Ttl};
use lictor_core::coordinate::Coordinate;
use lictor_core::id::{Index, SessionId};
use lictor_core::rng::Rng;
use lictor_core::store::Contents;
use lictor_core::time::Duration;

use crate::world::kernel::rng::RngExt as _;

/// The name prefix of all imported nodes and keys. The cluster's own nodes and keys never have this prefix.
pub(super) const PREFIX: &str = "imported-";

/// The names of the imported services.
pub(super) const SERVICES: [&str; 2] = ["db", "web"];

/// The TTL of sessions that have one.
pub(super) const SESSION_TTL: Duration = Duration::from_secs(2);

/// An expiration time that no run reaches.
const FAR_FUTURE: Duration = Duration::from_secs(9_000_000_000);

/// Generates random but internally consistent contents for a store. Each list is sorted as the store would return it.
pub(crate) fn draw(rng: &mut Rng) -> Contents {
    // The other cluster's index may be far ahead of this cluster's, or far behind it.
    let index = Index(*rng.pick(&[1, 20, 1_000, 1 << 40]));
    let has_new_fields = !rng.one_in(4);
    Generator { rng, index, has_new_fields }.contents()
}

/// Shuffles all lists, because an import must accept rows in any order.
pub(super) fn shuffle(rng: &mut Rng, contents: &mut Contents) {
    fn reorder<T>(rng: &mut Rng, rows: &mut [T]) {
        (1..rows.len()).for_each(|last| rows.swap(last, rng.below(last as u64 + 1) as usize));
    }
    reorder(rng, &mut contents.nodes);
    reorder(rng, &mut contents.services);
    reorder(rng, &mut contents.checks);
    reorder(rng, &mut contents.coordinates);
    reorder(rng, &mut contents.sessions);
    reorder(rng, &mut contents.entries);
    reorder(rng, &mut contents.queries);
    reorder(rng, &mut contents.tokens);
    reorder(rng, &mut contents.policies);
    reorder(rng, &mut contents.roles);
}

/// Makes the store contents inconsistent in a random way, and returns a description of the defect. Returns `None` if
/// the contents have no suitable row for the chosen defect.
pub(super) fn make_inconsistent(rng: &mut Rng, all: &mut Contents) -> Option<&'static str> {
    fn repeat<T: Clone>(rows: &mut Vec<T>) -> Option<&mut T> {
        rows.push(rows.first()?.clone());
        rows.last_mut()
    }
    fn set<T>(field: &mut T, value: T, flaw: &'static str) -> &'static str {
        *field = value;
        flaw
    }
    let (late, id, missing) = (all.index.next(), rng.uuid(), "missing".to_owned());
    let invalid = *rng.pick(&[Index(0), late]);
    Some(match rng.below(33) {
        0 => repeat(&mut all.nodes).map(|_| "a node appears twice")?,
        1 => repeat(&mut all.services).map(|_| "a service appears twice")?,
        2 => repeat(&mut all.checks).map(|_| "a check appears twice")?,
        3 => repeat(&mut all.coordinates).map(|_| "a coordinate appears twice")?,
        4 => repeat(&mut all.sessions).map(|_| "a session appears twice")?,
        5 => repeat(&mut all.entries).map(|_| "a key appears twice")?,
        6 => repeat(&mut all.queries).map(|_| "a query appears twice")?,
        7 => repeat(&mut all.tokens).map(|_| "a token appears twice")?,
        8 => set(&mut repeat(&mut all.policies)?.name, missing, "two policies have the same ID"),
        9 => set(&mut repeat(&mut all.policies)?.id, id, "two policies have the same name"),
        10 => set(&mut repeat(&mut all.roles)?.id, id, "two roles have the same name"),
        11 => {
            let query = repeat(&mut all.queries).filter(|query| !query.name.is_empty())?;
            set(&mut query.id, id, "two queries have the same name")
        }
        12 => set(&mut all.services.first_mut()?.node, missing, "a service has no node"),
        13 => set(&mut all.checks.first_mut()?.node, missing, "a check has no node"),
        14 => set(&mut all.checks.first_mut()?.service_id, missing, "a check has no service"),
        15 => set(&mut all.coordinates.first_mut()?.node, missing, "a coordinate has no node"),
        16 => set(&mut all.entries.first_mut()?.session, Some(SessionId(id)), "a lock has no session"),
        17 => set(&mut all.queries.first_mut()?.session, id.to_string(), "a query has no session"),
        18 => set(&mut all.services.first_mut()?.name, String::new(), "a service has no name"),
        19 => set(&mut all.coordinates.first_mut()?.coordinate.height, f64::NAN, "a coordinate is not finite"),
        20 => set(&mut all.sessions.first_mut()?.create_index, invalid, "a session has an invalid index"),
        21 => set(&mut all.nodes.first_mut()?.create_index, invalid, "a node has an invalid index"),
        22 => set(&mut all.services.first_mut()?.modify_index, invalid, "a service has an invalid index"),
        23 => set(&mut all.checks.first_mut()?.modify_index, invalid, "a check has an invalid index"),
        24 => set(&mut all.entries.first_mut()?.create_index, invalid, "a key has an invalid create index"),
        25 => set(&mut all.entries.first_mut()?.modify_index, invalid, "a key has an invalid modify index"),
        26 => set(&mut all.queries.first_mut()?.create_index, invalid, "a query has an invalid create index"),
        27 => set(&mut all.queries.first_mut()?.modify_index, invalid, "a query has an invalid modify index"),
        28 => set(&mut all.tokens.first_mut()?.create_index, invalid, "a token has an invalid create index"),
        29 => set(&mut all.tokens.first_mut()?.modify_index, invalid, "a token has an invalid modify index"),
        30 => set(&mut all.policies.first_mut()?.create_index, invalid, "a policy has an invalid index"),
        31 => set(&mut all.roles.first_mut()?.modify_index, invalid, "a role has an invalid index"),
        _ => set(&mut all.reset_index, late, "the reset index is too high"),
    })
}

struct Generator<'a> {
    rng: &'a mut Rng,
    /// The highest index of any row.
    index: Index,
    /// Whether rows may use fields from newer protocol versions. If not, the image is encoded in an older format.
    has_new_fields: bool,
}

impl Generator<'_> {
    fn contents(&mut self) -> Contents {
        // The names use mixed case, to check that rows are sorted by their lowercase names.
        let nodes = self.some(&["a", "B", "c"], Self::node);
        let (mut services, mut coordinates) = (Vec::new(), Vec::new());
        let (mut checks, mut sessions) = (Vec::<Check>::new(), Vec::<Session>::new());
        for Node { name, .. } in &nodes {
            let own = self.some(&["api", "Backup"], |this, id| this.service(name, id));
            checks.extend(self.some(&["alive", "Busy"], |this, id| this.check(name, id, &own)));
            services.extend(own);
            coordinates.extend(self.some(&[name], Self::coordinate));
            sessions.extend(self.some(&[name], |this, node| this.session(node, &checks)));
        }
        sessions.sort_by_key(|session| session.id);
        let mut queries = self.some(&["", "first", "Second"], |this, name| this.query(name, &sessions));
        queries.sort_by_key(|query| query.id);
        let (mut policies, mut roles) = (Vec::new(), Vec::new());
        if self.is_new() {
            policies = self.some(&["built-in", "Readers", "writers"], Self::policy);
            roles = self.some(&["Admins", "users"], |this, name| this.role(name, &policies));
        }
        policies.sort_by_key(|policy| policy.id);
        roles.sort_by_key(|role| role.id);
        Contents {
            index: self.index,
            entries: self.some(&["A", "a", "a/1", "b"], |this, key| this.entry(key, &sessions)),
            tokens: self.some(&[ANONYMOUS, "first", "second"], |this, id| this.token(id, &policies, &roles)),
            reset_index: if self.is_new() { self.indexes().0 } else { Index(0) },
            autopilot: self.autopilot(),
            nodes,
            services,
            checks,
            coordinates,
            sessions,
            queries,
            policies,
            roles,
            ..Contents::default()
        }
    }

    /// Generates one row for each name in a random subset of `names`.
    fn some<T>(&mut self, names: &[&str], mut row: impl FnMut(&mut Self, &str) -> T) -> Vec<T> {
        let mut rows = Vec::new();
        for name in names {
            if self.rng.percent(60) {
                rows.push(row(self, name));
            }
        }
        rows
    }

    fn flag(&mut self) -> bool {
        self.rng.one_in(2)
    }

    /// Decides at random whether to use a field from a newer protocol version. Such fields are used rarely, so that
    /// sometimes a single field determines the version of the whole snapshot.
    fn is_new(&mut self) -> bool {
        self.has_new_fields && self.rng.one_in(3)
    }

    fn text(&mut self) -> String {
        if self.rng.one_in(4) { String::new() } else { format!("ü{}", self.rng.below(100)) }
    }

    fn list(&mut self) -> Vec<String> {
        (0..self.rng.below(3)).map(|_| self.text()).collect()
    }

    fn meta(&mut self) -> Meta {
        (0..self.rng.below(3)).map(|_| (self.text(), self.text())).collect()
    }

    fn duration(&mut self) -> Duration {
        Duration::from_nanos(self.rng.below(5_000_000_000))
    }

    /// Generates a create index and a modify index.
    fn indexes(&mut self) -> (Index, Index) {
        let modified = if self.rng.one_in(4) { self.index.0 } else { self.rng.between(1, self.index.0) };
        (Index(self.rng.between(1, modified)), Index(modified))
    }

    fn one_of<'b, T>(&mut self, rows: &'b [T]) -> Option<&'b T> {
        rows.get(self.rng.below(rows.len() as u64 + 1) as usize)
    }

    fn node(&mut self, name: &str) -> Node {
        let (create_index, modify_index) = self.indexes();
        Node {
            name: format!("{PREFIX}{name}"),
            id: if self.flag() { self.rng.uuid().to_string() } else { String::new() },
            address: format!("192.0.2.{}", self.rng.below(200)),
            tagged_addresses: self.flag().then(|| self.meta()),
            meta: self.meta(),
            create_index,
            modify_index,
        }
    }

    fn service(&mut self, node: &str, id: &str) -> Service {
        let (create_index, modify_index) = self.indexes();
        let details = self.flag().then(|| {
            let weights = Weights { passing: self.number() + 2, warning: self.number() };
            let address = |(tag, address)| (tag, ServiceAddress { address, port: 443 });
            Box::new(ServiceDetails { weights, tagged_addresses: self.meta().into_iter().map(address).collect() })
        });
        Service {
            node: node.to_owned(),
            id: id.to_owned(),
            name: (*self.rng.pick(&SERVICES)).to_owned(),
            tags: self.flag().then(|| self.list()),
            address: self.text(),
            port: self.number(),
            enable_tag_override: self.flag(),
            meta: self.meta(),
            create_index,
            modify_index,
            details,
        }
    }

    fn number(&mut self) -> i64 {
        self.rng.below(60_000).cast_signed()
    }

    fn check(&mut self, node: &str, id: &str, services: &[Service]) -> Check {
        let ((create_index, modify_index), service) = (self.indexes(), self.one_of(services));
        Check {
            node: node.to_owned(),
            id: id.to_owned(),
            name: self.text(),
            status: (*self.rng.pick(&["passing", "warning", "critical"])).to_owned(),
            notes: self.text(),
            output: self.text(),
            service_id: service.map_or_default(|service| service.id.clone()),
            service_name: service.map_or_default(|service| service.name.clone()),
            definition: self.flag().then(|| Box::new(self.definition())),
            create_index,
            modify_index,
            kind: if self.is_new() { "ttl".to_owned() } else { String::new() },
            service_tags: Vec::new(),
        }
    }

    fn definition(&mut self) -> HealthCheckDefinition {
        HealthCheckDefinition {
            http: self.text(),
            tls_server_name: self.text(),
            tls_skip_verify: self.flag(),
            header: BTreeMap::from([(self.text(), self.list())]),
            method: self.text(),
            body: self.text(),
            tcp: self.text(),
            interval: self.duration(),
            timeout: self.duration(),
            deregister_critical_service_after: self.duration(),
            grpc: if self.is_new() { self.text() } else { String::new() },
            grpc_use_tls: self.is_new(),
        }
    }

    fn coordinate(&mut self, node: &str) -> NodeCoordinate {
        let mut number = || self.duration().as_secs_f64() / 100.0;
        let vector = std::array::from_fn(|_| number());
        let coordinate = Coordinate { vector, error: number(), adjustment: number(), height: number() };
        NodeCoordinate { node: node.to_owned(), coordinate }
    }

    fn session(&mut self, node: &str, checks: &[Check]) -> Session {
        let healthy = checks.iter().filter(|check| check.node == node && check.status != "critical");
        let checks: Vec<String> = healthy.map(|check| check.id.clone()).collect();
        let ttl = Ttl { text: format!("{SESSION_TTL:?}"), nanos: SESSION_TTL.as_secs().cast_signed() * 1_000_000_000 };
        Session {
            id: SessionId(self.rng.uuid()),
            name: self.text(),
            node: node.to_owned(),
            check_lists: self.is_new().then(|| CheckLists { node: checks.clone(), service: Vec::new() }),
            agent: None,
            checks,
            lock_delay: Duration::from_millis(*self.rng.pick(&[0, 500, 3_000])),
            behavior: *self.rng.pick(&[Behavior::Release, Behavior::Delete]),
            ttl: if self.flag() { ttl } else { Ttl::default() },
            create_index: self.indexes().1,
        }
    }

    fn entry(&mut self, key: &str, sessions: &[Session]) -> Entry {
        let (create_index, modify_index) = self.indexes();
        Entry {
            key: format!("{PREFIX}{key}").into(),
            value: self.text().repeat(*self.rng.pick(&[1, 1, 100])).into(),
            flags: self.rng.u64() >> *self.rng.pick(&[0, 40, 63]),
            create_index,
            modify_index,
            lock_index: self.rng.below(4),
            session: self.one_of(sessions).map(|session| session.id),
        }
    }

    fn query(&mut self, name: &str, sessions: &[Session]) -> Query {
        let (create_index, modify_index) = self.indexes();
        let template = self.flag().then(|| Template {
            kind: "name_prefix_match".to_owned(),
            regexp: "^(.*)$".to_owned(),
            remove_empty_tags: self.is_new(),
        });
        let service = prepared::Service {
            service: (*self.rng.pick(&SERVICES)).to_owned(),
            failover: Failover { nearest_n: self.number(), datacenters: self.flag().then(|| self.list()) },
            only_passing: self.flag(),
            near: self.text(),
            tags: self.flag().then(|| self.list()),
            node_meta: if self.is_new() { self.meta() } else { Meta::new() },
            service_meta: if self.is_new() { self.meta() } else { Meta::new() },
            ignored_checks: if self.is_new() { self.list() } else { Vec::new() },
            connect: self.is_new(),
        };
        Query {
            id: self.rng.uuid(),
            name: name.to_owned(),
            session: self.one_of(sessions).map_or_default(|session| session.id.to_string()),
            token: self.text(),
            template: template.unwrap_or_default(),
            service,
            dns_ttl: "5s".to_owned(),
            create_index,
            modify_index,
        }
    }

    fn policy(&mut self, name: &str) -> Policy {
        let (create_index, modify_index) = self.indexes();
        let policy = Policy { name: name.to_owned(), create_index, modify_index, ..Policy::global_management() };
        if name == "built-in" {
            return policy;
        }
        let rules = RuleSet::new(format!("key \"{name}\" {{ policy = \"read\" }}"), self.list());
        Policy { id: self.rng.uuid(), description: self.text(), rules, ..policy }
    }

    fn grants(&mut self, policies: &[Policy], roles: &[Role]) -> Grants {
        Grants {
            policies: self.one_of(policies).map(|policy| Link::from(policy.id)).into_iter().collect(),
            roles: self.one_of(roles).map(|role| Link::from(role.id)).into_iter().collect(),
            services: self
                .some(&SERVICES, |this, name| ServiceIdentity { name: name.to_owned(), datacenters: this.list() }),
            nodes: self.some(&["node"], |this, name| NodeIdentity { name: name.to_owned(), datacenter: this.text() }),
        }
    }

    fn role(&mut self, name: &str, policies: &[Policy]) -> Role {
        let ((create_index, modify_index), grants) = (self.indexes(), self.grants(policies, &[]));
        let (id, description) = (self.rng.uuid(), self.text());
        Role { id, name: name.to_owned(), description, grants, create_index, modify_index }
    }

    fn token(&mut self, id: &str, policies: &[Policy], roles: &[Role]) -> Token {
        let (create_index, modify_index) = self.indexes();
        let details = self.is_new().then(|| {
            let (accessor, mut spelling) = (self.rng.uuid(), Spelling::default());
            if self.is_new() {
                spelling.accessor = accessor.to_string().to_uppercase();
            }
            Box::new(TokenDetails {
                accessor,
                grants: self.grants(policies, roles),
                local_to: self.flag().then(|| "dc1".to_owned()),
                created: self.duration(),
                expires: self.flag().then_some(FAR_FUTURE),
                spelling,
                ..TokenDetails::default()
            })
        });
        Token {
            id: id.to_owned(),
            name: self.text(),
            kind: *self.rng.pick(&[Kind::Client, Kind::Management]),
            rules: (*self.rng.pick(&["", "key \"a\" { policy = \"write\" }"])).to_owned(),
            create_index,
            modify_index,
            syntax: if self.is_new() { Syntax::CONSUL_TOKEN } else { Syntax::TOKEN },
            details,
        }
    }

    /// Generates autopilot settings that are close enough to the defaults to keep the cluster working.
    fn autopilot(&mut self) -> Autopilot {
        let (create_index, modify_index) = self.indexes();
        let max_trailing_logs = self.rng.between(250, 300);
        Autopilot { max_trailing_logs, create_index, modify_index, ..Autopilot::default() }
    }
}
