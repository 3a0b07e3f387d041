//! Decides when each fault of a plan fires.
//!
//! Faults fire in the order of the plan. A fault normally waits until the program has recovered from the previous
//! fault, so that each violation has a clear cause. Two kinds of faults do not wait for recovery:
//!
//! - A fault with an `at` time fires at that time. A slow startup delays all such faults equally.
//! - A fault triggered by a lock acquisition fires on the acquisition. Waiting could miss the trigger, because locks
//!   change hands at startup and during other faults.
//!
//! A fault triggered by a write fires before the write reaches the agent, because a delayed write is the most likely
//! to expose a bug. `drop-reply` is the exception, because it loses the response to a write that was applied.

use std::time::Duration;

use lictor_core::rng::Rng;

use super::active::{Active, Alteration, ClusterState, Command, EARLY_WAKE, Treatment};
use super::plan::{Action, Fault, Plan, Target};
use crate::programs::exchange::{INDEX_JUMP, Kind, Request, Route};
use crate::programs::judge::{Ending, Facts, longest_sleep};

/// How long a generated fault waits for its trigger or target before timing out. Faults from a plan file wait
/// at least `GIVEN_WAIT`.
const DRAWN_WAIT: Duration = Duration::from_secs(3);
const GIVEN_WAIT: Duration = Duration::from_secs(20);

/// The grace period after a session's TTL. If a program copy is stopped or unreachable, the injector expires its
/// session after the TTL plus this period. Consul usually waits for twice the TTL, but guarantees only the TTL.
const EXPIRY_MARGIN: Duration = Duration::from_millis(500);

/// A fault that has begun.
#[derive(Debug)]
struct Fired {
    fault: Fault,
    is_effective: bool,
    /// The number of times that the program had recovered before a fault. Faults that overlap share this number.
    episode: usize,
}

#[derive(Debug)]
pub(in crate::programs) struct Injector {
    plan: Plan,
    rng: Rng,
    /// The index of the next fault in the plan. `armed_at` is the time from which this fault may fire. `awaited_since`
    /// is the time at which its turn came, so that the run had nothing else to wait for.
    next: usize,
    armed_at: Option<Duration>,
    awaited_since: Option<Duration>,
    /// The active faults, with their positions in `fired`.
    active: Vec<(usize, Active)>,
    /// How long a fault waits for a request.
    request_wait: Duration,
    has_recovered: bool,
    has_raised_index: bool,
    commands: Vec<Command>,
    fired: Vec<Fired>,
    /// The index of the first fault that found no trigger or target.
    first_skipped: Option<usize>,
}

impl Injector {
    pub(in crate::programs) fn new(plan: &Plan, patience: Duration) -> Self {
        Self {
            plan: plan.clone(),
            rng: Rng::seeded(!plan.seed),
            next: 0,
            armed_at: None,
            awaited_since: None,
            active: Vec::new(),
            request_wait: longest_sleep(patience).max(GIVEN_WAIT),
            has_recovered: false,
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

    pub(in crate::programs) fn fired(&self) -> Vec<Fault> {
        self.fired.iter().map(|fired| fired.fault.clone()).collect()
    }

    /// Returns the kinds of the faults that have had an effect.
    pub(in crate::programs) fn effective(&self) -> impl Iterator<Item = Action> {
        self.fired.iter().filter(|fired| fired.is_effective).map(|fired| fired.fault.action)
    }

    /// Returns the names of the last effective fault, and of those that the program had not recovered from by then.
    pub(in crate::programs) fn causes(&self) -> Vec<String> {
        let effective = || self.fired.iter().filter(|fired| fired.is_effective);
        let episode = effective().next_back().map(|last| last.episode);
        let causes = effective().filter(|fired| Some(fired.episode) == episode);
        causes.map(|fired| fired.fault.action.name()).collect()
    }

    /// Drops the faults that have not begun.
    pub(in crate::programs) fn stop(&mut self) {
        self.next = self.plan.faults.len();
    }

    /// Returns whether all faults have ended.
    pub(in crate::programs) fn is_done(&self) -> bool {
        self.next == self.plan.faults.len() && self.active.is_empty()
    }

    /// Advances the active faults and ends those that are finished. Then handles the plan's next fault: enables its
    /// trigger, injects it or skips it. `is_settled` says whether the tested program has recovered from all earlier
    /// faults.
    pub(in crate::programs) fn advance(&mut self, facts: &Facts, cluster: ClusterState, is_settled: bool) {
        let mut endings = Vec::new();
        self.active.retain_mut(|(_, active)| active.advance(facts, cluster, &mut endings));
        endings.retain(|command| !self.active.iter().any(|(_, active)| active.is_ended_by(command)));
        self.commands.append(&mut endings);
        self.expire_sessions(facts);
        self.has_recovered = is_settled && self.active.is_empty();
        let (now, is_drawn) = (facts.now, self.plan.fault_limit.is_some());
        let elapsed = facts.ready_at.map_or(Duration::ZERO, |ready| now - ready);
        // A run continues beyond its limit until one fault has had an effect.
        let overtime = if self.effective().next().is_some() { Duration::ZERO } else { self.request_wait * 2 };
        if self.plan.fault_limit.is_some_and(|limit| elapsed >= limit + overtime) {
            self.stop();
        }
        let Some(fault) = self.plan.faults.get(self.next).cloned() else { return };
        let is_turn = match fault.at {
            Some(at) => {
                let first = self.plan.faults.iter().find_map(|fault| fault.at).unwrap_or(at);
                facts.ready_at.is_some_and(|ready| now >= at + ready.saturating_sub(first)) && facts.all_are_ready()
            }
            None => self.has_recovered,
        };
        if is_turn || fault.at.is_none() && fault.on == Some(Kind::Acquire) {
            self.armed_at.get_or_insert(now);
        }
        if is_turn {
            self.awaited_since.get_or_insert(now);
        }
        let Some(awaited_since) = self.awaited_since else { return };
        let is_idle = fault.action.route().is_some_and(|route| !self.is_used(route, facts));
        // A late outage would double the length of the run.
        let is_too_long =
            fault.action == Action::Outage && self.plan.fault_limit.is_some_and(|limit| elapsed > limit / 2 + overtime);
        if is_drawn && (is_too_long || !is_possible(&fault, facts) || is_idle && !awaits_request(&fault)) {
            return self.skip(elapsed);
        }
        if !self.is_armed(&fault, now) {
            return;
        }
        let targets = fault.on.is_none().then(|| self.targets(&fault, facts, cluster, None)).flatten();
        let wait = if is_drawn && (targets.is_none() || is_idle) { DRAWN_WAIT } else { self.request_wait };
        let is_late = now >= awaited_since + fault.after + wait;
        let may_begin = |copies: &[usize]| {
            !awaits_request(&fault) || is_exposed(fault.action, copies, facts) || is_late && !is_drawn
        };
        match targets {
            Some(targets) if may_begin(&targets.0) => self.begin(&fault, targets, "", facts),
            _ if is_late => self.skip(elapsed),
            _ => {}
        }
    }

    /// Returns whether the program still sends requests on a route.
    fn is_used(&self, route: Route, facts: &Facts) -> bool {
        facts.routes.get(&route).is_some_and(|last| facts.now < *last + self.request_wait)
            || route != Route::DefaultRead && facts.running().any(|copy| facts.copies[copy].open_watches > 0)
    }

    /// Skips the next fault. A generated plan starts over if no fault has applied yet, because a slow program may
    /// still send a suitable request.
    fn skip(&mut self, elapsed: Duration) {
        let fault = &mut self.plan.faults[self.next];
        // If the holder neither reads nor writes, pause it anyway without a trigger.
        if self.plan.fault_limit.is_some()
            && (fault.action, fault.target) == (Action::Pause, Target::Holder)
            && fault.on.take().is_some()
        {
            self.awaited_since = None;
            return;
        }
        self.first_skipped.get_or_insert(self.next);
        self.move_to_next_fault();
        if self.plan.fault_limit.is_some() && self.effective().next().is_none() && elapsed < self.request_wait {
            self.next %= self.plan.faults.len();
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

    /// Fires a fault that a request has triggered. The story prints `when` before the request. Returns `false` if the
    /// request's sender is not a target.
    fn fire(&mut self, fault: &Fault, facts: &Facts, cluster: ClusterState, request: &Request, when: &str) -> bool {
        let is_reached = |copies: &[usize]| fault.on.is_some() || copies.is_empty() || copies.contains(&request.copy);
        let targets = self.targets(fault, facts, cluster, Some(request.copy)).filter(|(copies, _)| is_reached(copies));
        let Some(targets) = targets.filter(|_| !facts.running().any(|copy| facts.copies[copy].awaits_ready)) else {
            return false;
        };
        self.begin(fault, targets, &format!(" {when} {}", request.line), facts);
        true
    }

    fn begin(&mut self, fault: &Fault, targets: (Vec<usize>, Vec<u64>), trigger: &str, facts: &Facts) {
        self.has_raised_index |= fault.action == Action::IndexBackwards;
        let active = Active::begin(fault, targets, trigger, self.request_wait, facts, &mut self.commands);
        let episode = self.fired.last().map_or(0, |last| last.episode) + usize::from(self.has_recovered);
        self.fired.push(Fired { fault: fault.clone(), is_effective: active.is_effective, episode });
        self.active.push((self.fired.len() - 1, active));
        self.has_recovered = false;
        self.move_to_next_fault();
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
            // A fault on requests also reaches the next execution of a job.
            (process.is_running && process.is_ready() || facts.is_job && fault.action.route().is_some())
                && !(process.is_paused || process.is_cut_off)
                && (fault.action != Action::Invalidate || has_session())
        };
        let mut copies: Vec<usize> =
            (0..facts.copies.len()).filter(|copy| is_match(*copy) && is_available(*copy)).collect();
        match fault.target {
            Target::Leader => return Some((Vec::new(), vec![cluster.leader?])),
            Target::Follower => {
                let leader = cluster.leader?;
                let is_free = |server: u64| server != leader && !self.active.iter().any(|(_, it)| it.disables(server));
                return Some((Vec::new(), vec![(1..=cluster.servers).find(|server| is_free(*server))?]));
            }
            Target::Host(host) => {
                let own_copy = host.checked_sub(cluster.servers + 1).map(|copy| copy as usize);
                // No copy calls a server directly, so a server's latency applies to all of them.
                if fault.action == Action::Latency {
                    return Some((
                        own_copy.map_or_else(|| (0..facts.copies.len()).collect(), |copy| vec![copy]),
                        Vec::new(),
                    ));
                }
                return Some((own_copy.into_iter().collect(), vec![host]));
            }
            _ if copies.is_empty() || !is_possible(fault, facts) => return None,
            Target::All => {}
            _ => match sender {
                Some(sender) => copies = vec![copies.into_iter().find(|copy| *copy == sender)?],
                None => copies = vec![copies[self.rng.below(copies.len() as u64) as usize]],
            },
        }
        let agents = copies
            .iter()
            .filter(|_| matches!(fault.action, Action::CutOff | Action::AgentRestart))
            .map(|copy| cluster.servers + 1 + *copy as u64);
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
        let is_awaited = |fault: &&Fault| {
            awaits_request(fault)
                && self.is_armed(fault, facts.now)
                && fault.action.route().is_some_and(|route| request.is_on(route))
        };
        if let Some(fault) = self.plan.faults.get(self.next).filter(is_awaited).cloned() {
            self.fire(&fault, facts, cluster, request, "just before");
        } else if let Some(fault) = self.triggered_by(request, facts.now).filter(fires_before_request) {
            self.fire(&fault, facts, cluster, request, "just before it sends");
        }
        self.active.iter_mut().for_each(|(_, active)| active.observe(request, false));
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
            self.fire(&fault, facts, cluster, request, "just after the success of") && fault.action == Action::DropReply
        });
        self.active.iter_mut().for_each(|(_, active)| active.observe(request, true));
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
        let mut treatments = self.active.iter_mut().map(|(position, active)| {
            let treatment = active.treat(facts, request, age, is_sent);
            self.fired[*position].is_effective = active.is_effective;
            treatment
        });
        match treatments.find(|treatment| *treatment != Treatment::Proceed) {
            Some(treatment) => treatment,
            None if self.has_raised_index && request.index >= INDEX_JUMP && age >= EARLY_WAKE => {
                Treatment::Alter(Alteration::LowerIndex)
            }
            None => Treatment::Proceed,
        }
    }

    /// Returns how long the active faults delay a response that is ready now.
    pub(in crate::programs) fn delay_response(&mut self, facts: &Facts, request: &Request) -> Duration {
        let delays = self.active.iter_mut().map(|(position, active)| {
            let delay = active.delay_response(facts, request);
            self.fired[*position].is_effective = active.is_effective;
            delay
        });
        delays.max().unwrap_or_default()
    }

    /// Returns whether any active fault currently withholds the reply to a request.
    pub(in crate::programs) fn holds_reply(&self, request: &Request) -> bool {
        self.active.iter().any(|(_, active)| active.holds_reply(request))
    }
}

/// Returns whether a fault without a time or trigger begins only when a copy is using its agent.
const fn awaits_request(fault: &Fault) -> bool {
    fault.action.disables_agent() && fault.at.is_none() && fault.on.is_none()
}

/// Returns whether a fault on these copies, or on a server if there are none, has an effect without a new request.
fn is_exposed(action: Action, copies: &[usize], facts: &Facts) -> bool {
    facts.running().filter(|copy| copies.is_empty() || copies.contains(copy)).any(|copy| {
        facts.copies[copy].open_watches > 0
            || action == Action::AgentRestart && !facts.copies[copy].services.is_empty()
            || action == Action::CutOff && facts.sessions_of(copy).next().is_some()
    })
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
        action if action.route() == Some(Route::Watch) => Some(Kind::Watch),
        _ => None,
    };
    needed.into_iter().chain(fault.on).all(|kind| facts.kinds.contains(&kind))
}
