//! Tests of complete `exec` jobs. The tests run the real coordinator in a cluster whose default ACL policy is deny, and
//! simulate the child processes.

mod named;
mod results;
mod rollouts;

use lictor_core::acl::{Enforced, Syntax};
use lictor_core::api::acl::{self, Change, Grants, Link, Policy, RuleSet, TokenSpec};
use lictor_core::api::exec::{Commands, NamedCommand, Parameter};
use lictor_core::api::{Call, Reply, Request};
use lictor_core::config::{self, Config, DefaultPolicy};
use lictor_core::exec::child::{Action, Ended, Event};
use lictor_core::exec::coordinator::{
    Coordinator, CoordinatorEvent, NodeStatus, Options, Outcome, Output, RequestError, RequestId, Summary,
};
use lictor_core::exec::layout::CommandSpec;
use lictor_core::id::{CallId, RunId};
use lictor_core::io::Input;
use lictor_core::time::Duration;
use lictor_sim::Cluster;
use lictor_sim::cluster::client;

use crate::support::SECOND;

const ROOT: &str = "root";
/// The hosts of the client agents that run commands. The server, which is host 1, runs no commands.
const NODES: [u64; 3] = [7, 8, 9];

fn acl() -> config::Acl {
    config::Acl {
        datacenter: Some("dc1".to_owned()),
        by_default: DefaultPolicy::Deny,
        master_token: Some(ROOT.to_owned()),
        agent_token: Some(ROOT.to_owned()),
        enforced: Enforced { version_8: true, key_list: true },
        refuses_openly: true,
        ..config::Acl::default()
    }
}

/// Returns the definitions of two named commands: `deploy`, which takes a version, and `reboot`.
fn commands() -> Commands {
    let mut version = Parameter::default();
    version.pattern = "[0-9]+".to_owned();
    let (mut deploy, mut reboot) = (NamedCommand::default(), NamedCommand::default());
    deploy.args = vec!["/opt/deploy".to_owned(), "{{version}}".to_owned()];
    deploy.params.insert("version".to_owned(), version);
    reboot.args = vec!["reboot".to_owned()];
    let mut commands = Commands::default();
    commands.defined = [("deploy".to_owned(), deploy), ("reboot".to_owned(), reboot)].into();
    commands
}

/// Starts a server and the [`NODES`]. `configure` changes the configuration of each node.
fn cluster_with(seed: u64, configure: impl Fn(u64, &mut Config)) -> Cluster {
    let mut cluster = Cluster::servers_with(seed, 1, |config| config.acl = acl());
    for host in NODES {
        let exec = config::Exec { enabled: true, commands: commands(), ..config::Exec::default() };
        let mut config = Config { acl: acl(), exec, ..client(host) };
        configure(host, &mut config);
        cluster.start(config);
        cluster.join(host, 1);
    }
    cluster.run(SECOND * 5);
    cluster
}

fn set_policy(cluster: &mut Cluster, name: &str, rules: &str) -> Reply {
    let rules = RuleSet { text: rules.to_owned(), syntax: Syntax::for_policy(rules), datacenters: Vec::new() };
    let policy = Policy { name: name.to_owned(), rules, ..Policy::default() };
    cluster.ask_as(1, ROOT, acl::Request::Change(Box::new(Change::SetPolicy(policy))))
}

/// Creates a token that has `rules`, plus the read access needed to find a job's targets. Returns the token's secret.
fn token(cluster: &mut Cluster, rules: &str) -> String {
    let secret = cluster.rng().uuid().to_string();
    let reads = ["agent", "node", "service"].map(|kind| format!("{kind}_prefix \"\" {{ policy = \"read\" }}\n"));
    set_policy(cluster, &secret, &(reads.concat() + rules)).unwrap();
    let grants = Grants { policies: vec![Link { name: secret.clone(), ..Link::default() }], ..Grants::default() };
    let token = TokenSpec { secret: secret.clone(), grants, ..TokenSpec::default() };
    cluster.ask_as(1, ROOT, acl::Request::Change(Box::new(Change::CreateToken(token)))).unwrap();
    secret
}

fn shell() -> CommandSpec {
    CommandSpec::Command("uptime".to_owned())
}

fn deploy(version: &str) -> CommandSpec {
    CommandSpec::Named { name: "deploy".to_owned(), params: [("version".to_owned(), version.to_owned())].into() }
}

fn as_root() -> Options {
    Options { token: Some(ROOT.to_owned()), ..Options::default() }
}

/// Returns the commands that agents have started since this function was last called. Each command is paired with its
/// host.
fn take_started(cluster: &mut Cluster) -> Vec<(u64, RunId)> {
    let started = cluster.take_child_actions().into_iter().filter_map(|(host, action)| match action {
        Action::Start { id, .. } => Some((host, id)),
        _ => None,
    });
    started.collect()
}

fn has_started(cluster: &Cluster) -> bool {
    cluster.child_actions().iter().any(|(_, action)| matches!(action, Action::Start { .. }))
}

fn end(cluster: &mut Cluster, (host, id): (u64, RunId), ended: Ended) {
    cluster.input(host, Input::Child { id, event: Event::Ended(ended) });
}

fn exit(cluster: &mut Cluster, run: (u64, RunId), code: i32) {
    end(cluster, run, Ended::Exited { code: Some(code) });
}

/// A coordinator that sends its requests to the server.
struct Job {
    coordinator: Coordinator,
    open: Vec<(RequestId, CallId)>,
    /// All requests so far.
    requests: Vec<Request>,
    events: Vec<CoordinatorEvent>,
}

impl Job {
    fn new(command: CommandSpec, options: Options) -> Self {
        let coordinator = Coordinator::new(command, options).unwrap();
        Self { coordinator, open: Vec::new(), requests: Vec::new(), events: Vec::new() }
    }

    /// Runs the job until `condition` holds or `limit` has passed. Returns whether the condition holds.
    fn run_until(
        &mut self,
        cluster: &mut Cluster,
        limit: Duration,
        condition: impl Fn(&Self, &Cluster) -> bool,
    ) -> bool {
        let deadline = cluster.now() + limit;
        while !condition(self, cluster) && cluster.now() < deadline {
            cluster.run(Duration::from_millis(20));
            self.step(cluster);
        }
        condition(self, cluster)
    }

    fn step(&mut self, cluster: &mut Cluster) {
        let now = cluster.now();
        self.open.retain(|(id, call)| {
            let Some((_, reply)) = cluster.take_reply(*call) else { return true };
            let answer = reply.map_err(|error| RequestError { text: error.to_string(), is_transient: false });
            self.coordinator.handle_answer(now, *id, answer);
            false
        });
        self.coordinator.handle_timeout(now);
        while let Some(output) = self.coordinator.poll_output() {
            match output {
                Output::Request { id, call } => {
                    self.requests.push(call.request.clone());
                    self.open.push((id, cluster.call_with(1, Call::clone(&call))));
                }
                // The coordinator ignores the reply.
                Output::Cancel(_) => {}
                Output::Event(event) => {
                    self.events.push(event);
                    self.coordinator.told(now);
                }
            }
        }
    }

    /// Runs the job until an agent starts a command, and returns that command.
    fn next_start(&mut self, cluster: &mut Cluster) -> (u64, RunId) {
        assert!(self.run_until(cluster, SECOND * 10, |_, cluster| has_started(cluster)), "{:?}", self.events);
        let started = take_started(cluster);
        assert_eq!(started.len(), 1, "{started:?}");
        started[0]
    }

    /// Asserts that no agent starts a command for some time.
    #[track_caller]
    fn assert_nothing_starts(&mut self, cluster: &mut Cluster, time: Duration) {
        assert!(!self.run_until(cluster, time, |_, cluster| has_started(cluster)), "{:?}", cluster.child_actions());
    }

    fn finish(&mut self, cluster: &mut Cluster) -> Outcome {
        self.run_until(cluster, SECOND * 30, |job, _| job.coordinator.outcome().is_some());
        self.coordinator.outcome().unwrap_or_else(|| panic!("the job has not ended: {:?}", self.events))
    }

    fn summary(&self) -> &Summary {
        let summary = self.events.iter().find_map(|event| match event {
            CoordinatorEvent::Finished(summary) => Some(summary),
            _ => None,
        });
        summary.unwrap_or_else(|| panic!("the job has no summary: {:?}", self.events))
    }

    fn statuses(&self) -> Vec<(&str, NodeStatus)> {
        self.summary().results.iter().map(|result| (&*result.node, result.status)).collect()
    }

    fn skipped(&self) -> Vec<(&str, &str)> {
        self.summary().skipped.iter().map(|skipped| (&*skipped.node, skipped.reason.name())).collect()
    }
}
