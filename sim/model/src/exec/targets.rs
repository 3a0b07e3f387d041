//! Derives a job's targets from the replies about members and services, and checks the coordinator's choice.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::agent::{AgentInfo, Member, MemberStatus};
use lictor_core::api::health::{CRITICAL, SERF_CHECK_ID};
use lictor_core::api::{Consistency, Request, Response, catalog, health};
use lictor_core::config::EXEC_TAG;
use lictor_core::exec::coordinator::{Answer, Options, SkipReason, Skipped};
use lictor_core::protocol::{PROTOCOL_TAG, Protocol};
use regex::Regex;

use super::{Job, Judge, Verdict};

/// The maximum number of remote nodes whose services a job looks up, if the job can run without the results.
const MAX_REMOTE_LOOKUPS: usize = 512;

/// A regular expression from a job's options. `None` stands for the empty option, which matches everything.
#[derive(Debug)]
struct Pattern(Option<Regex>);

impl Pattern {
    fn new(text: &str) -> Self {
        Self((!text.is_empty()).then(|| Regex::new(text).expect("the job's filters should be valid")))
    }

    fn matches(&self, text: &str) -> bool {
        self.0.as_ref().is_none_or(|regex| regex.is_match(text))
    }

    fn matches_tags(&self, service: &catalog::Service) -> bool {
        self.0.is_none() || service.tags.iter().flatten().any(|tag| self.matches(tag))
    }
}

/// The facts that the coordinator has received about the job's datacenter.
#[derive(Debug)]
pub(super) struct Lookup {
    node_filter: Pattern,
    service_filter: Pattern,
    tag_filter: Pattern,

    /// The name of the coordinator's agent.
    agent: String,
    /// Whether the coordinator's agent runs Lictor, as all remote agents then do.
    is_lictor: bool,
    pub(super) is_remote: bool,
    has_access_control: bool,
    /// The number of members according to the agent's statistics, which no token filters.
    member_count: Option<usize>,

    /// The members whose names match, each with the reason to skip it. `None` until the list has arrived.
    members: Option<BTreeMap<String, Option<SkipReason>>>,
    has_all_members: bool,
    /// The members that are known to run Lictor.
    pub(super) lictor_agents: BTreeSet<String>,
    /// Whether an agent that may fire the job's event is too old for named commands.
    has_old_announcer: bool,

    /// The nodes that the catalog has selected, for a job with such filters.
    selected: Option<BTreeSet<String>>,
    /// Whether each node that was looked up has a matching service.
    has_service: BTreeMap<String, bool>,
    has_failed_lookup: bool,
}

impl Lookup {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            node_filter: Pattern::new(&options.node),
            service_filter: Pattern::new(&options.service),
            tag_filter: Pattern::new(&options.tag),
            agent: String::new(),
            is_lictor: false,
            is_remote: false,
            has_access_control: false,
            member_count: None,
            members: None,
            has_all_members: false,
            lictor_agents: BTreeSet::new(),
            has_old_announcer: false,
            selected: None,
            has_service: BTreeMap::new(),
            has_failed_lookup: false,
        }
    }

    /// Records a reply, if it concerns the job's targets.
    pub(super) fn handle_answer(&mut self, job: &Job, request: &Request, answer: &Answer) {
        match (request, answer) {
            (Request::Catalog(catalog::Request::Node { name, .. }), Ok(Response::NodeServices(read))) => {
                let mut services = read.value.iter().flat_map(|node| &node.services);
                let matches =
                    services.any(|it| self.service_filter.matches(&it.id) && self.tag_filter.matches_tags(it));
                self.has_service.insert(name.clone(), matches);
            }
            (Request::Catalog(catalog::Request::Node { .. }), _) => self.has_failed_lookup = true,
            (_, Ok(Response::AgentInfo(info))) => self.handle_agent_info(job, info),
            (_, Ok(Response::Members(members))) => self.handle_members(job, members),
            (_, Ok(Response::Checks(read))) => {
                // Only the catalog of a remote datacenter is available, and it lacks the gossip tags.
                let checks =
                    read.value.iter().filter(|it| it.id == SERF_CHECK_ID && self.node_filter.matches(&it.node));
                let members = checks.map(|it| (it.node.clone(), (it.status == CRITICAL).then_some(SkipReason::Down)));
                let members: BTreeMap<_, _> = members.collect();
                if self.is_lictor {
                    self.lictor_agents.extend(members.keys().cloned());
                }
                self.members = Some(members);
            }
            (_, Ok(Response::Nodes(read))) => {
                self.selected = Some(read.value.iter().map(|node| node.name.clone()).collect());
            }
            // These requests find a remote server, or follow the service during a rollout.
            (Request::Health(health::Request::Service { name, read, .. }), _)
                if *name != job.options.service_name || read.consistency == Consistency::Consistent => {}
            (_, Ok(Response::HealthOf(read))) => {
                let instances = read.value.iter().filter(|instance| self.tag_filter.matches_tags(&instance.service));
                self.selected = Some(instances.map(|instance| instance.node.name.clone()).collect());
            }
            _ => {}
        }
    }

    fn handle_agent_info(&mut self, job: &Job, info: &AgentInfo) {
        self.agent.clone_from(&info.config.node_name);
        self.is_remote = job.options.datacenter.as_ref().is_some_and(|name| *name != info.config.datacenter);
        self.is_lictor = info.stats.get("exec").and_then(|exec| exec.get("collects")).is_some_and(|it| it == "true");
        self.has_access_control = !info.config.acl_datacenter.is_empty();
        self.member_count = info.stats.get("serf_lan").and_then(|lan| lan.get("members")?.parse().ok());
    }

    fn handle_members(&mut self, job: &Job, members: &[Member]) {
        self.has_all_members = self.member_count == Some(members.len());

        let mut matching = BTreeMap::new();
        for member in members {
            let tag = |key: &str| member.tags.get(key).map(String::as_str);
            let is_old =
                tag(PROTOCOL_TAG).and_then(|it| it.parse().ok()).is_none_or(|it| Protocol(it) < Protocol::FLOOR);
            let reason = match member.status {
                MemberStatus::Left | MemberStatus::None => continue,
                MemberStatus::Failed => Some(SkipReason::Down),
                MemberStatus::Leaving => Some(SkipReason::Leaving),
                MemberStatus::Alive if tag(EXEC_TAG) == Some("0") => Some(SkipReason::Disabled),
                MemberStatus::Alive => (is_old && job.needs_new_agents()).then_some(SkipReason::Unable),
            };

            let announces = member.name == self.agent || self.has_access_control && tag("role") == Some("consul");
            self.has_old_announcer |= announces && is_old && member.status == MemberStatus::Alive;
            if !is_old || tag(EXEC_TAG).is_some() {
                self.lictor_agents.insert(member.name.clone());
            }
            if self.node_filter.matches(&member.name) {
                matching.insert(member.name.clone(), reason);
            }
        }
        self.members = Some(matching);
    }

    /// Returns the nodes that match all filters, each with the reason to skip it. Returns `None` if a reply is missing.
    fn matching(&self, job: &Job) -> Option<BTreeMap<String, Option<SkipReason>>> {
        let members = self.members.as_ref()?;
        let by_service = !job.options.service.is_empty();
        let lacks_services = by_service && self.has_service.len() < members.len() && !self.has_failed_lookup;
        let lacks_selection = job.selects_in_catalog() && self.selected.is_none();
        if lacks_services || lacks_selection {
            return None;
        }

        let mut matching = members.clone();
        matching.retain(|name, _| self.selected.as_ref().is_none_or(|selected| selected.contains(name)));
        if by_service {
            matching.retain(|name, _| self.has_service.get(name) == Some(&true));
            return Some(matching);
        }

        for name in self.selected.iter().flatten().filter(|name| self.node_filter.matches(name)) {
            matching.entry(name.clone()).or_insert(Some(SkipReason::NoAgent));
        }
        Some(matching)
    }

    /// Returns whether the job must fail before it starts.
    pub(super) fn prevents(&self, job: &Job) -> bool {
        let has_no_target = self.matching(job).is_some_and(|nodes| nodes.values().all(Option::is_some));
        job.is_named() && self.has_old_announcer || job.names_targets() && has_no_target
    }

    /// Returns whether the coordinator may read the services of each node.
    pub(super) fn may_read_services(&self, job: &Job) -> bool {
        let is_required = job.names_targets() || job.options.dry_run;
        let is_small = self.members.as_ref().is_some_and(|members| members.len() <= MAX_REMOTE_LOOKUPS);
        !self.is_remote || is_required || is_small
    }

    /// Returns whether the replies rule out further targets.
    fn is_certain(&self, job: &Job) -> bool {
        let reads_catalog = job.selects_in_catalog() || !job.options.service.is_empty();
        let may_hide_nodes = reads_catalog && self.has_access_control;
        self.has_all_members && !self.has_failed_lookup && !may_hide_nodes
    }
}

impl Judge {
    pub(super) fn check_skipped(&mut self, skipped: &Skipped) -> Verdict {
        let reason = self.lookup.matching(&self.job).and_then(|nodes| *nodes.get(&skipped.node)?);
        require!(self, reason == Some(skipped.reason), "exec/expected-nodes", "got {skipped:?}, expected {reason:?}");

        self.skipped.insert(skipped.node.clone(), skipped.reason);
        Ok(())
    }

    /// Checks that the targets and the skipped nodes are exactly the nodes that match the filters.
    pub(super) fn check_targets(&mut self, targets: &[String], is_certain: bool) -> Verdict {
        let skipped = self.skipped.iter().map(|(name, reason)| (name.clone(), Some(*reason)));
        let reported: BTreeMap<_, _> = skipped.chain(targets.iter().map(|name| (name.clone(), None))).collect();
        let matching = self.lookup.matching(&self.job);
        require!(
            self,
            matching.as_ref() == Some(&reported) && targets.is_sorted(),
            "exec/expected-nodes",
            "the coordinator expects or skips the nodes {reported:?}, but its replies imply {matching:?}"
        );

        let may_be_certain = self.lookup.is_certain(&self.job);
        require!(self, !is_certain || may_be_certain, "exec/expected-nodes", "{targets:?} may be incomplete");

        let waits_needlessly = may_be_certain && !is_certain && !self.lookup.is_remote;
        require!(self, !waits_needlessly, "exec/expected-nodes", "{targets:?} is known to be complete");

        let is_partial = self.job.names_targets() && self.lookup.has_failed_lookup;
        require!(self, !is_partial, "exec/expected-nodes", "the job names {targets:?} after a failed lookup");

        self.targets = targets.to_vec();
        Ok(())
    }
}
