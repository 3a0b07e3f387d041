//! Generates a job and the datacenter in which it runs, and decides which mock nodes respond.

use std::collections::BTreeMap;

use lictor_core::api::agent::MemberStatus;
use lictor_core::exec::coordinator::{Canary, Options, SkipReason};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::SessionId;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use crate::harness::RngExt as _;

/// The name of the coordinator's agent.
pub(super) const AGENT: &str = "a0";
/// The datacenter of the coordinator's agent.
pub(super) const HOME: &str = "home";
/// The other datacenter.
pub(super) const REMOTE: &str = "remote";
/// The name and the ID of the service that some nodes run.
pub(super) const SERVICE: &str = "web";
/// The name of the named command.
pub(super) const COMMAND: &str = "deploy";
/// The maximum number of nodes whose services the coordinator looks up in a remote datacenter. Each node takes one
/// lookup. The limit applies only to plain jobs, because they can run without the results.
const MAX_REMOTE_LOOKUPS: usize = 512;

/// A node of the job's datacenter.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The gossip status, or `None` for a node that is only in the catalog.
    pub(super) status: Option<MemberStatus>,
    /// Whether the agent advertises remote execution as enabled, or `None` if the agent does not advertise this
    /// setting.
    pub(super) exec: Option<bool>,
    pub(super) protocol: Option<u32>,
    pub(super) is_server: bool,
    /// The tag of [`SERVICE`], or `None` if the node does not run that service.
    pub(super) tag: Option<&'static str>,
    /// Whether the node matches the options `node_meta` and `filter`.
    pub(super) is_in_rack: bool,
}

impl Node {
    fn draw(rng: &mut Rng) -> Self {
        let odd = [MemberStatus::Failed, MemberStatus::Failed, MemberStatus::Leaving, MemberStatus::Left];
        Self {
            status: (!rng.one_in(12)).then(|| if rng.one_in(6) { *rng.pick(&odd) } else { MemberStatus::Alive }),
            exec: (!rng.one_in(6)).then(|| !rng.one_in(8)),
            protocol: if rng.one_in(6) { *rng.pick(&[None, Some(13)]) } else { Some(*rng.pick(&[14, 15])) },
            is_server: rng.one_in(3),
            tag: *rng.pick(&[None, Some("green"), Some("blue"), Some("blue"), Some("blue")]),
            is_in_rack: !rng.one_in(5),
        }
    }

    pub(super) fn is_member(&self) -> bool {
        self.status.is_some_and(|status| status != MemberStatus::Left)
    }

    fn is_old(&self) -> bool {
        self.protocol.is_none_or(|protocol| protocol < 14)
    }
}

/// A test case: a job and the datacenter in which it runs.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) command: CommandSpec,
    pub(super) options: Options,
    pub(super) session: SessionId,
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) has_access_control: bool,
    /// The value of `Stats.exec.collects` on the coordinator's agent. `None` stands for a Consul agent, which lacks
    /// this field.
    pub(super) collects: Option<bool>,
    /// Whether ACLs hide some members from the token. The agent's member count then exceeds the length of the member
    /// list.
    pub(super) hides_members: bool,
}

impl Case {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let command = match rng.below(6) {
            0 => CommandSpec::Named { name: COMMAND.to_owned(), params: [("to".to_owned(), "7".to_owned())].into() },
            1 => CommandSpec::Program(vec!["uname".to_owned(), "-r".to_owned()]),
            2 => CommandSpec::Script("#!/bin/sh\n".into()),
            _ => CommandSpec::Command("uptime".to_owned()),
        };
        let mut options = draw_options(rng);
        if !matches!(command, CommandSpec::Named { .. }) && rng.one_in(5) {
            "jobs".clone_into(&mut options.prefix);
        }
        let (count, padding) = if rng.one_in(12) { (rng.between(18, 30), 30) } else { (rng.between(1, 6), 2) };
        let mut nodes = BTreeMap::from([(AGENT.to_owned(), Node::draw(rng))]);
        for number in 1..count {
            let name =
                format!("{}{number}{}", rng.pick(&["a", "a", "a.", "b+"]), "x".repeat(rng.below(padding) as usize));
            nodes.insert(name, Node::draw(rng));
        }
        let mut case = Self {
            command,
            options,
            session: SessionId(rng.uuid()),
            nodes,
            has_access_control: rng.one_in(3),
            collects: *rng.pick(&[None, Some(false), Some(true), Some(true), Some(true)]),
            hides_members: rng.one_in(6),
        };
        if rng.one_in(100) {
            case.make_large(rng);
        }
        case
    }

    /// Gives the job `MAX_REMOTE_LOOKUPS` nodes, or one more, to test the limit on service lookups. The job usually
    /// targets a remote datacenter.
    fn make_large(&mut self, rng: &mut Rng) {
        let datacenter = (!rng.one_in(4)).then(|| REMOTE.to_owned());
        self.options =
            Options { service: SERVICE.to_owned(), datacenter, dry_run: rng.one_in(4), ..Options::default() };
        let node = Node { status: Some(MemberStatus::Alive), tag: None, ..Node::draw(rng) };
        let count = MAX_REMOTE_LOOKUPS + *rng.pick(&[0, 1, 1]);
        self.nodes = (0..count).map(|number| (format!("a{number}"), node.clone())).collect();
    }

    pub(super) fn is_remote(&self) -> bool {
        self.options.datacenter.as_deref() == Some(REMOTE)
    }

    pub(super) const fn is_named(&self) -> bool {
        matches!(self.command, CommandSpec::Named { .. })
    }

    /// Returns whether the job uses a feature that Consul and older Lictor agents lack: a named command, a timeout or a
    /// health gate.
    pub(super) const fn needs_new_agents(&self) -> bool {
        self.is_named() || self.options.timeout.is_some() || self.options.wait_healthy.is_some()
    }

    pub(super) const fn is_rollout(&self) -> bool {
        self.options.max_parallel.is_some() || self.options.canary.is_some() || self.options.wait_healthy.is_some()
    }

    pub(super) fn selects_in_catalog(&self) -> bool {
        !self.options.service_name.is_empty() || self.selects_rack()
    }

    fn selects_rack(&self) -> bool {
        !self.options.node_meta.is_empty() || !self.options.filter.is_empty()
    }

    /// Returns whether the job's events list their targets by name.
    pub(super) fn names_targets(&self) -> bool {
        self.is_rollout() || self.selects_in_catalog() || self.needs_new_agents()
    }

    pub(super) fn prefix(&self) -> String {
        if self.is_named() { format!("_rexec/named/{COMMAND}") } else { self.options.prefix.clone() }
    }

    /// Returns the key `<prefix>/<session>/<rest>` for this job.
    pub(super) fn key(&self, rest: &str) -> String {
        format!("{}/{}/{rest}", self.prefix(), self.session)
    }

    /// Returns whether the node filter, which is empty or an anchored prefix, matches a name.
    pub(super) fn matches_name(&self, name: &str) -> bool {
        name.starts_with(self.options.node.trim_start_matches('^'))
    }

    /// Returns whether `node` matches the catalog query with which the job selects its nodes.
    pub(super) fn is_selected(&self, node: &Node) -> bool {
        (node.is_in_rack || !self.selects_rack()) && (node.tag.is_some() || self.options.service_name.is_empty())
    }

    /// Returns whether a node matches all of the job's filters.
    pub(super) fn matches(&self, name: &str, node: &Node) -> bool {
        let Options { service, tag, .. } = &self.options;
        self.matches_name(name)
            && self.is_selected(node)
            && (service.is_empty() || node.tag.is_some())
            && (tag.is_empty() || node.tag == Some(tag.as_str()))
    }

    /// Returns the reason to skip a node that matches the job's filters, or `None` if the node is not skipped.
    ///
    /// In a remote datacenter, only the catalog is available, so reasons that depend on gossip tags do not apply.
    pub(super) fn skip_reason(&self, node: &Node) -> Option<SkipReason> {
        match node.status {
            _ if !node.is_member() => Some(SkipReason::NoAgent),
            Some(MemberStatus::Failed) => Some(SkipReason::Down),
            _ if self.is_remote() => None,
            Some(MemberStatus::Leaving) => Some(SkipReason::Leaving),
            _ if node.exec == Some(false) => Some(SkipReason::Disabled),
            _ => (node.is_old() && self.needs_new_agents()).then_some(SkipReason::Unable),
        }
    }
}

fn draw_options(rng: &mut Rng) -> Options {
    let mut options = Options {
        node: if rng.one_in(8) { *rng.pick(&["^a", "^a", "^none"]) } else { "" }.to_owned(),
        wait: Duration::from_millis(*rng.pick(&[50, 1_000, 2_000, 2_000, 9_000])),
        wait_repl: Duration::from_millis(*rng.pick(&[0, 200, 200, 8_000])),
        datacenter: rng.pick(&[None, None, None, Some(HOME), Some(REMOTE)]).map(str::to_owned),
        token: rng.one_in(2).then(|| "secret".to_owned()),
        stale: rng.one_in(3),
        dry_run: rng.one_in(16),
        timeout: rng.one_in(8).then(|| Duration::from_secs(30)),
        max_parallel: rng.one_in(3).then(|| rng.between(1, 3) as usize),
        canary: rng.one_in(6).then(|| *rng.pick(&[Canary::Nodes(1), Canary::Nodes(2), Canary::Percent(34)])),
        ..Options::default()
    };
    let service = rng.below(6);
    match service {
        0 => SERVICE.clone_into(&mut options.service),
        1 => {
            SERVICE.clone_into(&mut options.service_name);
            options.wait_healthy = rng.one_in(2).then(|| Duration::from_secs(40));
        }
        _ => {}
    }
    if service < 2 && rng.one_in(3) {
        "blue".clone_into(&mut options.tag);
    }
    match rng.below(16) {
        0 => options.node_meta = [("rack".to_owned(), "7".to_owned())].into(),
        1 => options.filter = format!("{}Meta.rack == 7", if service == 1 { "Node." } else { "" }),
        _ => {}
    }
    if options.max_parallel.is_some() || options.wait_healthy.is_some() {
        options.max_failures = *rng.pick(&[0, 1, 2, 3]);
    }
    options
}
