//! A model of prepared queries: name resolution, templates, filters, order and failover.

use std::net::IpAddr;

use lictor_core::api::catalog::Meta;
use lictor_core::api::health::Instance;
use lictor_core::api::prepared::{ExecutedQuery, Query, Request, Service};
use lictor_core::api::{self, Error, Reply, Response};
use lictor_core::case::same_name;
use lictor_model::State;
use lictor_model::catalog::ip_of;

use super::{has_tag, instances_of, is_healthy};
use crate::check::CheckOutcome;
use crate::check::window::{Window, unwrapped};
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

fn resolve(state: &State, name: &str) -> Resolved {
    if let Some(query) = state.queries.values().find(|query| query.id.to_string().eq_ignore_ascii_case(name)) {
        let is_plain = query.template.kind.is_empty();
        return if is_plain { Resolved::Found(Box::new(Query::clone(query))) } else { Resolved::TemplateById };
    }
    let applies = |query: &Query| match query.template.kind.is_empty() {
        true => query.name.eq_ignore_ascii_case(name),
        false => name.to_lowercase().starts_with(&query.name.to_lowercase()),
    };
    let longest =
        state.queries.values().filter(|query| !name.is_empty() && applies(query)).max_by_key(|it| it.name.len());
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

/// The parameters of an execution that affect the order and the number of its instances.
#[derive(Clone, Copy, Debug, Default)]
struct Execution<'a> {
    limit: usize,
    near: Option<&'a str>,
    /// The agent that received the call.
    agent: &'a str,
    client: Option<IpAddr>,
}

/// Checks the reply to a request that executes or explains a prepared query. `agent` received the request.
pub(crate) fn check(window: Window<'_>, agent: &str, request: &api::Request, reply: &Reply) -> CheckOutcome {
    let (name, execution) = match request {
        _ if !matches!(reply, Ok(_) | Err(Error::NoSuchQuery | Error::BadQuery(_))) => return Ok(()),
        api::Request::Prepared(Request::Execute { name, limit, near, client, .. }) => {
            (name, Execution { limit: *limit, near: near.as_deref(), agent, client: *client })
        }
        api::Request::Prepared(Request::Explain { name, .. }) => (name, Execution::default()),
        _ => return Ok(()),
    };
    let explains = |state: &State, execution: Execution<'_>| match (resolve(state, name), reply.as_ref().map(unwrapped))
    {
        (Resolved::Found(query), Ok(_)) if !is_modeled(window, &query) => true,
        (Resolved::Found(query), Ok(Response::Explained(read))) => *read.value == *query,
        (Resolved::Found(query), Ok(Response::Executed(read))) => {
            execution.explains(window, state, &query, &read.value)
        }
        (Resolved::Missing, Err(Error::NoSuchQuery)) | (Resolved::TemplateById, Err(Error::BadQuery(_))) => true,
        _ => false,
    };
    let states = window.states();
    require!(
        states.iter().any(|state| explains(state, execution)),
        "query/exact-result",
        [],
        "the reply to {request:?} matches no state that existed during the call\n    newest definition of the \
         prepared query: {:?}\n    reply: {reply:?}",
        resolve(&states[0], name)
    );
    Ok(())
}

/// Returns whether a query's result depends neither on its own token nor on an unknown regular expression.
fn is_modeled(window: Window<'_>, query: &Query) -> bool {
    ["", REGEXP].contains(&query.template.regexp.as_str())
        && (query.token.is_empty() || !window.world.hosts[0].config.acl.is_on())
}

impl Execution<'_> {
    fn explains(&self, window: Window<'_>, state: &State, query: &Query, result: &ExecutedQuery) -> bool {
        let lookup = &query.service;
        if result.service != lookup.service || result.dns_ttl != query.dns_ttl {
            return false;
        }
        let local = selected(state, lookup);
        if !local.is_empty() {
            let is_local = result.datacenter == window.datacenter && result.failovers == 0;
            return is_local && self.is_sorted_selection(state, lookup, &local, &result.instances);
        }
        let mut named: Vec<&String> = lookup.failover.datacenters.iter().flatten().collect();
        named.retain(|name| *name != window.datacenter);
        named.sort();
        named.dedup();
        let nearest = usize::try_from(lookup.failover.nearest_n).unwrap_or_default();
        let others = window.world.plan.datacenter.as_ref().map_or(0, |plan| plan.datacenters - 1);
        if result.failovers > others.min(nearest + named.len()) {
            return false;
        }
        if result.instances.is_empty() {
            return result.datacenter == window.datacenter;
        }
        let is_candidate =
            result.datacenter != window.datacenter && (nearest > 0 || named.contains(&&result.datacenter));
        // The caller's network position is irrelevant in another datacenter.
        let remote = Self { near: None, agent: "", client: None, ..*self };
        let matches =
            |state: &State| remote.is_sorted_selection(state, lookup, &selected(state, lookup), &result.instances);
        is_candidate
            && result.failovers > 0
            && Window { datacenter: &result.datacenter, ..window }.states().iter().any(|state| matches(state))
    }

    /// Returns whether `actual` holds the nearest of the `expected` instances. The instances must be sorted by distance
    /// and truncated to the query's limit.
    fn is_sorted_selection(&self, state: &State, lookup: &Service, expected: &[Instance], actual: &[Instance]) -> bool {
        let count = if self.limit == 0 { expected.len() } else { expected.len().min(self.limit) };
        if actual.len() != count || expected.iter().filter(|instance| actual.contains(instance)).count() != count {
            return false;
        }
        let at_client = || state.nodes().find(|node| self.client.is_some() && ip_of(&node.address) == self.client);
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
        let is_at_origin = |instance: &Instance| same_name(&instance.node.name, origin);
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
    let mut instances = instances_of(state, Some(&lookup.service));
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
