//! Resolvers that ask any agent by DNS: for services here and in other datacenters, for chains and circles of aliases, and for a prepared
//! query that fails over. They drive [`lictor_core::dns`] as the front end does.
//!
//! No answer ever has a wrong address, and in the end each name is resolved. If all that goes wrong is a datacenter that stands still, each
//! answer that does not depend on it is whole, and comes while the resolver waits; and no name of that datacenter is said not to exist.

mod zone;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lictor_core::api::{Error, Request};
use lictor_core::dns::{self, Code, Data, Following, Lookup, Options, Query, Question};
use lictor_core::id::CallId;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::event_log;
use crate::fault::machines::Pause;
use crate::fault::{ScheduledFault, Target};
use crate::kernel::abroad::datacenter_name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::plan::Plan;
use crate::stats::{Counts, counts};
use crate::{require, violation};
use zone::{Name, Zone, addresses_in};

/// Kind of this workload.
pub(crate) const KIND: Kind = Kind {
    key: "resolvers",
    draw: |rng, _| json(&ResolversPlan::draw(rng, None)),
    build: |plan, settings| Ok(Box::new(Resolvers::new(read(settings)?, plan)?)),
};

/// Time for which a resolver waits (resolv.conf(5)).
const TIMEOUT: Duration = Duration::from_secs(5);

/// Time by which datacenters without faults know each other and have their names, in milliseconds.
const SETTLED_MS: u64 = 25_000;

/// Most questions for the sake of one answer. The longest chain has three names, of two types each.
const MOST_QUESTIONS: usize = 12;

/// Resolvers of a datacenter.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResolversPlan {
    /// Range of the pause between two questions.
    pub pause_ms: (u64, u64),
    /// Number of the datacenter that stands still for a while, if nothing else goes wrong anywhere.
    pub paused: Option<usize>,
}

impl ResolversPlan {
    fn draw(rng: &mut Rng, paused: Option<usize>) -> Self {
        // Where questions are rare, no other answer tells a client agent that its server is there.
        let pause = *rng.pick(&[500, 3_000]);
        Self { pause_ms: (pause / 10, pause), paused }
    }
}

/// Replaces all faults of a plan with several datacenters by a pause of all hosts in one of them.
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
    /// Questions of resolvers.
    Resolved {
        /// Questions.
        asked: "questions",
        /// Answers with all addresses.
        whole: "complete answers",
        /// Those that led over several other names.
        chains: "alias chains",
        /// Those of a prepared query that passed over a datacenter which stood still.
        failovers: "failovers past a paused datacenter",
        /// Questions without an answer in time, or with a failure.
        failed: "failed",
    }
}

/// A question on its way to a whole answer.
#[derive(Debug)]
struct Resolution {
    host: usize,
    name: Name,
    begun: Instant,
    /// Open questions, of which the first is being asked.
    questions: VecDeque<Question>,
    answered: usize,
    /// The answer so far, once the name itself has one.
    following: Option<Following>,
}

/// All resolvers of a datacenter, and the operator who registers their names.
#[derive(Debug)]
pub struct Resolvers {
    plan: ResolversPlan,
    rng: Rng,
    options: Options,
    zone: Zone,
    /// What the catalog still lacks, and the open call for the first of it.
    unregistered: VecDeque<Request>,
    registering: Option<CallId>,
    names: Vec<Name>,
    /// Names without a whole answer since the clients have stopped.
    unresolved: Vec<Name>,
    open: BTreeMap<CallId, (Resolution, Box<Query>)>,
    counts: Resolved,
}

impl Resolvers {
    fn new(plan: ResolversPlan, of: &Plan) -> Result<Self, String> {
        let datacenter = of.datacenter.as_ref().ok_or("the `resolvers` workload requires several datacenters")?;
        let zone = Zone { here: datacenter.number, datacenters: datacenter.datacenters };
        Ok(Self {
            plan,
            rng: Rng::seeded(0),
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

    /// Goes on with what has become of the first open question, until the agent has to be asked or the answer is whole.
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
            resolution.answered <= MOST_QUESTIONS,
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

    /// Judges an answer, or that there was none in time.
    fn judge(&mut self, world: &World, resolution: &Resolution, answer: Option<&dns::Answer>) -> CheckOutcome {
        let Resolution { host, name: Name { name, homes }, begun, answered, .. } = resolution;
        let code = answer.map_or(Code::Failed, |answer| answer.code);
        let found = answer.map(|answer| addresses_behind(name, answer)).unwrap_or_default();
        let home = homes.iter().copied().find(|home| found.is_subset(&addresses_in(*home)));
        require!(
            found.is_empty() || home.is_some(),
            "dns/remote-addresses",
            [Host(*host)],
            "{} resolved {name} to the unexpected addresses {found:?}",
            event_log::name(*host)
        );
        let is_whole = code == Code::Found && found == home.map(addresses_in).unwrap_or_default();
        self.counts.failed += u64::from(code == Code::Failed);
        self.counts.whole += u64::from(is_whole);
        self.counts.chains += u64::from(is_whole && *answered > 2);
        if is_whole && !world.has_clients() {
            self.unresolved.retain(|other| other.name != *name);
        }
        let is_settled = *begun >= Instant::from_millis(SETTLED_MS);
        // With access control, every answer depends on the datacenter that keeps the tokens.
        let is_independent =
            |paused: usize| paused != self.zone.here && (paused > 0 || !world.plan.has_access_control());
        let Some(paused) = self.plan.paused.filter(|paused| is_settled && is_independent(*paused)) else {
            return Ok(());
        };
        // After a pause, a server has waited in vain for its tokens, and the down policy may hide all instances.
        let may_hide = world.plan.has_access_control();
        require!(
            is_whole || *homes == [paused] && (code != Code::NoSuchName || may_hide),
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

/// Returns the addresses that a stub resolver finds from a name on. It looks at the additional records only for the hosts of a service.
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
        self.rng = world.rng("resolvers", 0);
        self.options.allow_stale = !self.rng.one_in(3);
        if self.rng.one_in(64) {
            self.unregistered.extend(self.zone.crowd());
        }
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if self.unresolved.is_empty() {
            return Ok(());
        }
        world.set_timer(Duration::from_millis(self.rng.between(self.plan.pause_ms.0, self.plan.pause_ms.1)), 0);
        let host = self.rng.below(world.host_count() as u64) as usize;
        self.maybe_register(world, host);
        let name = self.rng.pick(if world.has_clients() { &self.names } else { &self.unresolved }).clone();
        let kind = *self.rng.pick(&[dns::Kind::A, dns::Kind::A, dns::Kind::Srv]);
        // The front end asks for both families of a host at once. One after the other, two failovers could take too long.
        let kind = if name.homes.len() > 1 { dns::Kind::A } else { kind };
        let question = Question { name: name.name.clone(), kind, time: 0, client: None };
        let lookup = dns::look_up(&self.options, question.clone());
        self.counts.asked += 1;
        let (begun, questions) = (world.now(), [question].into());
        self.advance(world, Resolution { host, name, begun, questions, answered: 0, following: None }, lookup)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if self.registering.take_if(|open| *open == id).is_some() {
            // An earlier attempt may have created the query.
            if matches!(answer, Answer::Reply(Ok(_) | Err(Error::BadQuery(_)))) {
                self.unregistered.pop_front();
                self.maybe_register(world, call.host);
            }
            return Ok(());
        }
        let Some((resolution, query)) = self.open.remove(&id) else { return Ok(()) };
        let Answer::Reply(reply) = answer else { return self.judge(world, &resolution, None) };
        let lookup = query.answer(&self.options, reply, &mut self.rng);
        self.advance(world, resolution, lookup)
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        self.unresolved.first().map_or(Ok(()), |Name { name, .. }| {
            Err(violation!("dns/resolves", [], "{name} has not yet resolved to all of its addresses"))
        })
    }

    /// The faults of other datacenters may last longer, and their servers have to be found again.
    fn time_to_converge(&self, _: &World) -> Duration {
        crate::kernel::abroad::TIME_TO_MEET
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("resolvers", self.counts.named())]
    }
}
