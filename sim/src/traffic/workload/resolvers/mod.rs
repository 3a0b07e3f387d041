//! A workload of DNS resolvers that query random agents. They look up local and remote services, alias chains and
//! cycles, and a prepared query with failover. They drive [`lictor_core::dns`] in the same way as the runtime's DNS
//! server.
//!
//! An answer must never contain a wrong address, and every name must eventually resolve. If the only fault is a paused
//! datacenter, two more rules apply. First, an answer must be complete and arrive before the resolver's timeout, unless
//! it depends on the paused datacenter. Second, no name in the paused datacenter may be reported as nonexistent.

mod zone;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lictor_core::api::{Error, Request};
use lictor_core::dns::{self, Code, Data, Following, Lookup, Options, Query, Question};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::client::Client;
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::window::Window;
use crate::world::event_log;
use crate::world::fault::machines::Pause;
use crate::world::fault::{ScheduledFault, Target};
use crate::world::kernel::plan::Plan;
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::world::tally::exempts;
use crate::{require, violation};
use zone::{Name, Zone, addresses_in};

/// The registry entry of the `resolvers` workload.
pub(crate) const KIND: Kind = Kind {
    key: "resolvers",
    draw: |rng, _| json(&ResolversPlan::draw(rng, None)),
    build: |plan, settings| Ok(Box::new(Resolvers::new(read(settings)?, plan)?)),
};

/// The timeout of a simulated DNS resolver. It matches the default in resolv.conf(5).
const TIMEOUT: Duration = Duration::from_secs(5);

/// The time that the datacenters need to discover each other and register their names, in milliseconds. Assumes that no
/// faults occur.
const SETTLED_MS: u64 = 25_000;

/// Maximum number of questions needed to complete one answer. The longest chain has three names, with two record types
/// each.
const MAX_QUESTIONS: usize = 12;

/// Settings of the resolvers in one datacenter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResolversPlan {
    /// Minimum and maximum pause between questions.
    pub pause_ms: (u64, u64),
    /// Number of the datacenter that is paused for a while. Set only if the run has no other faults.
    pub paused: Option<usize>,
}

impl ResolversPlan {
    fn draw(rng: &mut Rng, paused: Option<usize>) -> Self {
        // With long pauses between questions, a client agent gets no other replies from which it could tell that its
        // server is alive.
        let pause = *rng.pick(&[500, 3_000]);
        Self { pause_ms: (pause / 10, pause), paused }
    }
}

/// Replaces all faults of a multi-datacenter plan with a single fault that pauses all hosts in one datacenter.
pub(crate) fn pause_a_datacenter(rng: &mut Rng, plan: &mut Plan) {
    let Some(mut wan) = plan.wan.take() else { return };
    (wan.loss_ppm, wan.cuts) = (0, Vec::new());
    let paused = rng.below(wan.others.len() as u64 + 1) as usize;
    let (at_ms, ms) = (SETTLED_MS + rng.below(5_000), rng.between(6_000, 60_000));
    for (number, plan) in [&mut *plan].into_iter().chain(&mut wan.others).enumerate() {
        let hosts = (0..plan.hosts.len()).filter(|_| number == paused);
        plan.faults = hosts.map(|host| ScheduledFault::new(at_ms, Pause { target: Target::Host(host), ms })).collect();
        (plan.fault_ms, plan.rare_choices) = (at_ms + ms, false);
        (plan.network.loss_ppm, plan.network.damage_ppm) = (0, 0);
        plan.workloads.insert(KIND.key.to_owned(), json(&ResolversPlan::draw(rng, Some(paused))));
    }
    plan.wan = Some(wan);
}

counts! {
    /// Counts of the resolvers' lookups.
    Resolved {
        /// Lookups that were started.
        asked: "questions",
        /// Answers that contained all expected addresses.
        whole: "complete answers",
        /// Complete answers that followed a chain of several aliases.
        chains: "alias chains",
        /// Answers to prepared queries for which failover skipped a paused datacenter.
        failovers: "failovers past a paused datacenter",
        /// Lookups that failed or timed out.
        failed: "failed",
    }
}

/// A DNS lookup in progress.
#[derive(Debug)]
struct Resolution {
    host: usize,
    name: Name,
    begun: Instant,
    /// The unanswered questions. The first one is in flight.
    questions: VecDeque<Question>,
    answered: usize,
    /// The partial answer, or `None` until the original question has been answered.
    following: Option<Following>,
}

/// The workload, which consists of a datacenter's resolvers and the operator that registers the names.
#[derive(Debug)]
pub struct Resolvers {
    plan: ResolversPlan,
    client: Client,
    /// The number of restores after which the names were registered again.
    restores: usize,
    options: Options,
    zone: Zone,
    /// The registration requests that have not succeeded yet. `registering` is the pending call for the first of these
    /// requests.
    unregistered: VecDeque<Request>,
    registering: Option<CallId>,
    names: Vec<Name>,
    /// The DNS names that have not yet passed the final check. After the clients stop, every name must resolve
    /// completely.
    unresolved: Vec<Name>,
    open: BTreeMap<CallId, (Resolution, Box<Query>)>,
    counts: Resolved,
}

impl Resolvers {
    fn new(plan: ResolversPlan, of: &Plan) -> Result<Self, String> {
        let datacenter =
            of.datacenter.as_ref().ok_or("the `resolvers` workload requires a plan with at least two datacenters")?;
        let zone = Zone { here: datacenter.number, datacenters: datacenter.datacenters };
        Ok(Self {
            plan,
            client: Client::new("resolvers"),
            restores: 0,
            options: Options { datacenter: datacenter_name(zone.here), ..Options::default() },
            zone,
            unregistered: zone.requests().into(),
            registering: None,
            names: zone.names(),
            unresolved: zone.names(),
            open: BTreeMap::new(),
            counts: Resolved::default(),
        })
    }

    fn maybe_register(&mut self, world: &mut World, host: usize) {
        if let Some(request) = self.unregistered.front().filter(|_| self.registering.is_none()) {
            self.registering = world.ask(host, Ask::new(request.clone()).within(TIMEOUT));
        }
    }

    /// Advances a DNS resolution until it is complete or has to wait for the agent. `lookup` is the result of the
    /// resolution's current question.
    fn advance(&mut self, world: &mut World, mut resolution: Resolution, lookup: Lookup) -> CheckOutcome {
        let answer = match lookup {
            Lookup::Answer(answer) | Lookup::Elsewhere(answer) => answer,
            Lookup::Ask(query) => {
                let ask = Ask::of(query.call(&self.options)).within((resolution.begun + TIMEOUT).since(world.now()));
                self.open.extend(world.ask(resolution.host, ask).map(|id| (id, (resolution, query))));
                return Ok(());
            }
        };
        let question = resolution.questions.pop_front().expect("every DNS answer should have a pending question");
        let name = &question.name;
        let is_aliased = answer.answers.iter().any(|record| matches!(record.data, Data::Cname(_)));
        require!(
            !is_aliased || answer.answers.len() == 1,
            "dns/alias-stands-alone",
            [],
            "the answer for {name} contains a CNAME together with other records: {:?}",
            answer.answers
        );
        resolution.answered += 1;
        require!(
            resolution.answered <= MAX_QUESTIONS,
            "dns/bounded-lookups",
            [],
            "resolving {name} exceeded the limit on the number of lookups"
        );
        let mut following = match resolution.following.take() {
            None => Following::new(&question, answer),
            Some(mut following) => {
                following.add(&question, answer.answers);
                following
            }
        };
        if resolution.questions.is_empty() {
            resolution.questions = following.questions().into();
        }
        let Some(next) = resolution.questions.front() else {
            return self.judge(world, &resolution, Some(&following.into_answer()));
        };
        let lookup = dns::look_up(&self.options, next.clone());
        self.advance(world, Resolution { following: Some(following), ..resolution }, lookup)
    }

    /// Checks the answer to a lookup. `answer` is `None` if the lookup timed out.
    fn judge(&mut self, world: &World, resolution: &Resolution, answer: Option<&dns::Answer>) -> CheckOutcome {
        let Resolution { host, name: Name { name, homes }, begun, answered, .. } = resolution;
        let code = answer.map_or(Code::Failed, |answer| answer.code);
        let found = answer.map_or_default(|answer| addresses_behind(name, answer));
        let home = homes.iter().copied().find(|home| found.is_subset(&addresses_in(*home)));
        require!(
            found.is_empty() || home.is_some(),
            "dns/remote-addresses",
            [Host(*host)],
            "{} resolved {name} to the unexpected addresses {found:?}",
            event_log::name(*host)
        );
        let is_complete = code == Code::Found && found == home.map_or_default(addresses_in);
        self.counts.failed += u64::from(code == Code::Failed);
        self.counts.whole += u64::from(is_complete);
        self.counts.chains += u64::from(is_complete && *answered > 2);
        if is_complete && !world.has_clients() {
            self.unresolved.retain(|other| other.name != *name);
        }
        let is_settled = *begun >= Instant::from_millis(SETTLED_MS);
        // With access control, every answer depends on the primary datacenter, which stores the tokens.
        let is_independent =
            |paused: usize| paused != self.zone.here && (paused > 0 || !world.plan.has_access_control());
        let Some(paused) = self.plan.paused.filter(|paused| is_settled && is_independent(*paused)) else {
            return Ok(());
        };
        let lacks_names = |number| {
            let datacenter = &datacenter_name(number);
            let states = Window { datacenter, ..Window::local(world, *begun) }.states();
            states.iter().any(|state| state.restored_at > Index(0) && state.prepared_query_for("failover").is_none())
        };
        if exempts("dns/survives-paused-datacenter", !is_complete && (0..self.zone.datacenters).any(lacks_names)) {
            return Ok(());
        }
        require!(
            is_complete || *homes == [paused] && code != Code::NoSuchName,
            "dns/survives-paused-datacenter",
            [Host(*host)],
            "the only fault is a pause of datacenter {}, but after {:?}, {host} answered the lookup of {name} with \
             {code:?} and the addresses {found:?}",
            datacenter_name(paused),
            world.now().since(*begun),
            host = event_log::name(*host)
        );
        self.counts.failovers += u64::from(homes.first() == Some(&paused) && home != Some(paused));
        Ok(())
    }
}

/// Returns the addresses that a stub resolver finds by following the records from `name`. Additional records are used
/// only for the targets of SRV records.
fn addresses_behind(name: &str, answer: &dns::Answer) -> BTreeSet<std::net::Ipv4Addr> {
    let has_hosts = answer.answers.iter().any(|record| matches!(record.data, Data::Srv { .. }));
    let (mut names, mut addresses) = (vec![name], BTreeSet::new());
    for record in answer.answers.iter().chain(answer.additionals.iter().filter(|_| has_hosts)) {
        if names.iter().any(|name| name.eq_ignore_ascii_case(&record.name)) {
            match record.data {
                Data::A(address) => drop(addresses.insert(address)),
                _ => names.extend(record.target()),
            }
        }
    }
    addresses
}

impl Workload for Resolvers {
    fn name(&self) -> &'static str {
        "resolvers"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.options.allow_stale = !self.client.rng(world).one_in(3);
        if self.client.rng(world).one_in(64) {
            self.unregistered.extend(self.zone.crowd());
        }
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let pause = self.client.rng(world).between(self.plan.pause_ms.0, self.plan.pause_ms.1);
        world.set_timer(Duration::from_millis(pause), 0);
        let restores = world.record.model.restores().len();
        if std::mem::replace(&mut self.restores, restores) < restores {
            self.unregistered.extend(self.zone.requests());
        }
        let host = self.client.pick_host(world);
        self.maybe_register(world, host);
        if self.unresolved.is_empty() {
            return Ok(());
        }
        let name =
            self.client.rng(world).pick(if world.has_clients() { &self.names } else { &self.unresolved }).clone();
        let kind = *self.client.rng(world).pick(&[dns::Kind::A, dns::Kind::A, dns::Kind::Srv]);
        // The real DNS server queries A and AAAA records concurrently. This workload queries them in sequence, so two
        // failovers in a row could exceed the timeout.
        let kind = if name.homes.len() > 1 { dns::Kind::A } else { kind };
        let question = Question { name: name.name.clone(), kind, time: 0, client: None };
        let lookup = dns::look_up(&self.options, question.clone());
        self.counts.asked += 1;
        let (begun, questions) = (world.now(), [question].into());
        self.advance(world, Resolution { host, name, begun, questions, answered: 0, following: None }, lookup)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if self.registering.take_if(|open| *open == id).is_some() {
            // An earlier attempt may have created the query, or a restore may have removed it.
            if matches!(answer, Answer::Reply(Ok(_) | Err(Error::BadQuery(_) | Error::NoSuchQuery))) {
                self.unregistered.pop_front();
                self.maybe_register(world, call.host);
            }
            return Ok(());
        }
        let Some((resolution, query)) = self.open.remove(&id) else { return Ok(()) };
        let Answer::Reply(reply) = answer else { return self.judge(world, &resolution, None) };
        let lookup = query.answer(&self.options, reply, self.client.rng(world));
        self.advance(world, resolution, lookup)
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        self.unresolved.first().map_or(Ok(()), |Name { name, .. }| {
            Err(violation!("dns/resolves", [], "{name} has not yet resolved to all of its addresses"))
        })
    }

    /// Returns the extra time needed to converge. Faults in other datacenters may end later, and the servers of those
    /// datacenters must then be rediscovered.
    fn time_to_converge(&self, _: &World) -> Duration {
        crate::world::kernel::remote::TIME_TO_MEET
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("resolvers", self.counts.named())]
    }
}
