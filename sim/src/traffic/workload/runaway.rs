//! The client of the fault `runaway`. It fills the store, keeps writing although it is refused, and now and then deletes
//! all of its records. [`Limits`] checks how the servers respond.

use lictor_core::api::catalog::{self, Deregistration, Node, Registration, Service};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::{Error, Request};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::client::{Clients, Step, Traffic, Turn};
use super::{HostChange, Workload};
use crate::check::limits::{Limits, RUNAWAY, RUNAWAY_PREFIX};
use crate::check::{CheckOutcome, Checker};
use crate::world::fault::runaway::Runaway;
use crate::world::kernel::overload::Flood;
use crate::world::kernel::plan::Plan;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

/// The number of connections. Each has one write in progress, so the leader must count its uncommitted entries.
const CONNECTIONS: usize = 8;

/// The range of a value's size. Values of this size may not use the reserve above the quota.
const VALUE_BYTES: (u64, u64) = (4_100, 7_000);

/// The client deletes its records after one in this many refusals.
const DELETES_ONE_IN: u64 = 100;

counts! {
    /// Counts of the runaway client's writes.
    Flooded {
        /// Successful writes.
        written: "writes",
        /// Writes that exceeded the quota.
        over_quota: "refused by the quota",
        /// Writes that exceeded a rate.
        over_rate: "refused by a rate",
    }
}

#[derive(Debug, Default)]
struct RunawayClient {
    /// The number in the name of the last record.
    last: u64,
    /// Whether the node of the client's sessions and services is known to exist.
    has_node: bool,
    counts: Flooded,
}

/// Returns the workload, if the plan has the fault.
pub(super) fn of(plan: &Plan) -> Option<Box<dyn Workload>> {
    let is_needed = plan.faults.iter().any(|fault| fault.fault.name() == Runaway::KIND.name);
    is_needed.then(|| Clients::boxed(RunawayClient::default(), CONNECTIONS, (5, 60)))
}

fn register(service: Option<Service>) -> Request {
    let node = Node { name: RUNAWAY.to_owned(), address: "192.0.2.99".to_owned(), ..Node::default() };
    catalog::Request::Register(Box::new(Registration { node, service, checks: Vec::new() })).into()
}

fn put(name: &str, bytes: u64) -> Request {
    let key = format!("{RUNAWAY_PREFIX}{name}").into();
    kv::Request::Put { key, value: vec![0xff; bytes as usize].into(), flags: 0, mode: PutMode::Set }.into()
}

impl RunawayClient {
    /// Returns a write that creates a record with a new name.
    fn create(&mut self, flood: Flood, rng: &mut Rng) -> Ask {
        self.last += 1;
        let name = format!("{RUNAWAY}-{}", self.last);
        match flood {
            Flood::Keys => Ask::new(put(&name, rng.between(VALUE_BYTES.0, VALUE_BYTES.1))),
            Flood::Denied => Ask::new(put(&name, 1)).with_token(rng.one_in(2).then(|| RUNAWAY.to_owned())),
            Flood::Services => {
                Ask::new(register(Some(Service { id: name, name: RUNAWAY.to_owned(), ..Service::default() })))
            }
            Flood::Sessions if !self.has_node => Ask::new(register(None)),
            Flood::Sessions => {
                let node = Some(RUNAWAY.to_owned());
                let session = NewSession {
                    name,
                    node,
                    checks: Some(Vec::new()),
                    lock_delay: Duration::ZERO,
                    ..NewSession::default()
                };
                Ask::new(session::Request::Create(session))
            }
        }
    }

    /// Returns the write that deletes the records of a flood.
    fn delete(&mut self, flood: Flood) -> Ask {
        match flood {
            Flood::Keys | Flood::Denied => Ask::new(kv::Request::DeleteTree { prefix: RUNAWAY_PREFIX.into() }),
            Flood::Sessions | Flood::Services => {
                self.has_node = false;
                Ask::new(catalog::Request::Deregister(Deregistration {
                    node: RUNAWAY.to_owned(),
                    ..Deregistration::default()
                }))
            }
        }
    }
}

impl Traffic for RunawayClient {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        let overload = world.overload?;
        Some(Step::from(self.create(overload.flood, turn.rng)).at(overload.host))
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        match reply {
            Ok(_) => {
                self.counts.written += 1;
                self.has_node |= matches!(call.call.request, Request::Catalog(catalog::Request::Register(_)));
            }
            Err(Error::MissingNodeRegistration) => self.has_node = false,
            Err(Error::Busy { .. }) => self.counts.over_rate += 1,
            Err(error) if error.is_over_quota() => {
                self.counts.over_quota += 1;
                let overload = world.overload.filter(|_| turn.rng.one_in(DELETES_ONE_IN));
                return Ok(overload.map(|overload| Step::from(self.delete(overload.flood)).at(overload.host)));
            }
            Err(_) => {}
        }

        // Denied writes cost little, so they come fast enough to exceed every rate.
        let is_hurried = world.overload.is_some_and(|it| it.flood == Flood::Denied) && !turn.rng.one_in(3);
        Ok(if is_hurried { self.next(world, turn) } else { None })
    }
}

impl Workload for RunawayClient {
    fn name(&self) -> &'static str {
        RUNAWAY
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(Limits::default())]
    }

    fn handle_host(&mut self, world: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        if change == HostChange::Started && world.overload.is_some() {
            world.reload_limits(host);
        }
        Ok(())
    }

    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        if world.overload.is_some() {
            world.set_overload(None);
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![(RUNAWAY, self.counts.named())]
    }
}
