//! Checks DNS answers against the catalog:
//!
//! - An answer contains exactly the instances of a service that are healthy at that moment.
//! - The TTL is the configured one.
//! - No server answers from data that is older than the staleness limit.
//! - A query for an alias returns the addresses of the alias's target.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use lictor_core::agent::Agent;
use lictor_core::api::catalog::Service;
use lictor_core::api::health::Instance as Healthy;
use lictor_core::api::{Call, Consistency, Read, ReadMeta, Response};
use lictor_core::dns::{Answer, Data, Following, Kind, Lookup, Options, Question, look_up};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use super::names::dns::{Asked, Judge, Subject};
use super::{CheckOutcome, Checker};
use crate::world::event_log;
use crate::world::kernel::World;
use crate::world::kernel::rng::RngExt as _;
use crate::{require, violation};

/// Number of steps between two DNS queries.
const INTERVAL: u64 = 120;

/// The interval between alias lookups, as a multiple of `INTERVAL`. While only servers are registered, ordinary DNS
/// queries also use this longer interval.
const RARELY: u64 = 7;

/// The configured TTLs in seconds, by service name pattern. Each of the first few services gets a different TTL.
const TTLS: [(&str, u64); 4] = [("service-0", 5), ("service-0*", 6), ("service-*", 7), ("*", 8)];

/// Maximum age of the data in an answer.
const MAX_STALE: Duration = Duration::from_millis(500);

/// A checker that periodically resolves a service on a server.
#[derive(Debug, Default)]
pub(crate) struct Dns {
    steps: u64,
}

impl Checker for Dns {
    fn handle_step(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.steps += 1;
        if !self.steps.is_multiple_of(INTERVAL) || world.plan.pool.is_none() {
            return Ok(());
        }
        let is_rare = self.steps.is_multiple_of(RARELY * INTERVAL);
        let Some(agent) = world.agent(host).filter(|_| world.hosts[host].config.server) else { return Ok(()) };
        // A view cannot resolve a token that is missing from its store.
        let acl = &agent.view().config().acl;
        let lacks_token = acl.master_token.as_ref().map_or(acl.is_on(), |token| agent.store().token(token).is_none());
        if world.plan.is_secondary() || lacks_token {
            return Ok(());
        }
        // The view was published by the last batch, so it may be older than the store.
        if agent.view().index() != agent.store().index() || !agent.raft().has_state() {
            return Ok(());
        }
        let state = world.record.model.at(agent.store().index());
        let is_label = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        let services = state.nodes().flat_map(|node| state.services_of(&node.name));
        let services: BTreeSet<&str> = services.map(|service| &*service.name).filter(is_label).collect();
        let rng = &mut Rng::seeded(self.steps);
        let chosen = services.iter().nth(rng.below(services.len().max(1) as u64) as usize);
        let Some(name) = chosen.filter(|_| is_rare || services.len() > 1) else { return Ok(()) };
        let options = Options {
            datacenter: world.hosts[host].config.datacenter.clone(),
            only_passing: rng.one_in(2),
            max_stale: MAX_STALE,
            service_ttl: TTLS.map(|(name, ttl)| (name.to_owned(), Duration::from_secs(ttl))).into(),
            ..Options::default()
        };
        let now = world.hosts[host].clock.local(world.now());
        let ask = |question: &Question| ask(agent, &options, question, (now, self.steps));
        let kind = *rng.pick(&[Kind::A, Kind::A, Kind::Srv]);
        let question = Question { kind, ..question(&format!("{name}.service.consul")) };
        let Some(answer) = ask(&question)? else { return Ok(()) };
        let subject = Subject::Service(name.to_lowercase(), None);
        let asked = Asked {
            question,
            subject,
            datacenter: options.datacenter.clone(),
            domain: options.domain.clone(),
            most: usize::MAX,
        };
        let judge = Judge { options: &options, asked: &asked, answer: &answer, is_elsewhere: false };
        judge.check(std::slice::from_ref(state), None)?;
        // Only the workload that registered an alias knows its target.
        if !is_rare || answer.answers.iter().any(|record| record.target().is_some()) {
            return Ok(());
        }
        let node = state.node(&world.hosts[host].config.name);
        let node = node.map(|node| (format!("{}.node.consul", node.name), node.address.parse().into_iter().collect()));
        let service = (kind == Kind::A).then(|| (asked.question.name, addresses(&answer)));
        for (target, expected) in service.into_iter().chain(node) {
            let Some(addresses) = resolve_through_aliases(&options, &target, ask)? else { continue };
            require!(
                addresses == expected,
                "dns/alias-addresses",
                [Host(host)],
                "{} resolved an alias of {target} to {addresses:?}, expected {expected:?}",
                event_log::name(host)
            );
        }
        Ok(())
    }
}

fn question(name: &str) -> Question {
    Question { name: name.to_owned(), kind: Kind::A, time: 0, client: None }
}

fn addresses(answer: &Answer) -> BTreeSet<IpAddr> {
    let addresses = answer.answers.iter().filter_map(|record| match record.data {
        Data::A(address) => Some(address.into()),
        _ => None,
    });
    addresses.collect()
}

/// Returns a server's answer to a DNS question, or `None` if the server would forward the query to the leader.
fn ask(
    agent: &Agent,
    options: &Options,
    question: &Question,
    (now, seed): (Instant, u64),
) -> Result<Option<Answer>, String> {
    let name = &question.name;
    let query = match look_up(options, question.clone()) {
        Lookup::Ask(query) => query,
        Lookup::Answer(answer) | Lookup::Elsewhere(answer) => return Ok(Some(answer)),
    };
    let token = agent.view().config().acl.master_token.clone();
    let reply = agent.view().answer(now, &Call { token, ..query.call(options) });
    let reply = reply
        .ok_or_else(|| violation!("dns/answers", [], "a server could not answer a DNS query from its local state"))?;
    let age = match &reply {
        Ok(Response::HealthOf(read)) => read.meta.last_contact,
        Ok(Response::NodeServices(read)) => read.meta.last_contact,
        other => {
            return Err(violation!(
                "dns/response-type",
                [],
                "unexpected response to the DNS lookup of {name}: {other:?}"
            ));
        }
    };
    match query.answer(options, reply, &mut Rng::seeded(seed)) {
        Lookup::Answer(answer) => {
            require!(
                age <= MAX_STALE,
                "dns/max-stale",
                [],
                "the DNS answer for {name} used data that was {age:?} old, which exceeds the staleness limit"
            );
            Ok(Some(answer))
        }
        Lookup::Ask(again) => {
            let read = again.call(options).request.read_options().map(|read| read.consistency);
            require!(
                age > MAX_STALE && read == Some(Consistency::Default),
                "dns/single-lookup",
                [],
                "the DNS lookup of {name} made an unexpected second request: {again:?}"
            );
            Ok(None)
        }
        other => Err(violation!("dns/answers", [], "the DNS lookup of {name} produced no answer: {other:?}")),
    }
}

/// Resolves a name through two alias services in a row, and returns the addresses. The second alias points to `target`.
/// Returns `None` if the server would forward a query to the leader.
fn resolve_through_aliases(
    options: &Options,
    target: &str,
    ask: impl Fn(&Question) -> Result<Option<Answer>, String>,
) -> Result<Option<BTreeSet<IpAddr>>, String> {
    const ALIASES: [&str; 2] = ["alias-1.service.consul", "alias-2.service.consul"];
    let answer_of = |question: &Question| {
        let address = match ALIASES.iter().position(|alias| *alias == question.name) {
            None => return ask(question),
            Some(0) => ALIASES[1],
            Some(_) => target,
        };
        let service = Arc::new(Service { address: address.to_owned(), ..Service::default() });
        let instance = Healthy { node: Arc::default(), service, checks: Vec::new() };
        let reply = Response::HealthOf(Read { value: vec![instance], meta: ReadMeta::default() });
        let Lookup::Ask(query) = look_up(options, question.clone()) else {
            return Err(violation!(
                "dns/alias-is-service",
                [],
                "the DNS name {} was not recognized as a service name",
                question.name
            ));
        };
        match query.answer(options, Ok(reply), &mut Rng::seeded(0)) {
            Lookup::Answer(answer) => Ok(Some(answer)),
            other => {
                Err(violation!("dns/answers", [], "the DNS lookup of {} produced no answer: {other:?}", question.name))
            }
        }
    };
    let first = question(ALIASES[0]);
    let Some(answer) = answer_of(&first)? else { return Ok(None) };
    let mut following = Following::new(&first, answer);
    loop {
        let questions = following.questions();
        if questions.is_empty() {
            return Ok(Some(addresses(&following.into_answer())));
        }
        for question in questions {
            let Some(answer) = answer_of(&question)? else { return Ok(None) };
            following.add(&question, answer.answers);
        }
    }
}
