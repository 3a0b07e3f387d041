//! Decides when each fault of a plan fires.
//!
//! Faults fire in the order of the plan. A fault normally waits until the program has recovered from the previous
//! fault, so that each violation has a clear cause. Two kinds of faults do not wait for recovery:
//!
//! - A fault with an `at` time fires at that time.
//! - A fault triggered by a lock acquisition fires on the acquisition. Waiting could miss the trigger, because locks
//!   change hands at startup and during other faults.
//!
//! A fault triggered by a write fires before the write reaches the agent, because a delayed write is the most likely
//! to expose a bug. `drop-reply` is the exception, because it loses the response to a write that was applied.

use std::time::Duration;

use lictor_core::rng::Rng;

use super::active::{Active, Alteration, ClusterState, Command, EARLY_WAKE, Treatment};
use super::plan::{Action, Fault, Plan, Target};
use crate::programs::exchange::{INDEX_JUMP, Kind, Request};
use crate::programs::judge::{Ending, Facts};

/// How long a generated fault waits for its trigger or target before timing out. Faults from a plan file use
/// `GIVEN_WAIT` instead.
const DRAWN_WAIT: Duration = Duration::from_secs(3);
const GIVEN_WAIT: Duration = Duration::from_secs(20);

/// The grace period after a session's TTL. If a program copy is stopped or unreachable, the injector expires its
/// session after the TTL plus this period. Consul usually waits for twice the TTL, but guarantees only the TTL.
const EXPIRY_MARGIN: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(in crate::programs) struct Injector {
    plan: Plan,
    rng: Rng,
    /// The index of the next fault in the plan. `armed_at` is the time from which this fault may fire. `awaited_since`
    /// is the time at which its turn came, so that the run had nothing else to wait for.
    next: usize,
    armed_at: Option<Duration>,
    awaited_since: Option<Duration>,
    active: Vec<Active>,
    has_raised_index: bool,
    commands: Vec<Command>,
    pub(in crate::programs) fired: Vec<Fault>,
    /// The index of the first fault that found no trigger or target.
    first_skipped: Option<usize>,
}

impl Injector {
    pub(in crate::programs) fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            rng: Rng::seeded(!plan.seed),
            next: 0,
            armed_at: None,
            awaited_since: None,
            active: Vec::new(),
            has_raised_index: false,
            commands: Vec::new(),
            fired: Vec::new(),
            first_skipped: None,
        }
    }

    pub(in crate::programs) fn take_commands(&mut self) -> Vec<Command> {
        std::mem::take(&mut self.commands)
    }

    pub(in crate::programs) fn has_active_faults(&self) -> bool {
        !self.active.is_empty()
    }

    /// Returns the index of the first fault that has not fired.
    pub(in crate::programs) fn first_unfired(&self) -> Option<usize> {
        self.first_skipped.or((self.next < self.plan.faults.len()).then_some(self.next))
    }

    /// Returns whether all faults have ended and the run has reached its minimum duration.
    pub(in crate::programs) fn is_done(&self, now: Duration) -> bool {
        self.next == self.plan.faults.len() && self.active.is_empty() && now >= self.plan.duration
    }

    /// Advances the active faults and ends those that are finished. Then handles the plan's next fault: enables its
    /// trigger, injects it or skips it. `is_settled` says whether the tested program has recovered from all earlier
    /// faults.
    pub(in crate::programs) fn advance(&mut self, facts: &Facts, cluster: ClusterState, is_settled: bool) {
        self.active.retain_mut(|active| active.advance(facts, cluster, &mut self.commands));
        self.expire_sessions(facts);
        let now = facts.now;
        if !self.fired.is_empty() && self.plan.fault_limit.is_some_and(|limit| now >= limit) {
            self.next = self.plan.faults.len();
        }
        let Some(fault) = self.plan.faults.get(self.next).cloned() else { return };
        let is_turn = match fault.at {
            Some(at) => now >= at && facts.all_have_called(),
            None => is_settled && self.active.is_empty(),
        };
        if is_turn || fault.at.is_none() && fault.on == Some(Kind::Acquire) {
            self.armed_at.get_or_insert(now);
        }
        if is_turn {
            self.awaited_since.get_or_insert(now);
        }
        if fault.on.is_none() && self.is_armed(&fault, now) && self.fire(&fault, facts, cluster, None) {
            return;
        }
        let wait = match self.plan.fault_limit {
            None => fault.after + GIVEN_WAIT,
            Some(_) if is_possible(&fault, facts) => fault.after + DRAWN_WAIT,
            Some(_) => Duration::ZERO,
        };
        if self.awaited_since.is_none_or(|since| now < since + wait) {
            return;
        }
        if self.plan.fault_limit.is_some()
            && (fault.action, fault.target) == (Action::Pause, Target::Holder)
            && fault.on.is_some()
        {
            // If the holder neither reads nor writes, pause it anyway without a trigger.
            (self.plan.faults[self.next].on, self.awaited_since) = (None, None);
        } else {
            self.first_skipped.get_or_insert(self.next);
            self.move_to_next_fault();
        }
    }

    fn move_to_next_fault(&mut self) {
        (self.next, self.armed_at, self.awaited_since) = (self.next + 1, None, None);
    }

    fn is_armed(&self, fault: &Fault, now: Duration) -> bool {
        self.armed_at.is_some_and(|armed| now >= armed + fault.after)
    }

    /// Expires a session if the program copy that owns it cannot renew it. Expiry happens after one TTL, the earliest
    /// time that Consul allows. This halves the length of a run.
    fn expire_sessions(&mut self, facts: &Facts) {
        for (id, session) in facts.sessions.iter().filter(|(_, session)| session.ending.is_none()) {
            let process = &facts.copies[session.copy];
            let is_absent = process.is_paused || process.is_cut_off || !facts.is_in_use(session);
            if is_absent && session.ttl.is_some_and(|ttl| facts.now > session.renewed + ttl + EXPIRY_MARGIN) {
                self.commands.push(Command::EndSession(*id, Ending::Expired));
            }
        }
    }

    /// Fires a fault. Returns `false` if the fault has no target.
    ///
    /// `trigger` is set if a request triggered the fault. It holds the request and a phrase that says when the fault
    /// fired. The report prints the phrase, followed by the request.
    fn fire(&mut self, fault: &Fault, facts: &Facts, cluster: ClusterState, trigger: Option<(&Request, &str)>) -> bool {
        let Some(targets) = self.targets(fault, facts, cluster, trigger.map(|(request, _)| request.copy)) else {
            return false;
        };
        let trigger = trigger.map(|(request, when)| format!(" {when} {}", request.line)).unwrap_or_default();
        self.has_raised_index |= fault.action == Action::IndexBackwards;
        self.active.push(Active::begin(fault, targets, &trigger, facts, &mut self.commands));
        self.fired.push(fault.clone());
        self.move_to_next_fault();
        true
    }

    /// Selects the targets of a fault, and returns them as a list of program copies and a list of hosts. If a request
    /// triggered the fault, the target is `sender`, the copy that sent the request.
    fn targets(
        &mut self,
        fault: &Fault,
        facts: &Facts,
        cluster: ClusterState,
        sender: Option<usize>,
    ) -> Option<(Vec<usize>, Vec<u64>)> {
        let uses_locks = facts.last_lock.is_some();
        let is_match = |copy: usize| match fault.target {
            Target::Leader | Target::Follower | Target::Host(_) => false,
            Target::Any | Target::All => true,
            Target::Holder => !uses_locks || facts.is_holder(copy),
            Target::Waiter => !facts.is_holder(copy),
            Target::Copy(named) => copy == named,
        };
        let is_available = |copy: usize| {
            let process = &facts.copies[copy];
            let has_session = || facts.sessions_of(copy).next().is_some();
            process.first_request.is_some()
                && !(process.is_paused || process.is_cut_off)
                && (fault.action != Action::Invalidate || has_session())
        };
        let mut copies: Vec<usize> = facts.running().filter(|copy| is_match(*copy) && is_available(*copy)).collect();
        match fault.target {
            Target::Leader => return Some((Vec::new(), vec![cluster.leader?])),
            Target::Follower => {
                let leader = cluster.leader?;
                return Some((Vec::new(), vec![(1..=cluster.servers).find(|server| *server != leader)?]));
            }
            Target::Host(host) => {
                let own_copy = host.checked_sub(cluster.servers + 1).map(|copy| copy as usize);
                return Some((own_copy.into_iter().collect(), vec![host]));
            }
            _ if copies.is_empty() || !is_possible(fault, facts) => return None,
            Target::All => {}
            _ => match sender {
                Some(sender) => copies = vec![copies.into_iter().find(|copy| *copy == sender)?],
                None => copies = vec![copies[self.rng.below(copies.len() as u64) as usize]],
            },
        }
        let agents =
            copies.iter().filter(|_| fault.action == Action::CutOff).map(|copy| cluster.servers + 1 + *copy as u64);
        let hosts = agents.collect();
        Some((copies, hosts))
    }

    /// Returns the next fault if it is armed and this request is its trigger.
    fn triggered_by(&self, request: &Request, now: Duration) -> Option<Fault> {
        self.plan
            .faults
            .get(self.next)
            .filter(|fault| fault.on == Some(request.kind) && self.is_armed(fault, now))
            .cloned()
    }

    /// Handles a request before it is sent to the agent.
    pub(in crate::programs) fn handle_request(&mut self, facts: &Facts, cluster: ClusterState, request: &Request) {
        let fault = self.triggered_by(request, facts.now).filter(fires_before_request);
        if let Some(fault) = fault {
            self.fire(&fault, facts, cluster, Some((request, "just before it sends")));
        }
        self.active.iter_mut().for_each(|active| active.observe(request));
    }

    /// Inspects the agent's reply before the tested program receives it, and injects any fault that the reply triggers.
    /// Returns whether the reply must be dropped.
    pub(in crate::programs) fn handle_reply(
        &mut self,
        facts: &Facts,
        cluster: ClusterState,
        request: &Request,
        is_success: bool,
    ) -> bool {
        let fault = self.triggered_by(request, facts.now).filter(|fault| is_success && !fires_before_request(fault));
        let is_dropped = fault.is_some_and(|fault| {
            self.fire(&fault, facts, cluster, Some((request, "just after the success of")))
                && fault.action == Action::DropReply
        });
        self.active.iter_mut().for_each(|active| active.observe(request));
        is_dropped
    }

    /// Decides how the active faults affect a request. `age` is how long the request has been open. If `is_sent` is
    /// true, the request is a blocking query that the agent has already received.
    pub(in crate::programs) fn treat(
        &mut self,
        facts: &Facts,
        request: &Request,
        age: Duration,
        is_sent: bool,
    ) -> Treatment {
        if facts.copies[request.copy].is_paused && !is_sent {
            return Treatment::Wait;
        }
        let mut treatments = self.active.iter_mut().map(|active| active.treat(facts.now, request, age, is_sent));
        match treatments.find(|treatment| *treatment != Treatment::Proceed) {
            Some(treatment) => treatment,
            None if self.has_raised_index && request.index >= INDEX_JUMP && age >= EARLY_WAKE => {
                Treatment::Alter(Alteration::LowerIndex)
            }
            None => Treatment::Proceed,
        }
    }

    /// Returns whether any active fault currently withholds the reply to a request.
    pub(in crate::programs) fn holds_reply(&self, request: &Request) -> bool {
        self.active.iter().any(|active| active.holds_reply(request))
    }
}

/// Returns whether a fault is injected before the triggering request reaches the agent. All write-triggered faults
/// except `DropReply` are injected that early, because delaying a write is the most likely way to expose a bug.
fn fires_before_request(fault: &Fault) -> bool {
    fault.on == Some(Kind::Write) && fault.action != Action::DropReply
}

/// Returns whether a fault can apply to the program, judging by the requests that the program has sent. For example, a
/// spurious wake-up requires a program that sends blocking queries.
fn is_possible(fault: &Fault, facts: &Facts) -> bool {
    let needed = match fault.action {
        Action::Invalidate => Some(Kind::Session),
        Action::IndexBackwards | Action::IndexZero | Action::SpuriousWake => Some(Kind::Watch),
        _ => None,
    };
    needed.into_iter().chain(fault.on).all(|kind| facts.kinds.contains(&kind))
}
