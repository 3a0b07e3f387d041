//! Checks the catalog after the cluster has recovered. The catalog must agree with gossip and with every agent's
//! registrations. Any catalog node without a running agent must be marked as failed, unless it is external.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::agent::Agent;
use lictor_core::api::catalog::{Check, Service};
use lictor_core::api::health::{CRITICAL, PASSING, SERF_CHECK_ID, SERVER_SERVICE};
use lictor_core::api::txn::{CatalogOp, CatalogVerb, Op, Record};
use lictor_core::api::{Consistency, Read, ReadOptions, Request, Response, catalog, health};
use lictor_core::case::{same_name, without_case};
use lictor_core::config::Config;
use lictor_core::gossip::{Member, Status};
use lictor_core::id::{CallId, Index};
use lictor_core::registrations::Registrations;
use lictor_core::store::{QueryResult, Store, StoreQuery};
use lictor_core::time::Duration;

use super::{CheckOutcome, Checker};
use crate::world::kernel::{Answer, OpenCall, World};
use crate::world::tally::exempts;
use crate::{require, violation};

/// A checker that runs once, when the simulation ends. It compares the catalog with gossip and with the agents'
/// registrations. It also compares the raft configuration with the existing servers.
#[derive(Debug, Default)]
pub(crate) struct Catalog {
    /// The lowercase names of all agents that have ever started.
    agents: BTreeSet<String>,
    /// The lowercase names of the nodes that clients have asked to register, or that a restore has brought.
    registered: BTreeSet<String>,
    /// The lowercase names of the nodes whose `serfHealth` check a client has asked to delete.
    detached: BTreeSet<String>,
}

/// Returns the nodes whose rows a client's request may change.
pub(super) fn written_nodes(request: &Request) -> Vec<&str> {
    fn node_of(op: &Op) -> Option<&str> {
        match op {
            Op::Kv(_) | Op::Catalog(CatalogOp { verb: CatalogVerb::Get, .. }) => None,
            Op::Catalog(CatalogOp { record: Record::Node(node), .. }) => Some(&node.name),
            Op::Catalog(CatalogOp { record: Record::Service(service), .. }) => Some(&service.node),
            Op::Catalog(CatalogOp { record: Record::Check(check), .. }) => Some(&check.node),
        }
    }
    match request {
        Request::Catalog(catalog::Request::Register(what) | catalog::Request::RegisterKeepingNode(what)) => {
            vec![&what.node.name]
        }
        Request::Catalog(catalog::Request::Deregister(what)) => vec![&what.node],
        Request::Txn(txn) => txn.ops.iter().filter_map(node_of).collect(),
        _ => Vec::new(),
    }
}

impl Catalog {
    /// Records the nodes that a client's request may create.
    fn note_request(&mut self, request: &Request) {
        self.registered.extend(written_nodes(request).into_iter().map(|node| without_case(node).into_owned()));
        let Request::Txn(txn) = request else { return };
        for op in &txn.ops {
            if let Op::Catalog(CatalogOp { verb: CatalogVerb::Delete | CatalogVerb::DeleteCas, record, .. }) = op
                && let Record::Check(check) = record
                && check.id.eq_ignore_ascii_case(SERF_CHECK_ID)
            {
                self.detached.insert(without_case(&check.node).into_owned());
            }
        }
    }

    /// Returns whether a client has deleted the `serfHealth` check of a node whose agent gossip has forgotten. Nothing then
    /// distinguishes the node from an external one.
    fn is_detached(&self, node: &str, observer: &Agent) -> bool {
        let name = without_case(node).into_owned();
        self.agents.contains(&name)
            && self.detached.contains(&name)
            && member_of(observer, node).is_none()
            && observer.store().checks_of(node).all(|check| check.id != SERF_CHECK_ID)
    }

    /// Returns whether `node` is external: a client has registered the node, and no agent has ever had its name. A client
    /// can also [adopt](is_adopted) the node of an agent.
    fn is_external(&self, node: &str, is_adopted: bool) -> bool {
        let name = without_case(node).into_owned();
        self.registered.contains(&name) && (!self.agents.contains(&name) || is_adopted)
    }
}

/// Returns whether the agent of `node` has left, and the node has another ID and no `serfHealth` check.
fn is_adopted(node: &str, observer: &Agent) -> bool {
    let store = observer.store();
    member_of(observer, node).is_some_and(|member| {
        member.status() == Status::Left
            && store.checks_of(node).all(|check| check.id != SERF_CHECK_ID)
            && store.node(node).is_some_and(|row| member.id() != Some(&row.id))
    })
}

impl Checker for Catalog {
    fn handle_start(&mut self, world: &mut World, host: usize) -> CheckOutcome {
        self.agents.insert(without_case(&world.hosts[host].config.name).into_owned());
        Ok(())
    }

    fn handle_request(&mut self, _: &mut World, _: usize, request: &Request) -> CheckOutcome {
        self.note_request(request);
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, call: &OpenCall, _: &Answer) -> CheckOutcome {
        // `handle_request` does not see a call that is routed through another datacenter.
        if call.remote.is_some() {
            self.note_request(&call.call.request);
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if world.plan.pool.as_ref().is_none_or(|pool| pool.sync_ms == 0) {
            return Ok(());
        }
        members_are_the_servers(world)?;
        let model = &world.record.model;
        let restored = model.restores().iter().flat_map(|index| model.at(*index).nodes());
        self.registered.extend(restored.map(|node| without_case(&node.name).into_owned()));
        let agents: Vec<_> = world.agents().map(|(host, agent)| (&world.hosts[host].config, agent)).collect();
        let Some((_, first)) = agents.first() else { return Ok(()) };
        let is_detached = |node: &str| exempts("catalog/no-stale-node", self.is_detached(node, first));
        let is_external = |node: &str| self.is_external(node, is_adopted(node, first) || is_detached(node));
        agrees(first.store(), &agents, is_external)
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.time_to_register()
    }
}

/// Checks that the raft configuration contains exactly the existing servers. Each server must be a voter and have its
/// current address.
fn members_are_the_servers(world: &World) -> CheckOutcome {
    let Some(members) = world.record.raft.members() else {
        return Err(violation!("raft/members-known", [], "no raft configuration has been committed"));
    };
    for (_, target) in world.servers() {
        let id = world.plan.peer(target.server);
        require!(
            members.is_voter(id) && members.address(id) == Some(target.address()),
            "catalog/servers-vote",
            [],
            "server {id} is not a voter at address {} in the raft configuration {members}",
            target.address()
        );
    }
    let count = world.servers().count();
    require!(
        members.servers.len() == count,
        "catalog/only-servers-vote",
        [],
        "the cluster has {count} servers, but the raft configuration is {members}"
    );
    Ok(())
}

/// The state for checking that a query's indexes never decrease. For each query, it holds the indexes of the latest
/// result, and the store's index at that time.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    seen: Vec<(Request, Seen)>,
}

#[derive(Clone, Copy, Debug)]
struct Seen {
    applied: Index,
    index: Index,
    changed: Index,
}

impl Indexes {
    /// Checks that query indexes never decrease as the store advances, even after deletions. This applies both to the
    /// index returned to clients and to the index that wakes blocking queries.
    pub(crate) fn never_go_back(&mut self, store: &Store, node: &str, services: &[&str]) -> CheckOutcome {
        let read = || ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
        let filter = catalog::Filter::default;
        let mut questions: Vec<Request> = vec![
            catalog::Request::Nodes { filter: filter(), read: read() }.into(),
            catalog::Request::Services { node_meta: BTreeMap::new(), read: read() }.into(),
            catalog::Request::Node { name: node.to_owned(), read: read() }.into(),
            health::Request::Node { name: node.to_owned(), read: read() }.into(),
            health::Request::State { state: CRITICAL.to_owned(), filter: filter(), read: read() }.into(),
        ];
        for name in services.iter().map(|&name| name.to_owned()) {
            let (name, service) = (name.clone(), name);
            let of = health::Request::Service {
                name: name.clone(),
                tag: None,
                passing: false,
                filter: filter(),
                read: read(),
            };
            questions.push(of.into());
            questions.push(catalog::Request::Service { name, tag: None, filter: filter(), read: read() }.into());
            questions.push(health::Request::Checks { service, filter: filter(), read: read() }.into());
        }
        questions.iter().try_for_each(|question| self.check_query(store, question))
    }

    fn check_query(&mut self, store: &Store, question: &Request) -> CheckOutcome {
        let answer = StoreQuery::of(question).and_then(|question| store.read(question));
        let Some(QueryResult { index, changed, .. }) = answer else {
            return Err(violation!("catalog/answers", [], "the store returned no result for {question:?}"));
        };
        let now = Seen { applied: store.index(), index, changed };
        let Some((_, seen)) = self.seen.iter_mut().find(|(known, _)| known == question) else {
            self.seen.push((question.clone(), now));
            return Ok(());
        };
        if exempts("catalog/monotonic-index", now.applied < seen.applied) {
            return Ok(());
        }
        require!(
            now.index >= seen.index && now.changed >= seen.changed,
            "catalog/monotonic-index",
            [],
            "the index of the query {question:?} decreased from {seen:?} to {now:?}"
        );
        *seen = now;
        Ok(())
    }
}

/// Checks that the catalog agrees with all running agents.
fn agrees(store: &Store, agents: &[(&Config, &Agent)], is_external: impl Fn(&str) -> bool) -> CheckOutcome {
    let mut passing = BTreeSet::new();
    for (config, agent) in agents {
        let name = config.name.as_str();
        is_known(store, config)?;
        is_server_service_right(store, config)?;
        node_agrees(store, agent.view().config())?;
        services_agree(store, name, agent.local())?;
        checks_agree(store, name, agent.local())?;
        require!(
            agent.local().is_in_sync(),
            "catalog/in-sync",
            [Subject::name(name)],
            "the catalog matches the local registrations of agent {name}, but the agent still marks them as out of \
             sync"
        );
        passing.extend(passing_of(agent.local()).map(|id| (name.to_owned(), id)));
    }
    no_other_nodes(store, agents, &is_external)?;
    passing_services_match(store, &passing, is_external)
}

fn is_known(store: &Store, config: &Config) -> CheckOutcome {
    let name = config.name.as_str();
    let Some(node) = store.node(name) else {
        return Err(violation!("catalog/node-known", [Subject::name(name)], "node {name} is missing from the catalog"));
    };
    let (address, id) = (config.gossip.address.ip().to_string(), config.id.0.to_string());
    require!(
        node.address == address,
        "catalog/node-address",
        [Subject::name(name)],
        "the catalog lists node {name} at {}, but its address is {address}",
        node.address
    );
    require!(
        node.id == id,
        "catalog/node-id",
        [Subject::name(name)],
        "the catalog lists node {name} with the ID {}, but its ID is {id}",
        node.id
    );
    let serf = store.checks_of(name).find(|check| check.id == SERF_CHECK_ID);
    let status = serf.map_or("unknown", |check| check.status.as_str());
    require!(
        status == PASSING,
        "catalog/node-alive",
        [Subject::name(name)],
        "node {name} is running, but its serfHealth check in the catalog is {status}"
    );
    Ok(())
}

/// Checks the fields of a node that only its agent writes. `config` includes the reloaded settings.
fn node_agrees(store: &Store, config: &Config) -> CheckOutcome {
    let name = config.name.as_str();
    let Some(node) = store.node(name) else { return Ok(()) };
    let lan = node.tagged_addresses.as_ref().and_then(|addresses| addresses.get("lan"));
    require!(
        node.meta == config.local.node_meta && lan == Some(&node.address),
        "catalog/node-agrees",
        [Subject::name(name)],
        "the catalog lists {node:?}, but the agent has the metadata {:?} and tags its address with `lan`",
        config.local.node_meta
    );
    Ok(())
}

fn is_server_service_right(store: &Store, config: &Config) -> CheckOutcome {
    let name = config.name.as_str();
    let is_server = store.services_of(name).any(|service| service.id == SERVER_SERVICE);
    require!(
        is_server == config.server,
        "catalog/server-service",
        [Subject::name(name)],
        "the catalog entry of node {name} {} the service {SERVER_SERVICE}, which every server and no client agent must \
         have",
        if is_server { "has" } else { "lacks" }
    );
    Ok(())
}

/// Returns the fields of a service that must be equal on its agent and in the catalog.
pub(super) fn synced(service: &Service) -> Service {
    let tags = service.tags.clone().filter(|tags| !tags.is_empty());
    Service { node: String::new(), tags, create_index: Index(0), modify_index: Index(0), ..service.clone() }
}

fn services_agree(store: &Store, name: &str, local: &Registrations) -> CheckOutcome {
    let mine: BTreeMap<String, _> = local.services().map(|service| (service.id.clone(), synced(service))).collect();
    let mut theirs: BTreeMap<String, _> =
        store.services_of(name).map(|service| (service.id.clone(), synced(service))).collect();
    theirs.remove(SERVER_SERVICE);
    require!(
        mine == theirs,
        "catalog/services-agree",
        [Subject::name(name)],
        "agent {name} has the services {mine:?}, but the catalog lists {theirs:?}"
    );
    Ok(())
}

pub(super) fn checks_agree(store: &Store, name: &str, local: &Registrations) -> CheckOutcome {
    // A change of only the output waits for minutes, and older protocols cannot store the type.
    let shape = |check: &Check| {
        let texts = [&check.status, &check.service_id, &check.service_name, &check.name, &check.notes];
        (texts.map(String::clone), check.definition.clone())
    };
    let is_of_agent = |check: &Check| !check.id.eq_ignore_ascii_case(SERF_CHECK_ID);
    let mine = local.checks().filter(|check| is_of_agent(check));
    let mine: BTreeMap<String, _> = mine.map(|check| (check.id.clone(), shape(check))).collect();
    let theirs = store.checks_of(name).filter(|check| is_of_agent(check));
    let theirs: BTreeMap<String, _> = theirs.map(|check| (check.id.clone(), shape(check))).collect();
    require!(
        mine == theirs,
        "catalog/checks-agree",
        [Subject::name(name)],
        "agent {name} has the checks {mine:?}, but the catalog lists {theirs:?}"
    );
    Ok(())
}

/// Returns whether `node` is the node of `member`. A client can change the case of a node's name.
fn is_member_of(member: &Member, node: &str) -> bool {
    same_name(member.name.as_str(), node)
}

/// Returns the member that an agent's gossip lists for `node`.
fn member_of<'a>(agent: &'a Agent, node: &str) -> Option<&'a Member> {
    let gossip = agent.gossip();
    gossip.member(node).or_else(|| gossip.members().find(|it| is_member_of(it, node)))
}

/// Checks the catalog nodes whose agent is not running. Each of them must be marked as failed. The node of an agent
/// that left the cluster must have been removed.
fn no_other_nodes(store: &Store, agents: &[(&Config, &Agent)], is_external: impl Fn(&str) -> bool) -> CheckOutcome {
    let names: BTreeSet<&str> = agents.iter().map(|(config, _)| config.name.as_str()).collect();
    for node in store.nodes().filter(|node| !names.contains(node.name.as_str()) && !is_external(&node.name)) {
        let name = &node.name;
        // After a power cut, only the agents that have saved the member know it.
        let is_unseen = |agent: &Agent| agent.gossip().unseen().any(|it| is_member_of(&it.member, name));
        let is_saved = agents.iter().any(|(_, agent)| is_unseen(agent));
        for (config, agent) in agents {
            let status = member_of(agent, name).map(Member::status);
            require!(
                status == Some(Status::Failed) || exempts("catalog/no-stale-node", status.is_none() && is_saved),
                "catalog/no-stale-node",
                [Subject::name(name)],
                "node {name} is down and still in the catalog, but {} reports its gossip status as {status:?} instead \
                 of failed",
                config.name
            );
        }
        let serf = store.checks_of(name).find(|check| check.id == SERF_CHECK_ID);
        require!(
            serf.is_some_and(|check| check.status == CRITICAL),
            "catalog/node-failed",
            [Subject::name(name)],
            "node {name} has failed, but its serfHealth check in the catalog is not critical"
        );
    }
    Ok(())
}

/// Returns the IDs of an agent's healthy services. A service is healthy if all of its checks and its node's checks are
/// passing. A service in maintenance mode is therefore not healthy.
fn passing_of(local: &Registrations) -> impl Iterator<Item = String> {
    let fails = |service: &str| {
        local
            .checks()
            .any(|check| check.status != PASSING && (check.service_id.is_empty() || check.service_id == service))
    };
    local.services().map(|service| service.id.clone()).filter(move |id| !fails(id))
}

/// Checks that queries for healthy services return exactly the instances in `expected`.
fn passing_services_match(
    store: &Store,
    expected: &BTreeSet<(String, String)>,
    is_external: impl Fn(&str) -> bool,
) -> CheckOutcome {
    let names: BTreeSet<String> = store
        .nodes()
        .flat_map(|node| store.services_of(&node.name))
        .map(|service| service.name.clone())
        .filter(|name| name != SERVER_SERVICE)
        .collect();
    let mut found = BTreeSet::new();
    for name in names {
        let read = ReadOptions { consistency: Consistency::Stale, index: Index(0), wait: None };
        let request =
            health::Request::Service { name, tag: None, passing: true, filter: catalog::Filter::default(), read };
        let Some(Ok(Response::HealthOf(Read { value: instances, .. }))) =
            store.read(&request).map(|answer| answer.reply)
        else {
            return Err(violation!(
                "catalog/answers",
                [],
                "the store returned no result for a query for healthy services"
            ));
        };
        let of_agents = instances.iter().filter(|instance| !is_external(&instance.node.name));
        found.extend(of_agents.map(|instance| (instance.node.name.clone(), instance.service.id.clone())));
    }
    require!(
        found == *expected,
        "catalog/passing-services",
        [],
        "a query for healthy services returned {found:?}, but the healthy services on the agents are {expected:?}"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_registered_nodes_without_an_agent_are_external() {
        let mut checker = Catalog { agents: ["n1".to_owned()].into(), ..Catalog::default() };
        for name in ["Db", "N1"] {
            let node = catalog::Node { name: name.to_owned(), ..catalog::Node::default() };
            let registration = catalog::Registration { node, ..catalog::Registration::default() };
            checker.note_request(&catalog::Request::Register(Box::new(registration)).into());
        }
        assert_eq!(["DB", "n1", "ext-a"].map(|name| checker.is_external(name, false)), [true, false, false]);
        assert_eq!(["n1", "n2"].map(|name| checker.is_external(name, true)), [true, false]);
    }
}
