//! Generates the sessions of lock clients, and the catalog records that these sessions depend on.

use lictor_core::api::catalog::{self, Check, Registration, Service};
use lictor_core::api::health::{PASSING, SERF_CHECK_ID, WARNING};
use lictor_core::api::session::{self, CheckLists, NewSession, Ttl};
use lictor_core::api::txn::{self, CatalogOp, CatalogVerb, Record};
use lictor_core::api::{ReadOptions, Request};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{CHECK, LockClient, LockClientPlan, SERVICE, SESSION_NAME, Tie};
use crate::traffic::workload::records::{self, any_case, rarely, text};
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;

impl LockClient {
    /// Returns the request that creates a session, or the registration that must precede it. The plan determines the
    /// session's meaning, and `rng` chooses among the ways to express it.
    pub(super) fn create_session(&mut self, world: &World, rng: &mut Rng) -> Request {
        let LockClientPlan { ttl_s, lock_delay_ms, ephemeral, tie, .. } = self.plan;
        if tie == Tie::Own && !std::mem::replace(&mut self.is_registered, true) {
            let status = *rng.pick(&[PASSING, PASSING, WARNING]);
            return self.registration(world, rng, status);
        }

        let checks = match tie {
            Tie::Nothing => Some(Vec::new()),
            Tie::Agent => rng.one_in(3).then(|| vec![SERF_CHECK_ID.to_owned()]),
            Tie::Own => Some(vec![any_case(rng, CHECK)]),
        };
        let check_lists = checks.as_ref().filter(|_| rng.one_in(4)).map(|checks| {
            let (node, service) = checks.split_at(rng.below(checks.len() as u64 + 1) as usize);
            CheckLists { node: node.to_vec(), service: service.to_vec() }
        });
        let ttl = Ttl {
            text: if ttl_s == 0 { rarely(rng, 2, &["0s"]) } else { format!("{ttl_s}s") },
            nanos: i64::try_from(ttl_s * 1_000_000_000).expect("plan validation should have limited the TTL"),
        };
        let session = NewSession {
            name: SESSION_NAME.to_owned(),
            node: (tie == Tie::Own).then(|| any_case(rng, &self.node)),
            checks,
            lock_delay: Duration::from_millis(lock_delay_ms),
            behavior: if ephemeral { "delete".to_owned() } else { text(rng, &["", "release"]) },
            ttl,
            check_lists,
        };
        session::Request::Create(session).into()
    }

    /// Returns a catalog registration or a transaction that writes the client's node and check. The check sometimes
    /// belongs to a service.
    pub(super) fn registration(&self, world: &World, rng: &mut Rng, status: &str) -> Request {
        let mut node = records::node(rng, &self.node);
        // Taking the ID of another client's node deletes that node. If that were common, few locks would last.
        if !rng.one_in(4) {
            node.id.clear();
        }
        let service =
            rng.one_in(3).then(|| Service { id: SERVICE.to_owned(), ..records::service(rng, &self.node, &[SERVICE]) });
        // A registration that changed the check's owner would be refused, and end no session.
        let owner = world.record.model.latest().check(&self.node, CHECK).map(|stored| stored.service_id.clone());
        let check = Check {
            id: CHECK.to_owned(),
            status: status.to_owned(),
            service_id: owner.or_else(|| service.as_ref().map(|service| service.id.clone())).unwrap_or_default(),
            ..records::check(rng, world.record.model.latest(), &self.node)
        };

        if rng.one_in(2) {
            let mut records = vec![Record::Node(node.into())];
            records.extend(service.map(|service| Record::Service(service.into())));
            records.push(Record::Check(check.into()));
            let ops = records.into_iter().map(|record| CatalogOp { verb: CatalogVerb::Set, record }.into()).collect();
            return txn::Request { ops, read: ReadOptions::default() }.into();
        }
        let registration = Box::new(Registration { node, service, checks: vec![check] });
        if rng.one_in(4) {
            catalog::Request::RegisterKeepingNode(registration).into()
        } else {
            catalog::Request::Register(registration).into()
        }
    }
}
