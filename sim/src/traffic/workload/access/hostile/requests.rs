//! Generates hostile requests of every kind. A test fails if the API has a kind of request that is never generated.

use std::collections::BTreeMap;

use bytes::Bytes;
use lictor_core::api::acl::{self, AgentToken, Change, Link, NewToken, Permission, Policy, Role, TokenSpec};
use lictor_core::api::catalog::{Filter, Meta};
use lictor_core::api::coordinate::NodeCoordinate;
use lictor_core::api::kv::PutMode;
use lictor_core::api::txn::{KvOp, Op, Verb};
use lictor_core::api::{
    ReadOptions, Request, agent, cached, catalog, coordinate, event, exec, health, keyring, kv, operator, prepared,
    refined, session, snapshot, status, txn,
};
use lictor_core::id::{Index, PeerId, SessionId};
use lictor_core::time::Duration;
use uuid::Uuid;

use super::targets::Targets;
use crate::traffic::workload::access::TENANT;
use crate::traffic::workload::access::tenant::{OPEN_QUERY, SHOP};
use crate::traffic::workload::access::tokens::{ROLE, accessor, change, secret};
use crate::world::kernel::rng::RngExt as _;

impl Targets<'_> {
    /// Generates a random request.
    pub(super) fn request(&mut self) -> Request {
        match self.rng.below(50) {
            0..4 => self.kv().into(),
            4..13 => self.txn().into(),
            13..18 => catalog::Request::Register(self.registration()).into(),
            18 => catalog::Request::RegisterKeepingNode(self.registration()).into(),
            19..21 => self.deregistration().into(),
            21..25 => self.catalog_read(),
            25..28 => self.sessions().into(),
            28..32 => self.prepared().into(),
            32..37 => self.local_write().into(),
            37..40 => self.agent().into(),
            40..42 => self.event().into(),
            42..44 => self.acl().into(),
            44 if self.rng.one_in(6) => {
                let server = self.rng.one_in(2).then(|| PeerId::numbered(self.rng.between(1, 3)));
                refined::Request::load(server, self.read().consistency).into()
            }
            44 => self.operator().into(),
            45 => self.exec().into(),
            46..48 => self.cached().into(),
            _ => self.other(),
        }
    }

    /// Generates one operation on keys that the team's policy allows, except for a single denied key among them. Only the
    /// most specific rule decides such a request, whereas most random requests are denied for several reasons.
    pub(super) fn near_miss(&mut self) -> Request {
        let key = self.one_of(&["shop/secret", "shop/secret", "shop/secrets"]).into();
        let prefix = self.one_of(&["shop/", "shop/s", "shop/secret/"]).into();
        if self.rng.one_in(3) {
            return self.kv_on(key, prefix).into();
        }
        let op = self.kv_op_on(key, prefix);
        self.txn_with(vec![op.into()]).into()
    }

    fn kv(&mut self) -> kv::Request {
        let key = self.key();
        let prefix = self.prefix();
        self.kv_on(key, prefix)
    }

    fn kv_on(&mut self, key: Bytes, prefix: Bytes) -> kv::Request {
        let read = self.read();
        match self.rng.below(9) {
            0 => kv::Request::Get { key, read },
            1 => kv::Request::List { prefix, read },
            2 | 3 => kv::Request::Keys { prefix, separator: self.one_of(&["", "/", "/"]).into(), read },
            4 => kv::Request::Delete { key, cas: None },
            5 => kv::Request::DeleteTree { prefix },
            _ => {
                let session = self.session(false);
                let modes = [
                    PutMode::Set,
                    PutMode::Cas(Index(0)),
                    PutMode::Acquire(session.clone()),
                    PutMode::Release(session),
                ];
                kv::Request::Put { key, value: self.mark.clone().into(), flags: 0, mode: self.rng.pick(&modes).clone() }
            }
        }
    }

    fn kv_op(&mut self) -> KvOp {
        let key = self.key();
        let prefix = self.prefix();
        self.kv_op_on(key, prefix)
    }

    fn kv_op_on(&mut self, key: Bytes, prefix: Bytes) -> KvOp {
        use Verb::{
            Cas, CheckIndex, CheckNotExists, CheckSession, Delete, DeleteCas, DeleteTree, Get, GetTree, Lock, Set,
            Unlock,
        };

        let verbs = [
            Set,
            Cas,
            Lock,
            Unlock,
            Get,
            GetTree,
            CheckIndex,
            CheckSession,
            CheckNotExists,
            Delete,
            DeleteTree,
            DeleteCas,
        ];
        let verb = self.rng.pick(&verbs).clone();
        let key = if matches!(verb, GetTree | DeleteTree) { prefix } else { key };
        let (value, index) = (self.mark.clone().into(), Index(self.rng.below(2)));
        KvOp { verb, key, value, flags: 0, index, session: self.session(false) }
    }

    fn txn(&mut self) -> txn::Request {
        let count = *self.rng.pick(&[1, 1, 1, 2, 2, 3]);
        let ops = (0..count)
            .map(|_| if self.rng.one_in(4) { self.kv_op().into() } else { self.catalog_op().into() })
            .collect();
        self.txn_with(ops)
    }

    fn txn_with(&mut self, mut ops: Vec<Op>) -> txn::Request {
        // A key deletion cannot carry the request's marker, so add a tree listing that carries the marker. Listing a
        // tree needs no permission.
        if ops.iter().all(|op| op.on_key().is_some()) {
            ops.push(KvOp { verb: Verb::GetTree, key: self.mark.clone().into(), ..self.kv_op() }.into());
        }
        txn::Request { ops, read: ReadOptions { consistency: self.read().consistency, ..ReadOptions::default() } }
    }

    fn catalog_read(&mut self) -> Request {
        let (read, node, name) = (self.read(), self.any_node_name(), self.any_service_name());
        let filter = Filter { near: self.rng.one_in(6).then(|| self.any_node_name()), ..Filter::default() };
        match self.rng.below(10) {
            0 => catalog::Request::Nodes { filter, read }.into(),
            1 => catalog::Request::Services { node_meta: Meta::new(), read }.into(),
            2 => catalog::Request::Service { name, tag: None, filter, read }.into(),
            3 => catalog::Request::Node { name: node, read }.into(),
            4 => catalog::Request::At { address: [192, 0, 2, 7].into(), read }.into(),
            5 => health::Request::Node { name: node, read }.into(),
            6 => health::Request::Checks { service: name, filter, read }.into(),
            7 => health::Request::State { state: health::ANY.to_owned(), filter, read }.into(),
            8 => coordinate::Request::Nodes { read }.into(),
            _ => health::Request::Service { name, tag: None, passing: false, filter, read }.into(),
        }
    }

    /// Returns a cached read. Only a few distinct reads are generated, so that the agent often has a cache hit.
    fn cached(&mut self) -> cached::Request {
        let (read, name, filter) = (self.read(), self.one_of(&[TENANT, SHOP]), Filter::default());
        let agent = String::new();
        cached::Request::new(match self.rng.below(4) {
            0 => Request::from(catalog::Request::Services { node_meta: Meta::new(), read }),
            1 => prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read }.into(),
            _ => health::Request::Service { name, tag: None, passing: false, filter, read }.into(),
        })
    }

    fn sessions(&mut self) -> session::Request {
        let (id, node, read) = (self.session(true), self.any_node_name(), self.read());
        match self.rng.below(8) {
            0 | 1 => session::Request::Destroy { id },
            2 => session::Request::Renew { id },
            3 => session::Request::Info { id, read },
            4 => session::Request::Node { node, read },
            5 => session::Request::List { read },
            _ => session::Request::Create(session::NewSession {
                name: self.mark.clone(),
                checks: Some((0..self.rng.below(2)).map(|_| self.check_id(&node)).collect()),
                node: (self.spares_cluster || !self.rng.one_in(6)).then_some(node),
                lock_delay: Duration::ZERO,
                behavior: self.one_of(&["release", "delete"]),
                ..session::NewSession::default()
            }),
        }
    }

    fn query(&mut self) -> Box<prepared::Query> {
        let name = self.one_of(&[SHOP, "shop-2", "shop-3", TENANT, "payroll-2"]);
        let (service, tags) = (self.any_service_name(), Some(vec![format!("!{}", self.mark)]));
        Box::new(prepared::Query {
            name: if self.rng.one_in(8) && !self.spares_cluster { String::new() } else { self.any_case(name) },
            session: if self.rng.one_in(4) { self.session(false) } else { String::new() },
            service: prepared::Service { service, tags, ..prepared::Service::default() },
            ..prepared::Query::default()
        })
    }

    fn prepared(&mut self) -> prepared::Request {
        let (id, read, agent) = (self.query_id(), self.read(), String::new());
        let name = if self.rng.one_in(4) { id.clone() } else { self.one_of(&[TENANT, TENANT, OPEN_QUERY, SHOP]) };
        match self.rng.below(11) {
            0 => prepared::Request::Create(self.query()),
            1 => prepared::Request::Update { id, query: self.query() },
            2 => prepared::Request::Delete { id },
            3 => prepared::Request::Get { id, read },
            4 => prepared::Request::List { read },
            5 => prepared::Request::Explain { name, agent, read },
            6 => prepared::Request::Remote { query: self.query(), limit: 0, read },
            _ => prepared::Request::Execute { name, limit: 0, near: None, agent, client: None, read },
        }
    }

    fn agent(&mut self) -> agent::Request {
        match self.rng.below(19) {
            0 => agent::Request::AgentInfo,
            1 | 2 => agent::Request::Members { wan: self.rng.one_in(3) },
            3 | 4 => agent::Request::Services,
            5 | 6 => agent::Request::Checks,
            7 => agent::Request::ServicesNamed(self.any_service_name()),
            8 => agent::Request::ForceLeave { node: "nobody".to_owned(), prune: false },
            9 if !self.spares_agent => {
                agent::Request::Join { addresses: vec![self.config.gossip.address.to_string()], wan: false }
            }
            10 if !self.spares_agent => agent::Request::Leave,
            11 if !self.spares_agent => {
                agent::Request::SetToken { which: AgentToken::Agent, secret: self.mark.clone() }
            }
            12 => agent::Request::StepDown,
            13 => agent::Request::Redefine(Box::default()),
            14 => agent::Request::SetLogLevel("trace".to_owned()),
            17 => agent::Request::AuthorizeCertificate(self.any_node_name()),
            18 => agent::Request::Reconfigure(Box::default()),
            _ => agent::Request::Service { id: self.local_service_id(), known: String::new(), wait: None },
        }
    }

    fn event(&mut self) -> event::Request {
        if self.rng.one_in(3) {
            let name = self.one_of(&[SHOP, "Shop", TENANT]);
            return event::Request::Fire(event::Event { name, ..event::Event::default() });
        }
        let [node_filter, service_filter, tag_filter] = Default::default();
        let (name, index, wait) = (self.one_of(&["", "", TENANT]), self.rng.below(2), Some(self.wait()));
        event::Request::List { name, node_filter, service_filter, tag_filter, index, wait }
    }

    fn acl(&mut self) -> acl::Request {
        use Permission::{ReadAcl, ReadAgent, ReadExec, ReadOperator, Snapshot, WriteAcl, WriteAgent, WriteExec};

        let (own, read) = (self.token.to_owned(), self.read());
        let permission =
            *self.rng.pick(&[ReadExec, WriteExec, Snapshot, ReadAgent, WriteAgent, ReadAcl, WriteAcl, ReadOperator]);
        match self.rng.below(19) {
            0 => {
                let (name, kind) = (self.mark.clone(), "management".to_owned());
                acl::Request::Set(NewToken { id: own, name, kind, rules: String::new() })
            }
            1 => acl::Request::Clone { id: own },
            2 => acl::Request::Destroy { id: secret(TENANT) },
            3 => acl::Request::Info { id: own, read },
            4 => acl::Request::Resolve { id: own, known: None, read },
            5 => acl::Request::List { read },
            6 => acl::Request::Replication,
            7..9 => acl::Request::Permit(permission),
            16 => acl::Request::Changes { cursor: Box::default(), read },
            17 => acl::Request::Hold(permission),
            18 => acl::Request::Auth(Box::new(self.auth_change())),
            9..12 => change(self.acl_change()),
            _ => {
                let link = |name: &str| Link { id: Uuid::nil(), name: name.to_owned() };
                let queries = [
                    acl::Query::Own(String::new()),
                    acl::Query::Token(accessor(TENANT)),
                    acl::Query::Tokens { policy: None, role: None },
                    acl::Query::Policy(link("team")),
                    acl::Query::Policies,
                    acl::Query::Role(link(ROLE)),
                    acl::Query::Roles { policy: None },
                    acl::Query::AuthMethods,
                    acl::Query::BindingRules { method: String::new() },
                ];
                acl::Request::Query { query: self.rng.pick(&queries).clone(), read }
            }
        }
    }

    fn auth_change(&mut self) -> acl::AuthChange {
        match self.rng.below(4) {
            0 => acl::AuthChange::DeleteMethod(self.mark.clone()),
            1 => acl::AuthChange::DeleteRule(self.rng.uuid()),
            2 => acl::AuthChange::Login(acl::Login::new(self.mark.clone(), "")),
            _ => acl::AuthChange::Logout(String::new()),
        }
    }

    fn acl_change(&mut self) -> Change {
        let (name, victim) = (self.mark.clone(), accessor(TENANT));
        match self.rng.below(9) {
            0 => Change::Bootstrap { secret: String::new() },
            1 => Change::CreateToken(TokenSpec { description: name, ..TokenSpec::default() }),
            2 => Change::UpdateToken(TokenSpec { accessor: victim, description: name, ..TokenSpec::default() }),
            3 => Change::CloneToken { accessor: victim, description: name },
            4 => Change::DeleteToken(victim),
            5 => Change::SetPolicy(Policy { name, ..Policy::default() }),
            6 => Change::DeletePolicy(self.rng.uuid()),
            7 => Change::SetRole(Role { name, ..Role::default() }),
            _ => Change::DeleteRole(self.rng.uuid()),
        }
    }

    /// Returns an operator request that changes nothing even if it is allowed.
    fn operator(&mut self) -> operator::Request {
        let read = self.read();
        match self.rng.below(8) {
            0 => operator::Request::RaftConfiguration { read },
            1 => operator::Request::AutopilotConfiguration { read },
            2 => operator::Request::Usage { read },
            3 => operator::Request::RemovePeer(operator::Peer::Id(self.mark.clone())),
            4 if !self.spares_cluster => {
                operator::Request::AddPeer { id: self.config.id, address: self.config.address }
            }
            5 => operator::Request::TransferLeader { to: Some(PeerId(self.rng.uuid())) },
            6 => operator::Request::SetAutopilotConfiguration {
                settings: Default::default(),
                cas: Some(Index(u64::MAX)),
            },
            _ => operator::Request::AutopilotHealth,
        }
    }

    fn exec(&mut self) -> exec::Request {
        let prefix = self.one_of(&["_rexec", "pay"]);
        // A request can disrupt a job only if it uses that job's session.
        let session = if self.spares_agent { self.session(false) } else { self.session(true) };
        let session = SessionId(session.parse().unwrap_or_default());
        match self.rng.below(3) {
            0 if !self.spares_agent => exec::Request::Open { prefix, session },
            1 => exec::Request::Collect { prefix, session, progress: BTreeMap::new(), wait: Some(self.wait()) },
            _ => exec::Request::Close { prefix, session },
        }
    }

    fn other(&mut self) -> Request {
        let (read, id, key) = (self.read(), self.rng.uuid(), "no key".to_owned());
        match self.rng.below(12) {
            0 => status::Request::Leader.into(),
            1 => status::Request::Peers.into(),
            2 => catalog::Request::Datacenters.into(),
            3 => coordinate::Request::Datacenters.into(),
            4 => {
                let update = NodeCoordinate { node: self.any_node_name(), coordinate: Default::default() };
                coordinate::Request::Update(update).into()
            }
            5 => snapshot::Request::Save { read }.into(),
            6 if id.as_u128().is_multiple_of(2) => snapshot::Request::Cancel { id, read }.into(),
            6 => snapshot::Request::Read { id, number: 0, read }.into(),
            7 => {
                let step = snapshot::Step::Piece { number: 0, bytes: Bytes::from(self.mark.clone()) };
                snapshot::Request::Restore { id, step }.into()
            }
            8 => keyring::Request::List.into(),
            9 => keyring::Request::Install(key).into(),
            10 => keyring::Request::Use(key).into(),
            _ => keyring::Request::Remove(key).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use lictor_core::config::Config;
    use lictor_core::rng::Rng;
    use serde_json::{Value, json};

    use super::*;

    /// Returns the variant names of an enum, by parsing serde's "unknown variant" error. `wrap` must build a JSON
    /// request that uses its argument as the enum's value.
    fn variants(wrap: impl Fn(Value) -> Value) -> Vec<String> {
        let error = serde_json::from_value::<Request>(wrap(json!("?"))).unwrap_err().to_string();
        let listed = error.strip_prefix("unknown variant `?`").unwrap_or_default();
        listed.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    }

    /// Returns the name and the content of a serialized enum variant.
    fn variant(value: &Value) -> (String, &Value) {
        match value.as_object().and_then(|fields| fields.iter().next()) {
            Some((name, content)) => (name.clone(), content),
            None => (value.as_str().unwrap_or_default().to_owned(), &Value::Null),
        }
    }

    #[test]
    fn every_kind_of_request_is_generated() {
        let mut missing = BTreeSet::new();
        for subject in variants(|name| name) {
            missing.extend(variants(|name| json!({ &subject: name })).iter().map(|kind| format!("{subject}::{kind}")));
            missing.insert(subject);
        }
        missing.extend(
            variants(|name| json!({ "Acl": { "Change": name } })).iter().map(|it| format!("Acl::Change::{it}")),
        );
        assert!(missing.contains("Kv::DeleteTree") && missing.contains("Acl::Change::Bootstrap"), "{missing:?}");
        // The `expiry` scenario covers these requests. That scenario also reads with a narrowly scoped token.
        missing.retain(|kind| !["Kv::PutWithTtl", "Kv::GetWithTtl", "Kv::Page"].contains(&kind.as_str()));
        // These requests need a cluster that uses enrollment. The `enrollment` scenario sends them with weak tokens.
        missing.retain(|kind| !kind.starts_with("Enrollment"));
        // Only the `handshakes` scenario performs this request's handshakes. An end-to-end test covers its permissions.
        missing.remove("Agent::TlsStatus");
        let config = Config::new(PeerId::default(), "n1", "10.0.0.1:8300".parse().unwrap());
        let mut targets = Targets {
            rng: &mut Rng::seeded(1),
            store: &lictor_model::State::default(),
            agents: vec![config.name.clone()],
            config: &config,
            mark: "mark".to_owned(),
            token: "",
            spares_cluster: false,
            spares_agent: false,
        };
        for _ in 0..20_000 {
            let request = if targets.rng.one_in(10) { targets.extension() } else { targets.request() };
            let request = if targets.rng.one_in(4) { super::super::refine(targets.rng, request) } else { request };
            let request = serde_json::to_value(request).unwrap();
            let (subject, content) = variant(&request);
            let (kind, content) = variant(content);
            missing.remove(&format!("{subject}::{kind}::{}", variant(content).0));
            missing.remove(&format!("{subject}::{kind}"));
            missing.remove(&subject);
        }
        assert_eq!(missing, BTreeSet::new());
    }
}
