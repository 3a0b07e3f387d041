//! A model of one remote execution job. The model tracks the replies that the coordinator receives, and uses them to
//! check the coordinator's requests and events.

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::agent::MemberStatus;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::{Call, Request, Response, catalog, event, kv, session};
use lictor_core::config::EXEC_TAG;
use lictor_core::exec::coordinator::{Answer, CoordinatorEvent, Lines, Outcome, Summary};
use lictor_core::exec::layout::KILLED;
use lictor_core::id::SessionId;
use lictor_core::time::Instant;

use super::spec::{SERVICE, Spec, UNKNOWN_DATACENTER, lines_of};
use crate::check::CheckOutcome;
use crate::check::exec::interference::{is_cut_short, is_undisturbed};
use crate::check::window::Window;
use crate::kernel::World;
use crate::require;
use crate::tally::exempts;
use crate::workload::exec::batch_of;

type Names = BTreeSet<String>;

/// The state of the job's session, according to the replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Session {
    Absent,
    Created(SessionId),
    /// The session needs no further cleanup. Either it was destroyed, or the coordinator has reported that it could not
    /// destroy the session.
    Settled,
}

/// The model of one job.
#[derive(Debug)]
pub(super) struct Judge {
    pub(super) spec: Spec,
    is_remote: bool,
    began: Instant,
    /// Whether a request of the job has failed.
    may_fail: bool,
    /// Whether reading the services of any node has failed.
    lookup_failed: bool,
    /// The live nodes that match the job's filters, based on the replies that the coordinator has received.
    matching: Names,
    /// The nodes that are alive according to the replies that the coordinator has received.
    live: Names,
    /// The members that have remote execution disabled.
    disabled: Names,
    /// The members that advertise remote execution.
    enabled: Names,
    /// The nodes that should run the job, according to the coordinator's report.
    expected: Names,
    /// The nodes on which the rollout has started the job.
    fired: Names,
    /// The start of each node's current silence. The silence starts when the job's event is fired for the node, and
    /// restarts with each response from the node.
    silent_since: BTreeMap<String, Instant>,
    /// Whether the coordinator has reported that the rollout stopped.
    is_stopped: bool,
    session: Session,
    /// The output lines of each node that has acknowledged the job.
    shown: BTreeMap<String, Vec<Vec<u8>>>,
    lines: Lines,
    codes: BTreeMap<String, i32>,
    outcome: Option<Outcome>,
}

impl Judge {
    pub(super) fn new(spec: Spec, is_remote: bool, began: Instant) -> Self {
        Self {
            spec,
            is_remote,
            began,
            may_fail: false,
            lookup_failed: false,
            matching: Names::new(),
            disabled: Names::new(),
            enabled: Names::new(),
            expected: Names::new(),
            fired: Names::new(),
            silent_since: BTreeMap::new(),
            live: Names::new(),
            is_stopped: false,
            session: Session::Absent,
            shown: BTreeMap::new(),
            lines: Lines::default(),
            codes: BTreeMap::new(),
            outcome: None,
        }
    }

    /// Returns the job's session, until it is destroyed.
    pub(super) const fn session(&self) -> Option<SessionId> {
        if let Session::Created(id) = self.session { Some(id) } else { None }
    }

    /// Returns whether a restore, a rollback or a deletion has removed a key of the job, which may be remote.
    fn has_lost_keys(&self, world: &World) -> bool {
        let Some(id) = self.session() else { return false };
        let root = format!("{}/{id}/", self.spec.prefix);
        let datacenter = self.spec.options.datacenter.as_ref().unwrap_or(&world.hosts[0].config.datacenter);
        let mut newest_first = Window { world, datacenter, since: self.began, is_stale: false }.states();
        newest_first.retain(|state| state.session(id).is_some());
        newest_first
            .windows(2)
            .any(|pair| pair[1].under(root.as_bytes()).any(|old| !pair[0].keys.contains_key(&old.key)))
    }

    /// Checks a request of the coordinator.
    pub(super) fn check_request(&mut self, call: &Call) -> CheckOutcome {
        let is_for_agent = matches!(call.request, Request::Agent(_) | Request::Exec(_));
        require!(
            call.datacenter == self.spec.options.datacenter.clone().filter(|_| !is_for_agent),
            "rollouts/datacenter",
            [],
            "the job's coordinator sent {call:?} to the wrong datacenter"
        );
        match (&call.request, self.session) {
            (Request::Kv(kv::Request::Put { key, .. }), Session::Created(id)) => {
                let expected = format!("{}/{id}/job", self.spec.prefix);
                require!(*key == expected, "rollouts/job-key", [], "the job has the key {key:?}, expected {expected}");
            }
            (Request::Event(event::Request::Fire(event)), _) if self.spec.is_rolling() => {
                self.check_batch(&batch_of(event))?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks the next batch of nodes that a rollout starts.
    fn check_batch(&mut self, batch: &Names) -> CheckOutcome {
        let canaries = self.spec.canaries(self.expected.len());
        let admitted = if self.codes.len() < canaries { canaries } else { self.expected.len() };
        let slots = self.spec.options.max_parallel.map_or(usize::MAX, |parallel| self.codes.len() + parallel);
        require!(
            !self.is_stopped
                && self.codes.values().all(|code| *code == 0)
                && batch.is_subset(&(&self.expected - &self.fired))
                && self.fired.len() + batch.len() == admitted.min(slots),
            "rollouts/batch",
            [],
            "the rollout to the nodes {:?} wrongly starts the batch {batch:?} (nodes already started: {:?}, exit codes \
             so far: {:?}, stopped: {})",
            self.expected,
            self.fired,
            self.codes,
            self.is_stopped
        );
        self.fired.extend(batch.iter().cloned());
        Ok(())
    }

    /// Records the reply to a request.
    pub(super) fn handle_answer(&mut self, request: &Request, answer: &Answer) {
        match (request, answer) {
            (_, Err(_)) => {
                self.may_fail = true;
                self.lookup_failed |= matches!(request, Request::Catalog(_));
            }
            (_, Ok(Response::Members(members))) => {
                for member in members.iter().filter(|member| member.status == MemberStatus::Alive) {
                    self.add_live_node(&member.name);
                    if let Some(tag) = member.tags.get(EXEC_TAG) {
                        let names = if tag == "1" { &mut self.enabled } else { &mut self.disabled };
                        names.insert(member.name.clone());
                    }
                }
            }
            (_, Ok(Response::Checks(checks))) => {
                for check in checks.value.iter().filter(|check| check.id == SERF_CHECK_ID && check.status != "critical")
                {
                    self.add_live_node(&check.node);
                }
            }
            (Request::Catalog(catalog::Request::Node { name, .. }), Ok(Response::NodeServices(read))) => {
                let service = read.value.iter().flat_map(|node| &node.services).find(|it| it.id == SERVICE);
                let tags = service.map(|service| service.tags.as_deref().unwrap_or_default());
                if self.live.contains(name) && self.spec.matches_name(name) && self.spec.matches_service(tags) {
                    self.matching.insert(name.clone());
                }
            }
            (_, Ok(Response::SessionCreated(id))) => self.session = Session::Created(*id),
            (Request::Session(session::Request::Destroy { .. }), Ok(_)) => self.session = Session::Settled,
            _ => {}
        }
    }

    fn add_live_node(&mut self, name: &str) {
        self.live.insert(name.to_owned());
        if self.spec.matches_name(name) && self.spec.options.service.is_empty() {
            self.matching.insert(name.to_owned());
        }
    }

    /// Records that the user has interrupted the job.
    pub(super) fn handle_interrupt(&mut self) {
        self.outcome.get_or_insert(Outcome::Interrupted);
    }

    /// Checks an event of the coordinator.
    pub(super) fn check_event(&mut self, world: &World, event: &CoordinatorEvent) -> CheckOutcome {
        let now = world.now();
        match event {
            CoordinatorEvent::Expected { nodes, certain } => {
                self.expected = &self.matching - &self.disabled;
                require!(
                    nodes.iter().eq(&self.expected) && !(*certain && (self.is_remote || self.lookup_failed)),
                    "rollouts/expected-nodes",
                    [],
                    "the job's coordinator expects the job to run on the nodes {nodes:?} (list marked as certain: \
                     {certain}), but the replies to the coordinator imply the nodes {:?}",
                    self.expected
                );
            }
            CoordinatorEvent::Bound { datacenter, .. } => require!(
                self.is_remote && self.spec.options.datacenter.as_ref() == Some(datacenter),
                "rollouts/datacenter",
                [],
                "the job's session is wrongly bound to a server in {datacenter}"
            ),
            CoordinatorEvent::Fired { nodes, .. } => {
                self.silent_since.extend(nodes.iter().map(|node| (node.clone(), now)));
            }
            CoordinatorEvent::Acknowledged(node) => {
                self.silent_since.insert(node.clone(), now);
                self.shown.insert(node.clone(), Vec::new());
            }
            CoordinatorEvent::Heartbeat(node) => {
                self.silent_since.insert(node.clone(), now);
            }
            CoordinatorEvent::Wrote { node, output } => {
                self.silent_since.insert(node.clone(), now);
                let shown = self.shown.entry(node.clone()).or_default();
                self.lines.push(node, output, |line| shown.push(line.to_vec()));
            }
            CoordinatorEvent::Ended { node, code } => self.check_exit(world, node, *code)?,
            CoordinatorEvent::Stopped { node } => self.check_stop(now, node)?,
            CoordinatorEvent::Finished(summary) => self.check_summary(summary)?,
            CoordinatorEvent::Failed(why) => {
                // The plan does not list the faults of other datacenters.
                let is_disturbed = self.is_remote || !is_undisturbed(world, self.began);
                require!(
                    self.may_fail
                        || self.spec.is_rolling() && self.matching.is_subset(&self.disabled)
                        || self.session().is_some_and(|id| is_cut_short(&world.record.model, id))
                        || exempts("rollouts/no-needless-failure", is_disturbed),
                    "rollouts/no-needless-failure",
                    [],
                    "the job failed, although no fault was injected: {why}"
                );
                self.outcome.get_or_insert(Outcome::Failed);
            }
            CoordinatorEvent::LeftBehind(_) => self.session = Session::Settled,
            CoordinatorEvent::Session(_)
            | CoordinatorEvent::JobWritten
            | CoordinatorEvent::Skipped(_)
            | CoordinatorEvent::Reported(_) => {}
        }
        Ok(())
    }

    /// Checks that a rollout has a valid reason to stop: either the command failed on `node`, or `node` was silent for
    /// too long.
    fn check_stop(&mut self, now: Instant, node: &str) -> CheckOutcome {
        let wait = self.spec.options.wait;
        let timeout = if self.shown.contains_key(node) { 2 * wait } else { wait };
        let silence = self.silent_since.get(node).map(|since| now.since(*since));
        let code = self.codes.get(node);
        let has_failed = match code {
            Some(code) => *code != 0,
            None => silence.is_some_and(|silence| silence >= timeout),
        };
        require!(
            has_failed && self.fired.contains(node) && self.fired != self.expected,
            "rollouts/stops-with-reason",
            [],
            "the rollout wrongly stopped because of {node} (exit code: {code:?}, silent for: {silence:?}, timeout: \
             {timeout:?}, nodes started: {:?}, nodes expected: {:?})",
            self.fired,
            self.expected
        );
        self.is_stopped = true;
        Ok(())
    }

    fn check_exit(&mut self, world: &World, node: &str, code: i32) -> CheckOutcome {
        self.codes.insert(node.to_owned(), code);
        let shown = self.shown.entry(node.to_owned()).or_default();
        shown.extend(self.lines.finish(node));
        let shown = &self.shown[node];
        let (output, own_code) = self.spec.result_on(node);
        let lengths = |lines: &[Vec<u8>]| lines.iter().map(Vec::len).collect::<Vec<_>>();
        require!(
            code == KILLED
                || code == own_code
                    && (*shown == lines_of(&output) || exempts("rollouts/lines", self.has_lost_keys(world))),
            "rollouts/lines",
            [],
            "{node} reported output lines with the lengths {:?} and the exit code {code}, expected the lengths {:?} \
             and the exit code {own_code}",
            lengths(shown),
            lengths(&lines_of(&output))
        );
        Ok(())
    }

    fn check_summary(&mut self, summary: &Summary) -> CheckOutcome {
        let acknowledged: Names = self.shown.keys().cloned().collect();
        let addressed = if self.spec.is_rolling() { &self.fired } else { &self.expected };
        let disabled = &self.matching & &self.disabled;
        let expected = Summary {
            completed: self.codes.len(),
            acknowledged: acknowledged.len(),
            failed: self.codes.values().filter(|code| **code != 0).count(),
            unfinished: acknowledged.iter().filter(|node| !self.codes.contains_key(*node)).cloned().collect(),
            silent: addressed.difference(&acknowledged).cloned().collect(),
            disabled: disabled.into_iter().collect(),
            not_started: self.expected.difference(addressed).cloned().collect(),
            ..summary.clone()
        };
        require!(*summary == expected, "rollouts/summary", [], "the summary is {summary:?}, expected {expected:?}");
        // A plain job skips silent nodes whose setting is unknown, such as remote agents and agents without a token.
        let may_skip = !self.spec.is_rolling() && !acknowledged.is_empty();
        let has_answers = expected.silent.iter().all(|node| may_skip && !self.enabled.contains(node));
        // A rollout stays stopped even if the node that timed out reports success later.
        let is_success = has_answers && expected.failed == 0 && expected.unfinished.is_empty() && !self.is_stopped;
        require!(
            self.is_stopped || expected.not_started.is_empty(),
            "rollouts/stops-with-reason",
            [],
            "the rollout never started on the nodes {:?}, although no node had caused it to stop",
            expected.not_started
        );
        self.outcome.get_or_insert(if is_success { Outcome::Success } else { Outcome::Unsuccessful });
        Ok(())
    }

    /// Checks the outcome of the job.
    pub(super) fn check_outcome(&self, outcome: Outcome) -> CheckOutcome {
        let is_misaddressed = self.spec.options.datacenter.as_deref() == Some(UNKNOWN_DATACENTER);
        require!(
            self.outcome == Some(outcome)
                && (!is_misaddressed || matches!(outcome, Outcome::Failed | Outcome::Interrupted)),
            "rollouts/outcome",
            [],
            "the outcome is {outcome:?}, expected {:?}",
            self.outcome
        );
        require!(
            !matches!(self.session, Session::Created(_)),
            "rollouts/session-destroyed",
            [],
            "the job ended, but its session was neither destroyed nor reported to the user: {:?}",
            self.session
        );
        Ok(())
    }
}
