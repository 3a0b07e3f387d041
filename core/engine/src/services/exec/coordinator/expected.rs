//! Expected nodes: the live members that match the job's filters.
//!
//! The coordinator's agent knows the members of its own datacenter by gossip. The catalog says which services they run;
//! each agent keeps its part of it up to date. In another datacenter, the catalog answers both questions.
//!
//! A member's tag says whether it takes part in remote execution. Those that do not are not expected, and those that do
//! must answer.
//!
//! With access control, the catalog hides the services that the token may not read, and nothing tells that it did. A list by
//! service is then never complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::api::agent::{self, MemberStatus};
use crate::api::catalog::{self, Filter};
use crate::api::health::{self, PASSING, SERF_CHECK_ID};
use crate::api::{ReadOptions, Request, Response};
use crate::config::EXEC_TAG;
use crate::services::event::{Audience, Target};

/// Limit of open requests.
const WINDOW: usize = 16;
/// Limit of nodes in another datacenter whose services are looked up, unless the result is required. Each lookup takes long
/// there, and the result decides nothing: it is not complete, and does not tell who takes part.
const MAX_REMOTE_LOOKUPS: usize = 512;

/// Subject of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupRequest {
    /// All live nodes.
    Nodes,
    /// Services of one node.
    Services(String),
}

/// Lookup of the expected nodes.
#[derive(Debug)]
pub(super) struct Lookup {
    audience: Audience,
    by_service: bool,
    /// Whether the result is required, however many nodes there are.
    is_required: bool,
    /// Number of members that the coordinator's agent reports; `None` in another datacenter.
    member_count: Option<usize>,
    is_remote: bool,
    /// Whether the catalog may hide services.
    has_access_control: bool,
    read: ReadOptions,
    is_started: bool,
    to_look_up: VecDeque<String>,
    pending: usize,
    found: BTreeSet<String>,
    /// What the members say of themselves: whether they take part in remote execution.
    take_part: BTreeMap<String, bool>,
    certain: bool,
    /// Whether the lookup ended early, with a part of the nodes.
    cut_short: bool,
    failed: bool,
}

/// The nodes that will answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expected {
    /// Names of the nodes.
    pub(super) nodes: BTreeSet<String>,
    /// Whether the list is complete.
    pub(super) certain: bool,
    /// Those of the nodes that say that they take part in remote execution. Agents of Consul say nothing about it.
    pub(super) willing: BTreeSet<String>,
    /// Names of matching nodes that are not expected, as their configuration disables remote execution.
    pub(super) disabled: BTreeSet<String>,
}

impl Lookup {
    pub(super) fn new(audience: Audience, by_service: bool, is_required: bool, read: ReadOptions) -> Self {
        Self {
            audience,
            by_service,
            is_required,
            member_count: None,
            is_remote: false,
            has_access_control: false,
            read,
            is_started: false,
            to_look_up: VecDeque::new(),
            pending: 0,
            found: BTreeSet::new(),
            take_part: BTreeMap::new(),
            certain: false,
            cut_short: false,
            failed: false,
        }
    }

    /// Takes the description of the coordinator's agent. `is_remote` says whether the job runs in another datacenter.
    pub(super) fn handle_agent_info(&mut self, info: &agent::AgentInfo, is_remote: bool) {
        self.is_remote = is_remote;
        self.has_access_control = !info.config.acl_datacenter.is_empty();
        let members = info.stats.get("serf_lan").and_then(|lan| lan.get("members"));
        self.member_count = members.and_then(|members| members.parse().ok());
    }

    /// Returns the next request, if one can be made now.
    pub(super) fn next_request(&mut self) -> Option<(LookupRequest, Request)> {
        let read = self.read.clone();
        if !self.is_started {
            self.is_started = true;
            self.pending = 1;
            let request = match self.is_remote {
                false => agent::Request::Members { wan: false }.into(),
                true => {
                    let (state, filter) = (PASSING.to_owned(), Filter::default());
                    health::Request::State { state, filter, read }.into()
                }
            };
            return Some((LookupRequest::Nodes, request));
        }
        if self.pending >= WINDOW {
            return None;
        }
        let name = self.to_look_up.pop_front()?;
        self.pending += 1;
        let request = catalog::Request::Node { name: name.clone(), read };
        Some((LookupRequest::Services(name), request.into()))
    }

    /// Takes the response to a request; `None` if it failed.
    pub(super) fn handle_answer(&mut self, subject: LookupRequest, answer: Option<Response>) {
        self.pending = self.pending.saturating_sub(1);
        match (subject, answer) {
            (LookupRequest::Nodes, Some(Response::Members(members))) => {
                self.certain = self.member_count == Some(members.len());
                let alive = || members.iter().filter(|member| member.status == MemberStatus::Alive);
                let says = |member: &agent::Member| Some((member.name.clone(), member.tags.get(EXEC_TAG)? == "1"));
                self.take_part = alive().filter_map(says).collect();
                self.add_nodes(alive().map(|member| member.name.clone()));
            }
            (LookupRequest::Nodes, Some(Response::Checks(checks))) => {
                let alive = checks.value.iter().filter(|check| check.id == SERF_CHECK_ID);
                let names: Vec<String> = alive.map(|check| check.node.clone()).collect();
                self.add_nodes(names.into_iter());
            }
            (LookupRequest::Services(name), Some(Response::NodeServices(read))) => {
                let services = read.value.map(|node| node.services).unwrap_or_default();
                let services: Vec<(&str, &[String])> = services
                    .iter()
                    .map(|service| (service.id.as_str(), service.tags.as_deref().unwrap_or_default()))
                    .collect();
                if self.audience.has(&Target { node: &name, services: &services }) {
                    self.found.insert(name);
                }
            }
            // Further requests may well fail too, each after a timeout. The nodes that were found must still answer.
            (LookupRequest::Services(_), _) if !self.is_required => self.cut_short = true,
            _ => self.failed = true,
        }
    }

    fn add_nodes(&mut self, names: impl Iterator<Item = String>) {
        // Services do not matter yet.
        let named: Vec<String> = names.filter(|name| self.audience.may_have_node(name)).collect();
        if !self.by_service {
            self.found.extend(named);
        } else if self.is_remote && !self.is_required && named.len() > MAX_REMOTE_LOOKUPS {
            self.failed = true;
        } else {
            self.to_look_up.extend(named);
        }
    }

    /// Returns the expected nodes once the lookup has ended; `Some(None)` if it failed.
    pub(super) fn result(&self) -> Option<Option<Expected>> {
        if self.failed {
            return Some(None);
        }
        let over = self.cut_short || (self.is_started && self.pending == 0 && self.to_look_up.is_empty());
        over.then(|| {
            let (disabled, nodes): (BTreeSet<_>, BTreeSet<_>) =
                self.found.iter().cloned().partition(|name| self.take_part.get(name) == Some(&false));
            let willing = nodes.iter().filter(|name| self.take_part.contains_key(*name)).cloned().collect();
            let may_lack_nodes = self.is_remote || self.cut_short || (self.by_service && self.has_access_control);
            Some(Expected { nodes, certain: self.certain && !may_lack_nodes, willing, disabled })
        })
    }
}
