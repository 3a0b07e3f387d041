//! Drives [`lictor_core::dns`] in the same way as the runtime's DNS server, and checks each step.

use std::net::{Ipv4Addr, Ipv6Addr};

use lictor_core::api::{Call, Consistency, Reply, Request, Response, prepared};
use lictor_core::dns::{self, Answer, Code, Data, Following, Kind, Lookup, Query, Question, Record};
use lictor_core::rng::Rng;
use lictor_core::time::Instant;

use super::{Names, Open};
use crate::check::CheckOutcome;
use crate::check::filters::rows::rows_of;
use crate::check::names::dns::{Asked, Judge, Subject};
use crate::check::names::queries;
use crate::check::window::{Window, unwrapped};
use crate::require;
use crate::traffic::workload::client::{Step, Turn};
use crate::world::kernel::{Ask, World};

/// The next call of a lookup, or `None` if the lookup is complete.
type Progress = Result<Option<Step>, String>;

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
    /// Whether the lookup uses the agent's cache, whose results may have any age.
    is_cached: bool,
}

impl Names {
    pub(super) fn resolve(&mut self, world: &World, turn: Turn<'_>, asked: Asked) -> Progress {
        let lookup = dns::look_up(&self.options, asked.question.clone());
        let (class, expected) = (lookup.class().name(), asked.subject.class());
        require!(
            class == expected,
            "dns/class",
            [],
            "the lookup of {} is classified as {class}, expected {expected}",
            asked.question.name
        );
        let is_stale = self.options.allow_stale;
        let is_cached = is_stale && turn.rng.one_in(4);
        let since = if is_cached { Instant::ZERO } else { world.now() };
        let resolution = Resolution { host: turn.host, asked, since, reads: 0, is_stale, is_cached };
        self.advance(world, turn, resolution, lookup, None)
    }

    fn advance(
        &mut self,
        world: &World,
        turn: Turn<'_>,
        mut resolution: Resolution,
        lookup: Lookup,
        last: Option<&Reply>,
    ) -> Progress {
        let is_elsewhere = matches!(lookup, Lookup::Elsewhere(_));
        let query = match lookup {
            Lookup::Ask(query) => query.up_to(resolution.asked.most),
            Lookup::Answer(answer) | Lookup::Elsewhere(answer) => {
                let Resolution { asked, since, .. } = &resolution;
                let window =
                    Window { world, datacenter: &asked.datacenter, since: *since, is_stale: self.options.allow_stale };
                let judge = Judge { options: &self.options, asked, answer: &answer, is_elsewhere };
                judge.check(&window.states(), last)?;
                self.counts.answers += u64::from(!answer.answers.is_empty());
                self.counts.missing += u64::from(answer.code == Code::NoSuchName);
                return check_following(&asked.question, answer).map(|()| None);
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
                && call.token == Some(token.unwrap_or_default())
                && executes_as_asked(&call, &resolution.asked),
            "dns/expected-read",
            [],
            "read number {} of the lookup of {name} is {call:?}, expected at most {MAX_READS} reads, each with the \
             DNS token and the consistency {consistency:?}",
            resolution.reads
        );
        if let Some(reply) = self.execute_on_view(world, turn.rng, host, &resolution.asked, &call)? {
            return self.handle_dns_reply(world, turn, resolution, &query, &reply);
        }
        let call = if resolution.is_cached { dns::Caching::new(self.options.node_ttl).apply(call) } else { call };
        self.open.insert(turn.client, Open::Dns(Box::new((resolution, query))));
        Ok(Some(Step::from(Ask::of(call)).at(host).direct()))
    }

    /// Tries to execute a prepared query on the published view. Only prepared queries need this step, because the
    /// simulator's kernel already tries all other reads on the view.
    fn execute_on_view(
        &mut self,
        world: &World,
        rng: &mut Rng,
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
        let reply = view.execute(target.clock.local(world.now()), call, rng);
        if let Some(reply) = &reply {
            queries::check(Window::local(world, world.now()), &target.config.name, &call.request, reply)?;
        }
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
        world: &World,
        turn: Turn<'_>,
        mut resolution: Resolution,
        query: &Query,
        reply: &Reply,
    ) -> Progress {
        let Resolution { host, asked, is_stale, .. } = &resolution;
        let name = &asked.question.name;
        let plain = reply.as_ref().map(unwrapped).cloned().map_err(Clone::clone);
        let (rows, meta) = match &plain {
            Ok(Response::Executed(read)) => (read.value.instances.len(), Some(read.meta)),
            Ok(response) => (rows_of(response).map_or(0, |(rows, _)| rows.len()), response.clone().meta_mut().copied()),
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
        let lookup = answer(turn.rng);
        require!(
            !is_too_stale || matches!(lookup, Lookup::Ask(_)),
            "dns/max-stale",
            [Host(*host)],
            "the DNS query for {name} was answered from data that is older than `max_stale` allows: {meta:?}"
        );
        let is_shuffled = matches!(plain, Ok(Response::HealthOf(_))) && asked.question.kind == Kind::Srv;
        if is_shuffled && matches!(&lookup, Lookup::Answer(found) if found.answers.len() > 1) {
            let varies = (0..1_000).any(|seed| answer(&mut Rng::seeded(seed)) != lookup);
            require!(
                varies,
                "dns/random-order",
                [],
                "DNS answers for {name} always list the instances in the same order, instead of shuffling them"
            );
        }
        let is_hit = matches!(reply, Ok(Response::Cached(answer)) if answer.age.is_some());
        self.counts.tag_hits += u64::from(is_hit && rows > 0 && matches!(asked.subject, Subject::Service(_, Some(_))));
        resolution.is_stale &= !is_too_stale;
        self.advance(world, turn, resolution, lookup, Some(&plain))
    }
}

/// Returns whether a call that executes a prepared query has the name, the datacenter and the client of its question.
fn executes_as_asked(call: &Call, asked: &Asked) -> bool {
    let Request::Prepared(prepared::Request::Execute { name, client, .. }) = &call.request else { return true };
    asked.subject == Subject::Query(name.clone())
        && *client == asked.question.client
        && call.datacenter.as_ref().is_none_or(|name| *name == asked.datacenter)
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
