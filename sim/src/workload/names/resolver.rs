//! Drives [`lictor_core::dns`] in the same way as the runtime's DNS server, and checks each step.

use std::net::{Ipv4Addr, Ipv6Addr};

use lictor_core::api::{Call, Consistency, Reply, Response};
use lictor_core::dns::{self, Answer, Code, Data, Following, Kind, Lookup, Query, Question, Record};
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use super::{Names, Open, TIMEOUT};
use crate::check::CheckOutcome;
use crate::check::names::Window;
use crate::check::names::catalog::rows_of;
use crate::check::names::dns::{Asked, Judge, Subject};
use crate::check::names::queries::Execution;
use crate::kernel::{Ask, World};
use crate::require;

/// The maximum number of reads for one DNS lookup: one that is discarded as too stale, one for the name, and one for
/// the name's children.
const MAX_READS: usize = 3;

/// The row count at which a lookup counts as large. The server must not handle a large lookup on a shared thread.
const LARGE_ROW_COUNT: usize = 256;

/// A DNS lookup in progress.
#[derive(Debug)]
pub(super) struct Resolution {
    host: usize,
    asked: Asked,
    since: Instant,
    reads: usize,
    /// Whether the next read may be stale.
    is_stale: bool,
}

impl Names {
    pub(super) fn resolve(&mut self, world: &mut World, host: usize, asked: Asked) -> CheckOutcome {
        let lookup = dns::look_up(&self.options, asked.question.clone());
        let (class, expected) = (lookup.class().name(), asked.subject.class());
        require!(
            class == expected,
            "dns/class",
            [],
            "the lookup of {} is classified as {class}, expected {expected}",
            asked.question.name
        );
        let resolution = Resolution { host, asked, since: world.now(), reads: 0, is_stale: self.options.allow_stale };
        self.advance(world, resolution, lookup, None)
    }

    fn advance(
        &mut self,
        world: &mut World,
        mut resolution: Resolution,
        lookup: Lookup,
        last: Option<&Reply>,
    ) -> CheckOutcome {
        let is_elsewhere = matches!(lookup, Lookup::Elsewhere(_));
        let query = match lookup {
            Lookup::Ask(query) => query.up_to(resolution.asked.most),
            Lookup::Answer(answer) | Lookup::Elsewhere(answer) => {
                let Resolution { asked, since, .. } = &resolution;
                let states =
                    Window { world, since: *since, is_stale: self.options.allow_stale }.states(&asked.datacenter);
                Judge { options: &self.options, asked, answer: &answer, is_elsewhere }.check(&states, last)?;
                self.counts.answers += u64::from(!answer.answers.is_empty());
                self.counts.missing += u64::from(answer.code == Code::NoSuchName);
                return check_following(&asked.question, answer);
            }
        };
        let (host, name) = (resolution.host, &resolution.asked.question.name);
        let token = world.hosts[host].config.acl.master_token.clone();
        let call = query.call_with_token(&self.options, token.as_deref());
        let consistency = if resolution.is_stale { Consistency::Stale } else { Consistency::Default };
        resolution.reads += 1;
        require!(
            resolution.reads <= MAX_READS
                && call.request.read_options().is_none_or(|read| read.consistency == consistency)
                && call.token == Some(token.unwrap_or_default()),
            "dns/expected-read",
            [],
            "read number {} of the lookup of {name} is {call:?}, expected at most {MAX_READS} reads, each with the \
             DNS token and the consistency {consistency:?}",
            resolution.reads
        );
        if let Some(reply) = self.execute_on_view(world, host, &resolution.asked, &call)? {
            return self.handle_dns_reply(world, resolution, &query, &reply);
        }
        let id = world.ask(host, Ask::of(call).within(TIMEOUT));
        self.open.extend(id.map(|id| (id, Open::Dns(Box::new((resolution, query))))));
        Ok(())
    }

    /// Tries to execute a prepared query on the published view. Only prepared queries need this step, because the
    /// simulator's kernel already tries all other reads on the view.
    fn execute_on_view(
        &mut self,
        world: &World,
        host: usize,
        asked: &Asked,
        call: &Call,
    ) -> Result<Option<Reply>, String> {
        let target = &world.hosts[host];
        let runs = target.agent.is_some() && !target.is_paused(world.now());
        let Some(view) = target.view.as_ref().filter(|_| runs) else { return Ok(None) };
        let (store, is_slow) = (view.store(), view.goes_through_much(&call.request));
        let services = || store.nodes().flat_map(|node| store.services_of(&node.name));
        let is_crowded = |name: &str| services().filter(|service| service.name == name).count() >= LARGE_ROW_COUNT;
        let reply = view.execute(target.clock.local(world.now()), call, &mut self.rng);
        let must_be_slow = match (&asked.subject, &reply) {
            (Subject::Service(name, _), _) => is_crowded(name),
            (_, Some(Ok(Response::Executed(read)))) => is_crowded(&read.value.service),
            _ => false,
        };
        require!(
            if is_slow { services().count() >= LARGE_ROW_COUNT } else { !must_be_slow },
            "dns/slow-lookups",
            [Host(host)],
            "the DNS lookup {call:?} is misclassified: `goes_through_much` (whether the lookup is expensive) is \
             {is_slow}, with {} instances in the catalog",
            services().count()
        );
        require!(
            !matches!(&reply, Some(Ok(Response::Executed(read))) if read.value.instances.is_empty()),
            "query/view-leaves-failover",
            [Host(host)],
            "the read-only view answered {call:?} with no instances, instead of passing the query to the agent for \
             failover to another datacenter"
        );
        self.counts.on_view += u64::from(reply.is_some());
        Ok(reply)
    }

    pub(super) fn handle_dns_reply(
        &mut self,
        world: &mut World,
        mut resolution: Resolution,
        query: &Query,
        reply: &Reply,
    ) -> CheckOutcome {
        let Resolution { host, asked, since, is_stale, reads } = &resolution;
        let name = &asked.question.name;
        if let Subject::Query(name) = &asked.subject
            && (*reads == 1 || matches!(reply, Ok(Response::Executed(_))))
        {
            let (datacenter, agent) = (asked.datacenter.as_str(), world.hosts[*host].config.name.as_str());
            let execution = Execution { datacenter, name, limit: 0, near: None, agent, client: asked.question.client };
            execution.check(Window { world, since: *since, is_stale: *is_stale }, reply)?;
        }
        let (rows, meta) = match reply {
            Ok(Response::Executed(read)) => (read.value.instances.len(), Some(read.meta)),
            Ok(response) => (rows_of(response).map_or(0, |rows| rows.len()), response.clone().meta_mut().copied()),
            Err(_) => (0, None),
        };
        require!(
            dns::is_large(reply) == (rows >= LARGE_ROW_COUNT),
            "dns/slow-lookups",
            [],
            "`dns::is_large` misclassifies a reply with {rows} rows"
        );
        let is_too_stale = *is_stale && meta.is_some_and(|meta| meta.last_contact > self.options.max_stale);
        let answer = |rng: &mut Rng| query.clone().answer(&self.options, reply.clone(), rng);
        let lookup = answer(&mut self.rng);
        require!(
            !is_too_stale || matches!(lookup, Lookup::Ask(_)),
            "dns/max-stale",
            [Host(*host)],
            "the DNS query for {name} was answered from data that is older than `max_stale` allows: {meta:?}"
        );
        let is_shuffled = matches!(reply, Ok(Response::HealthOf(_))) && asked.question.kind == Kind::Srv;
        if is_shuffled && matches!(&lookup, Lookup::Answer(found) if found.answers.len() > 1) {
            let varies = (0..1_000).any(|seed| answer(&mut Rng::seeded(seed)) != lookup);
            require!(
                varies,
                "dns/random-order",
                [],
                "DNS answers for {name} always list the instances in the same order, instead of shuffling them"
            );
        }
        resolution.is_stale &= !is_too_stale;
        self.advance(world, resolution, lookup, Some(reply))
    }
}

/// Resolves the external host names in a DNS answer through a simulated recursor. Checks that the addresses of those
/// hosts are added to the answer, and that nothing else changes.
fn check_following(question: &Question, answer: Answer) -> CheckOutcome {
    let record = |name: &str, kind| {
        let data = match kind {
            Kind::A => Data::A(Ipv4Addr::new(192, 0, 2, name.len() as u8)),
            Kind::Aaaa => Data::Aaaa(Ipv6Addr::LOCALHOST),
            _ => Data::Txt("unrelated".to_owned()),
        };
        Record { name: name.to_owned(), ttl: 60, data }
    };
    let mut expected = answer.clone();
    let (section, kinds) = match question.kind {
        Kind::A | Kind::Aaaa => (&mut expected.answers, vec![question.kind]),
        Kind::Srv | Kind::Ns => (&mut expected.additionals, vec![Kind::A, Kind::Aaaa]),
        _ => (&mut expected.additionals, Vec::new()),
    };
    let records = || answer.answers.iter().chain(&answer.additionals);
    let mut hosts: Vec<&str> = records().filter_map(Record::target).collect();
    hosts.retain(|host| records().all(|record| record.name != *host));
    hosts.sort_unstable();
    hosts.dedup();
    section.extend(hosts.iter().flat_map(|host| kinds.iter().map(|kind| record(host, *kind))));

    let mut following = Following::new(question, answer);
    for next in following.questions() {
        let (upper, kind) = (next.name.to_uppercase(), next.kind);
        following.add(&next, vec![record(&upper, kind), record(&next.name, kind), record(&next.name, Kind::Txt)]);
    }
    let (open, actual) = (following.questions(), following.into_answer());
    require!(
        open.is_empty() && actual == expected,
        "dns/external-hosts",
        [],
        "following the aliases in the answer to {question:?} gave {actual:?} and left the questions {open:?} \
         unanswered, expected {expected:?} and no unanswered questions"
    );
    Ok(())
}
