//! A model of prepared queries: writes, name resolution, templates, filters, order and failover.

use std::net::IpAddr;

use lictor_core::api::catalog::Meta;
use lictor_core::api::health::Instance;
use lictor_core::api::prepared::{ExecutedQuery, Query, Request, Service};
use lictor_core::api::{Error, Reply, Response};
use lictor_core::store::Store;

use super::{State, Window, has_tag, is_healthy, queries_in};
use crate::check::CheckOutcome;
use crate::check::store_history::StoreHistory;
use crate::require;

/// The regular expression for query templates. The model can compute capture groups only for this expression.
pub(crate) const REGEXP: &str = "^geo-([a-z]+)(-([a-z]+))?$";

/// How far into a query's result to search for an instance on the `near` node. If one of the first `SEARCH_DEPTH`
/// instances is on that node, it is moved to the front.
const SEARCH_DEPTH: usize = 10;

/// The result of resolving a name.
#[derive(Debug)]
enum Resolved {
    Found(Box<Query>),
    Missing,
    TemplateById,
}

fn resolve(store: &Store, name: &str) -> Resolved {
    let queries = queries_in(store);
    if let Some(query) = queries.iter().find(|query| query.id.to_string().eq_ignore_ascii_case(name)) {
        let is_plain = query.template.kind.is_empty();
        return if is_plain { Resolved::Found(Box::new(Query::clone(query))) } else { Resolved::TemplateById };
    }
    let applies = |query: &Query| match query.template.kind.is_empty() {
        true => query.name.eq_ignore_ascii_case(name),
        false => name.to_lowercase().starts_with(&query.name.to_lowercase()),
    };
    let longest = queries.iter().filter(|query| !name.is_empty() && applies(query)).max_by_key(|it| it.name.len());
    longest.map_or(Resolved::Missing, |query| Resolved::Found(Box::new(render(query, name))))
}

/// Returns groups 1 and 3 of [`REGEXP`], if the name matches.
fn groups(name: &str) -> Option<(&str, &str)> {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    let rest = name.strip_prefix("geo-")?;
    match rest.split_once('-') {
        Some((first, third)) => (is_word(first) && is_word(third)).then_some((first, third)),
        None => is_word(rest).then_some((rest, "")),
    }
}

fn render(template: &Query, name: &str) -> Query {
    let mut query = template.clone();
    if template.template.kind.is_empty() {
        return query;
    }
    let groups = groups(name).filter(|_| template.template.regexp == REGEXP);
    let (first, third) = groups.unwrap_or_default();
    let variables = [
        ("$${", "\0"),
        ("${name.full}", name),
        ("${name.prefix}", template.name.as_str()),
        ("${name.suffix}", &name[template.name.len()..]),
        ("${agent.segment}", ""),
        ("${match(0)}", groups.map_or("", |_| name)),
        ("${match(1)}", first),
        ("${ match ( 1 ) }", first),
        ("${match(3)}", third),
        ("${match(4)}", ""),
        ("${match(-1)}", ""),
        ("\0", "${"),
    ];
    let Service { service, failover, near, tags, node_meta, service_meta, ignored_checks, only_passing: _, connect: _ } =
        &mut query.service;
    let lists = failover.datacenters.iter_mut().flatten().chain(tags.iter_mut().flatten()).chain(ignored_checks);
    for text in lists.chain([service, near]).chain(node_meta.values_mut()).chain(service_meta.values_mut()) {
        *text = variables.iter().fold(text.clone(), |text, (variable, value)| text.replace(variable, value));
    }
    if let Some(tags) = tags.as_mut().filter(|_| template.template.remove_empty_tags) {
        tags.retain(|tag| !tag.is_empty());
    }
    query
}

/// The parameters of a request to execute or explain a prepared query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Execution<'a> {
    pub(crate) datacenter: &'a str,
    pub(crate) name: &'a str,
    pub(crate) limit: usize,
    pub(crate) near: Option<&'a str>,
    /// The agent that received the call.
    pub(crate) agent: &'a str,
    pub(crate) client: Option<IpAddr>,
}

impl Execution<'_> {
    /// Checks a reply. Errors that are unrelated to the query are left to other checkers.
    pub(crate) fn check(&self, window: Window<'_>, reply: &Reply) -> CheckOutcome {
        let states = window.states(self.datacenter);
        let explains = |state: &State| match (resolve(&state.store, self.name), reply) {
            (Resolved::Found(query), Ok(Response::Explained(read))) => *read.value == *query,
            (Resolved::Found(query), Ok(Response::Executed(read))) => self.explains(window, state, &query, &read.value),
            (Resolved::Missing, Err(Error::NoSuchQuery)) | (Resolved::TemplateById, Err(Error::BadQuery(_))) => true,
            (_, Ok(_) | Err(Error::NoSuchQuery | Error::BadQuery(_))) => false,
            (_, Err(_)) => true,
        };
        require!(
            states.iter().any(explains),
            "query/exact-result",
            [],
            "the reply to {self:?} matches no state that existed during the call\n    newest definition of the \
             prepared query: {:?}\n    reply: {reply:?}",
            resolve(&states[0].store, self.name)
        );
        Ok(())
    }

    fn explains(&self, window: Window<'_>, state: &State, query: &Query, result: &ExecutedQuery) -> bool {
        let lookup = &query.service;
        if result.service != lookup.service || result.dns_ttl != query.dns_ttl {
            return false;
        }
        let local = selected(state, lookup);
        if !local.is_empty() {
            let is_local = result.datacenter == self.datacenter && result.failovers == 0;
            return is_local && self.is_sorted_selection(state, lookup, &local, &result.instances);
        }
        let mut named: Vec<&String> = lookup.failover.datacenters.iter().flatten().collect();
        named.retain(|name| *name != self.datacenter);
        named.sort();
        named.dedup();
        let nearest = usize::try_from(lookup.failover.nearest_n).unwrap_or_default();
        let others = window.world.plan.datacenter.as_ref().map_or(0, |plan| plan.datacenters - 1);
        if result.failovers > others.min(nearest + named.len()) {
            return false;
        }
        if result.instances.is_empty() {
            return result.datacenter == self.datacenter;
        }
        let is_candidate = result.datacenter != self.datacenter && (nearest > 0 || named.contains(&&result.datacenter));
        // The caller's network position is irrelevant in another datacenter.
        let remote = Self { near: None, agent: "", client: None, ..*self };
        let matches =
            |state: &State| remote.is_sorted_selection(state, lookup, &selected(state, lookup), &result.instances);
        is_candidate && result.failovers > 0 && window.states(&result.datacenter).iter().any(matches)
    }

    /// Returns whether `actual` holds the nearest of the `expected` instances. The instances must be sorted by distance
    /// and truncated to the query's limit.
    fn is_sorted_selection(&self, state: &State, lookup: &Service, expected: &[Instance], actual: &[Instance]) -> bool {
        let count = if self.limit == 0 { expected.len() } else { expected.len().min(self.limit) };
        if actual.len() != count || expected.iter().filter(|instance| actual.contains(instance)).count() != count {
            return false;
        }
        let at_client = || state.nodes().find(|node| self.client.is_some() && node.address.parse().ok() == self.client);
        let origin = match self.near.filter(|near| !near.is_empty()).unwrap_or(&lookup.near) {
            "_agent" => self.agent,
            "_ip" => at_client().map_or("", |node| node.name.as_str()),
            node => node,
        };
        let distances = |instances: &[Instance]| -> Vec<_> {
            instances.iter().map(|instance| state.distance(origin, &instance.node.name)).collect()
        };
        let (mut sorted, shown) = (distances(expected), distances(actual));
        sorted.sort();
        let is_at_origin = |instance: &Instance| instance.node.name.eq_ignore_ascii_case(origin);
        if !expected.iter().any(is_at_origin) {
            return sorted.starts_with(&shown);
        }
        // Ties are in random order. Before the origin's instance moved to the front, it could have had any position
        // among the equally distant instances.
        let own = state.distance(origin, origin);
        (0..sorted.len()).filter(|position| sorted[*position] == own).any(|position| {
            let mut order = sorted.clone();
            if position < SEARCH_DEPTH {
                order.swap(0, position);
            }
            order.starts_with(&shown) && (position >= SEARCH_DEPTH || is_at_origin(&actual[0]))
        })
    }
}

/// Returns the instances that pass all filters of a query.
fn selected(state: &State, lookup: &Service) -> Vec<Instance> {
    let contains = |meta: &Meta, wanted: &Meta| wanted.iter().all(|(key, value)| meta.get(key) == Some(value));
    let mut instances = state.instances(Some(&lookup.service));
    instances.retain(|instance| {
        let allows = |tag: &String| has_tag(instance, tag.trim_start_matches('!')) != tag.starts_with('!');
        !lookup.connect
            && is_healthy(instance, lookup.only_passing, &lookup.ignored_checks)
            && contains(&instance.node.meta, &lookup.node_meta)
            && contains(&instance.service.meta, &lookup.service_meta)
            && lookup.tags.iter().flatten().all(allows)
    });
    instances
}

/// Checks the reply to a prepared query write, and checks the write's effect. If the query is invalid, `flaw` is a
/// substring of the expected error.
pub(crate) fn check_write(window: Window<'_>, request: &Request, flaw: Option<&str>, reply: &Reply) -> CheckOutcome {
    let (id, wanted) = match request {
        Request::Create(query) => (None, Some(&**query)),
        Request::Update { id, query } => (Some(id.as_str()), Some(&**query)),
        Request::Delete { id } => (Some(id.as_str()), None),
        Request::Get { .. }
        | Request::List { .. }
        | Request::Execute { .. }
        | Request::Remote { .. }
        | Request::Explain { .. } => return Ok(()),
    };
    let datacenter = &window.world.hosts[0].config.datacenter;
    let versions = StoreHistory::versions(window.world, datacenter, window.since, true);
    let is_explained = match reply {
        Ok(response) => {
            let target =
                if let Response::QueryCreated(id) = response { Some(*id) } else { id.and_then(|id| id.parse().ok()) };
            versions.windows(2).any(|pair| {
                let (after, before) = (&pair[0], &pair[1]);
                let (mut expected, index) = (queries_in(before), after.visible_index());
                let created = expected.iter().find(|query| Some(query.id) == target).map(|query| query.create_index);
                expected.retain(|query| Some(query.id) != target);
                expected.extend(wanted.zip(target).map(|(query, id)| {
                    Query { id, create_index: created.unwrap_or(index), modify_index: index, ..query.clone() }.into()
                }));
                expected.sort_by_key(|query| query.id);
                refusal(before, id, wanted, flaw).is_none() && queries_in(after) == expected
            })
        }
        Err(error @ (Error::BadQuery(_) | Error::InvalidSession(_))) => {
            let text = error.to_string();
            versions.iter().any(|store| refusal(store, id, wanted, flaw).is_some_and(|part| text.contains(part)))
        }
        Err(_) => true,
    };
    require!(
        is_explained,
        "query/write-matches-model",
        [],
        "the reply {reply:?} matches no state that existed during the call\n    deliberate error in the request: \
         {flaw:?}\n    request: {request:?}"
    );
    Ok(())
}

/// Returns a substring of the expected error if the store must reject a write. Returns `None` if the write is valid.
fn refusal<'a>(store: &Store, id: Option<&str>, wanted: Option<&Query>, flaw: Option<&'a str>) -> Option<&'a str> {
    let queries = queries_in(store);
    let has_id = |id: &str| queries.iter().any(|query| query.id.to_string() == id);
    if id.is_some_and(|id| !has_id(id)) {
        return Some("non-existent prepared query");
    }
    let wanted = wanted?;
    let mut namesakes =
        queries.iter().filter(|it| it.name.eq_ignore_ascii_case(&wanted.name) && Some(&*it.id.to_string()) != id);
    let is_template = |query: &Query| !query.template.kind.is_empty();
    if flaw.is_some() {
        flaw
    } else if !wanted.name.is_empty() && namesakes.next().is_some() {
        Some("aliases an existing query name")
    } else if is_template(wanted) && namesakes.any(|query| is_template(query)) {
        Some("template with an empty name already exists")
    } else if has_id(&wanted.name) {
        Some("aliases an existing query ID")
    } else {
        // The workload uses only sessions that do not exist.
        (!wanted.session.is_empty()).then_some("invalid session")
    }
}
