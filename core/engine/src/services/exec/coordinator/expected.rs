//! Determines which nodes are expected to respond to a job. These are the live members that match the job's filters.
//!
//! For the local datacenter, the members come from the agent's gossip pool. Their services come from the catalog, where
//! each agent keeps its own entries up to date. For a remote datacenter, both members and services come from the
//! catalog.
//!
//! A Lictor agent must respond, unless its gossip tag shows that remote execution is disabled. A remote datacenter's tags
//! are invisible, so all of its live agents must respond. A node that matches the filters but is not expected to respond
//! is *skipped*, and the reason is recorded.
//!
//! With access control enabled, the catalog silently hides the services that the token may not read. If nodes are
//! selected by service, the resulting list is therefore never considered complete.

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
use crate::peers::floor::is_too_old;
use crate::services::event::{Audience, Target};
use crate::services::exec::layout::CommandSpec;

/// The maximum number of concurrent requests.
const WINDOW: usize = 16;
/// The maximum number of nodes whose services are looked up in a remote datacenter. With more nodes, the lookup is
/// abandoned, unless the job cannot proceed without it.
///
/// Remote lookups are slow and normally only informational: their result is incomplete and does not show which nodes
/// have remote execution enabled.
const MAX_REMOTE_LOOKUPS: usize = 512;

/// The data that a lookup request fetches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LookupRequest {
    /// All members.
    Nodes,
    /// The nodes that the job selects through a catalog query.
    Selection,
    /// The services of one node.
    Services(String),
}

/// The state of the lookup that determines which nodes should respond to the job.
#[derive(Debug)]
pub(super) struct Lookup {
    audience: Audience,
    by_service: bool,
    selection: Option<Selection>,
    /// The nodes that `selection` has selected, once they are known.
    selected: Option<BTreeSet<String>>,
    /// Whether the job skips Consul's agents, and agents below the floor.
    needs_new_agents: bool,
    /// Whether the job runs a named command.
    is_named: bool,
    /// The name of the coordinator's agent.
    agent: String,
    /// Whether the job needs the list of expected nodes in order to proceed. If so, `MAX_REMOTE_LOOKUPS` does not
    /// apply.
    is_required: bool,
    /// The number of members in the local datacenter, as reported by the coordinator's agent. `None` if unknown.
    member_count: Option<usize>,
    is_remote: bool,
    /// Whether the coordinator's agent is Lictor, which cannot federate with Consul.
    is_lictor: bool,
    /// Whether the catalog may hide services.
    has_access_control: bool,
    read: ReadOptions,
    /// The unsent requests that start the lookup. They can be sent without waiting for any response.
    first_requests: Vec<LookupRequest>,
    /// The members that cannot run the job.
    unavailable: BTreeMap<String, SkipReason>,
    /// The names of all members that have not left.
    members: BTreeSet<String>,
    to_look_up: VecDeque<String>,
    pending: usize,
    found: BTreeSet<String>,
    /// The members that are known to be Lictor agents.
    lictor_agents: BTreeSet<String>,
    certain: bool,
    /// Whether the lookup ended early with a partial result.
    ended_early: bool,
    /// The reason why the lookup failed.
    failure: Option<String>,
}

/// The nodes that are expected to respond.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Expected {
    /// The names of the nodes.
    pub(super) nodes: BTreeSet<String>,
    /// Whether the list is complete.
    pub(super) certain: bool,
    /// The expected nodes whose silence fails the job. A Consul agent may have remote execution disabled without saying so.
    pub(super) must_answer: BTreeSet<String>,
    /// The nodes that match the filters but are not expected to respond.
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
            is_lictor: false,
            has_access_control: false,
            read,
            first_requests,
            unavailable: BTreeMap::new(),
            members: BTreeSet::new(),
            to_look_up: VecDeque::new(),
            pending: 0,
            found: BTreeSet::new(),
            lictor_agents: BTreeSet::new(),
            certain: false,
            ended_early: false,
            failure: None,
        })
    }

    /// Records information about the coordinator's agent. `is_remote` indicates that the job runs in a remote
    /// datacenter.
    pub(super) fn handle_agent_info(&mut self, info: &agent::AgentInfo, is_remote: bool, is_lictor: bool) {
        self.is_remote = is_remote;
        self.is_lictor = is_lictor;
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

    /// Handles the result of a request.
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
                    self.lictor_agents.extend(self.is_lictor.then(|| check.node.clone()));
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
                let services = read.value.map_or_default(|node| node.services);
                let services: Vec<(&str, &[String])> = services
                    .iter()
                    .map(|service| (service.id.as_str(), service.tags.as_deref().unwrap_or_default()))
                    .collect();
                if self.audience.has(&Target { node: &name, services: &services }) {
                    self.found.insert(name);
                }
            }
            // Stop early, because further requests would probably time out too. The nodes found so far must still
            // respond.
            (LookupRequest::Services(_), _) if !self.is_required => self.ended_early = true,
            (_, Err(error)) => self.fail(&error.text),
            (_, Ok(_)) => self.fail("the response has an unexpected type"),
        }
    }

    fn fail(&mut self, cause: &str) {
        self.failure.get_or_insert_with(|| format!("cannot list the target nodes: {cause}"));
    }

    fn add_member(&mut self, member: &agent::Member) {
        let (name, tag) = (&member.name, |key: &str| member.tags.get(key).map(String::as_str));
        // This includes the agents of Consul, which have no version tag.
        let is_old = is_too_old(&member.tags);
        let reason = match member.status {
            MemberStatus::Alive if tag(EXEC_TAG) == Some("0") => Some(SkipReason::Disabled),
            MemberStatus::Alive => (is_old && self.needs_new_agents).then_some(SkipReason::Unable),
            MemberStatus::Failed => Some(SkipReason::Down),
            MemberStatus::Leaving => Some(SkipReason::Leaving),
            MemberStatus::Left | MemberStatus::None => return,
        };
        self.members.insert(name.clone());
        self.unavailable.extend(reason.map(|reason| (name.clone(), reason)));
        self.lictor_agents.extend((!is_old || tag(EXEC_TAG).is_some()).then(|| name.clone()));
        // The coordinator's agent fires the event. With access control, any server may fire it instead.
        let may_fire = *name == self.agent || self.has_access_control && tag("role") == Some("consul");
        if self.is_named && is_old && may_fire && member.status == MemberStatus::Alive {
            self.failure =
                Some(format!("the agent {name} is too old to start the job of a named command: upgrade it first"));
        }
    }

    /// Applies the node name filter to the members.
    fn filter_members(&mut self) {
        // Services are checked later, once they have been looked up.
        let named: Vec<String> =
            self.members.iter().filter(|name| self.audience.may_have_node(name)).cloned().collect();
        if !self.by_service {
            self.found.extend(named);
        } else if self.is_remote && !self.is_required && named.len() > MAX_REMOTE_LOOKUPS {
            self.fail("the remote datacenter has too many nodes to look up the services of each");
        } else {
            self.to_look_up.extend(named);
        }
    }

    /// Returns the result of the lookup, which is either the expected nodes or an error message. Returns `None` if the
    /// lookup is still in progress.
    pub(super) fn result(&self) -> Option<Result<Expected, String>> {
        if let Some(failure) = &self.failure {
            return Some(Err(failure.clone()));
        }
        let over =
            self.ended_early || (self.first_requests.is_empty() && self.pending == 0 && self.to_look_up.is_empty());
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
        let must_answer = self.lictor_agents.intersection(&nodes).cloned().collect();
        let reads_catalog = self.by_service || self.selection.is_some();
        let may_lack_nodes = self.is_remote || self.ended_early || (reads_catalog && self.has_access_control);
        Expected { nodes, certain: self.certain && !may_lack_nodes, must_answer, skipped }
    }
}
