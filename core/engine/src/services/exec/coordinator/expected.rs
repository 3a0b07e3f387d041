//! Expected nodes: the live members that match the job's filters.
//!
//! The coordinator's agent knows the members of its own datacenter by gossip. The catalog says which services they run;
//! each agent keeps its part of it up to date. In another datacenter, the catalog answers both questions.
//!
//! A member's tag says whether it takes part in remote execution. Those that do not are not expected, and those that do
//! must answer. Matching nodes that are not expected are *skipped*, each with a reason.
//!
//! With access control, the catalog hides the services that the token may not read, and nothing tells that it did. A list by
//! service is then never complete.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Answer;
use super::options::{Options, OptionsError};
use super::results::SkipReason;
use super::selection::Selection;
use crate::api::agent::{self, MemberStatus};
use crate::api::catalog::{self, Filter};
use crate::api::health::{self, ANY, CRITICAL, SERF_CHECK_ID};
use crate::api::{ReadOptions, Request, Response};
use crate::config::EXEC_TAG;
use crate::protocol::{PROTOCOL_TAG, Protocol};
use crate::services::event::{Audience, Target};
use crate::services::exec::layout::CommandSpec;

/// Limit of open requests.
const WINDOW: usize = 16;
/// Limit of nodes in another datacenter whose services are looked up, unless the result is required. Each lookup takes long
/// there, and the result decides nothing: it is not complete, and does not tell who takes part.
const MAX_REMOTE_LOOKUPS: usize = 512;

/// Subject of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupRequest {
    /// All members.
    Nodes,
    /// The nodes that the job selects by facts.
    Selection,
    /// Services of one node.
    Services(String),
}

/// Lookup of the expected nodes.
#[derive(Debug)]
pub(super) struct Lookup {
    audience: Audience,
    by_service: bool,
    selection: Option<Selection>,
    /// The nodes that `selection` has selected, once they are known.
    selected: Option<BTreeSet<String>>,
    /// Whether the job skips agents before protocol 10.
    needs_new_agents: bool,
    /// Whether the job runs a named command.
    is_named: bool,
    /// The name of the coordinator's agent.
    agent: String,
    /// Whether the result is required, however many nodes there are.
    is_required: bool,
    /// Number of members that the coordinator's agent reports; `None` in another datacenter.
    member_count: Option<usize>,
    is_remote: bool,
    /// Whether the catalog may hide services.
    has_access_control: bool,
    read: ReadOptions,
    /// The requests that do not depend on any response, and are not made yet.
    first_requests: Vec<LookupRequest>,
    /// The members that cannot run the job.
    unavailable: BTreeMap<String, SkipReason>,
    /// The names of all members that have not left.
    members: BTreeSet<String>,
    to_look_up: VecDeque<String>,
    pending: usize,
    found: BTreeSet<String>,
    /// The members that say that they take part in remote execution.
    willing: BTreeSet<String>,
    certain: bool,
    /// Whether the lookup ended early, with a part of the nodes.
    cut_short: bool,
    /// The reason why the lookup has no result.
    failure: Option<String>,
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
    /// The matching nodes that are not expected.
    pub(super) skipped: BTreeMap<String, SkipReason>,
}

impl Lookup {
    /// Prepares the lookup for a job. Fails if a filter is invalid.
    pub(super) fn new(command: &CommandSpec, options: &Options, read: ReadOptions) -> Result<Self, OptionsError> {
        let selection = Selection::of(options, read.clone())?;
        let first_requests = selection.iter().map(|_| LookupRequest::Selection).chain([LookupRequest::Nodes]).collect();
        Ok(Self {
            audience: options.audience()?,
            by_service: !options.service.is_empty(),
            selection,
            selected: None,
            needs_new_agents: options.needs_new_agents(command),
            is_named: matches!(command, CommandSpec::Named { .. }),
            agent: String::new(),
            is_required: options.addresses_nodes(command) || options.dry_run,
            member_count: None,
            is_remote: false,
            has_access_control: false,
            read,
            first_requests,
            unavailable: BTreeMap::new(),
            members: BTreeSet::new(),
            to_look_up: VecDeque::new(),
            pending: 0,
            found: BTreeSet::new(),
            willing: BTreeSet::new(),
            certain: false,
            cut_short: false,
            failure: None,
        })
    }

    /// Takes the description of the coordinator's agent. `is_remote` says whether the job runs in another datacenter.
    pub(super) fn handle_agent_info(&mut self, info: &agent::AgentInfo, is_remote: bool) {
        self.is_remote = is_remote;
        self.agent.clone_from(&info.config.node_name);
        self.has_access_control = !info.config.acl_datacenter.is_empty();
        let members = info.stats.get("serf_lan").and_then(|lan| lan.get("members"));
        self.member_count = members.and_then(|members| members.parse().ok());
    }

    /// Returns the next request, if one can be made now.
    pub(super) fn next_request(&mut self) -> Option<(LookupRequest, Request)> {
        let read = self.read.clone();
        if let Some(subject) = self.first_requests.pop() {
            self.pending += 1;
            let request = match (&subject, &self.selection) {
                (LookupRequest::Selection, Some(selection)) => selection.request.clone(),
                _ if self.is_remote => {
                    health::Request::State { state: ANY.to_owned(), filter: Filter::default(), read }.into()
                }
                _ => agent::Request::Members { wan: false }.into(),
            };
            return Some((subject, request));
        }
        if self.pending >= WINDOW {
            return None;
        }
        let name = self.to_look_up.pop_front()?;
        self.pending += 1;
        let request = catalog::Request::Node { name: name.clone(), read };
        Some((LookupRequest::Services(name), request.into()))
    }

    /// Takes the result of a request.
    pub(super) fn handle_answer(&mut self, subject: LookupRequest, answer: Answer) {
        self.pending = self.pending.saturating_sub(1);
        match (subject, answer) {
            (LookupRequest::Nodes, Ok(Response::Members(members))) => {
                self.certain = self.member_count == Some(members.len());
                members.iter().for_each(|member| self.add_member(member));
                self.filter_members();
            }
            (LookupRequest::Nodes, Ok(Response::Checks(checks))) => {
                for check in checks.value.iter().filter(|check| check.id == SERF_CHECK_ID) {
                    self.members.insert(check.node.clone());
                    if check.status == CRITICAL {
                        self.unavailable.insert(check.node.clone(), SkipReason::Down);
                    }
                }
                self.filter_members();
            }
            (LookupRequest::Selection, Ok(response)) => {
                self.selected = self.selection.as_ref().and_then(|selection| selection.nodes(&response));
                if self.selected.is_none() {
                    self.fail("the catalog's response has an unexpected type");
                }
            }
            (LookupRequest::Services(name), Ok(Response::NodeServices(read))) => {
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
            (_, Err(error)) => self.fail(&error.text),
            (_, Ok(_)) => self.fail("the response has an unexpected type"),
        }
    }

    fn fail(&mut self, cause: &str) {
        self.failure.get_or_insert_with(|| format!("cannot list the target nodes: {cause}"));
    }

    fn add_member(&mut self, member: &agent::Member) {
        let (name, tag) = (&member.name, |key: &str| member.tags.get(key).map(String::as_str));
        let is_old = tag(PROTOCOL_TAG)
            .and_then(|version| version.parse().ok())
            .is_none_or(|version| Protocol(version) < Protocol::V10);
        let reason = match member.status {
            MemberStatus::Alive if tag(EXEC_TAG) == Some("0") => Some(SkipReason::Disabled),
            MemberStatus::Alive => (is_old && self.needs_new_agents).then_some(SkipReason::Unable),
            MemberStatus::Failed => Some(SkipReason::Down),
            MemberStatus::Leaving => Some(SkipReason::Leaving),
            MemberStatus::Left | MemberStatus::None => return,
        };
        self.members.insert(name.clone());
        self.unavailable.extend(reason.map(|reason| (name.clone(), reason)));
        self.willing.extend((tag(EXEC_TAG) == Some("1")).then(|| name.clone()));
        // The coordinator's agent fires the event. With access control, any server may fire it instead.
        let may_fire = *name == self.agent || self.has_access_control && tag("role") == Some("consul");
        if self.is_named && is_old && may_fire && member.status == MemberStatus::Alive {
            self.failure = Some(format!("the agent {name} is too old to announce named commands: upgrade it first"));
        }
    }

    /// Applies the filter for node names to the members.
    fn filter_members(&mut self) {
        // Services do not matter yet.
        let named: Vec<String> =
            self.members.iter().filter(|name| self.audience.may_have_node(name)).cloned().collect();
        if !self.by_service {
            self.found.extend(named);
        } else if self.is_remote && !self.is_required && named.len() > MAX_REMOTE_LOOKUPS {
            self.fail("the datacenter has too many nodes");
        } else {
            self.to_look_up.extend(named);
        }
    }

    /// Returns the expected nodes, or the reason why they are unknown, once the lookup has ended.
    pub(super) fn result(&self) -> Option<Result<Expected, String>> {
        if let Some(failure) = &self.failure {
            return Some(Err(failure.clone()));
        }
        let over =
            self.cut_short || (self.first_requests.is_empty() && self.pending == 0 && self.to_look_up.is_empty());
        over.then(|| Ok(self.expected()))
    }

    fn expected(&self) -> Expected {
        let (mut nodes, mut skipped) = (BTreeSet::new(), BTreeMap::new());
        for name in self.found.iter().filter(|name| self.selected.as_ref().is_none_or(|all| all.contains(*name))) {
            if let Some(reason) = self.unavailable.get(name) {
                skipped.insert(name.clone(), *reason);
            } else {
                nodes.insert(name.clone());
            }
        }
        if !self.by_service {
            let is_external = |name: &&String| !self.members.contains(*name) && self.audience.may_have_node(name);
            skipped.extend(
                self.selected.iter().flatten().filter(is_external).map(|name| (name.clone(), SkipReason::NoAgent)),
            );
        }
        let willing = self.willing.intersection(&nodes).cloned().collect();
        let reads_catalog = self.by_service || self.selection.is_some();
        let may_lack_nodes = self.is_remote || self.cut_short || (reads_catalog && self.has_access_control);
        Expected { nodes, certain: self.certain && !may_lack_nodes, willing, skipped }
    }
}
