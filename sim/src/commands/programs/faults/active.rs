//! The life cycle of an active fault: how it begins, how it affects requests, and when it ends.
//!
//! A pause, stall or partition is meant to outlast the copy's session, so its duration follows the TTL, unless that
//! would take too long. A short fault could pass unnoticed between two requests, so its duration starts with the first
//! request that it affects.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use http::StatusCode;
use lictor_core::id::SessionId;

use super::plan::{Action, DEFAULT_DELAY, Fault, duration_text};
use super::single_errors::SingleErrors;
use crate::programs::exchange::{Kind, Request};
use crate::programs::judge::{Ending, Facts};
use crate::programs::text::copy_name;

/// The default duration of faults that make requests fail.
const ERROR_TIME: Duration = Duration::from_secs(2);
const ALTERATION_TIME: Duration = Duration::from_secs(3);
const HOST_TIME: Duration = Duration::from_secs(6);
const RESTART_TIME: Duration = Duration::from_secs(3);
const LATENCY_TIME: Duration = Duration::from_secs(10);
const SINGLE_ERRORS_TIME: Duration = Duration::from_secs(6);
const OUTAGE_TIME: Duration = Duration::from_secs(60);

/// The longest extension of a fault while a busy loop is suspected. On a busy machine, the evidence takes longer.
const LOOP_TIME: Duration = Duration::from_secs(10);

/// The default duration of a pause or stall fault. It is used only if the targeted program has no session with a TTL.
const SHORT_ABSENCE: Duration = Duration::from_secs(5);

/// The time that gossip needs to declare an unreachable agent failed.
const FAILURE_DETECTION: Duration = Duration::from_secs(12);

/// The time allowed for another program copy to take over a lock, counted from when the lock becomes available.
/// Meanwhile, the fault on the former holder stays active. After a takeover, the new holder gets `SUCCESSOR_TIME` to
/// act.
const TAKEOVER_TIME: Duration = Duration::from_secs(12);
const SUCCESSOR_TIME: Duration = Duration::from_secs(4);

/// The upper limit on the default duration of any fault.
const LONGEST_ABSENCE: Duration = Duration::from_secs(120);

/// How long a fault waits for the other copies after it has affected one, and for requests that may well never come.
const SHORT_WAIT: Duration = Duration::from_secs(6);

/// The maximum time to wait for the cluster to become healthy after a fault on an agent has ended.
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

/// The delay before an injected fault gives a blocking query an early response. Without this delay, a correct watch
/// would resend its query so fast that it would look like a busy loop.
pub(super) const EARLY_WAKE: Duration = Duration::from_millis(400);

/// The facts about the cluster that faults depend on.
#[derive(Clone, Copy, Debug)]
pub(in crate::programs) struct ClusterState {
    pub(in crate::programs) servers: u64,
    pub(in crate::programs) leader: Option<u64>,
    pub(in crate::programs) is_healthy: bool,
}

/// An action that the event loop must perform for a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Command {
    /// Records the start of a fault. `copies` lists the affected copies of the program, and is empty if the fault
    /// targets a server.
    Began {
        copies: Vec<usize>,
        label: String,
        text: String,
    },
    Ended {
        copies: Vec<usize>,
        label: String,
        text: Option<String>,
    },
    SetPaused(usize, bool),
    SetCutOff(usize, bool),
    Kill(usize),
    Start(usize),
    EndSession(SessionId, Ending),
    Crash(u64),
    /// Erases the disk of a crashed client agent.
    Wipe(u64),
    Restart(u64),
    Isolate(u64),
    Heal(u64),
    /// Sends the open blocking queries again, because a partition may have lost their replies.
    Resend,
    /// Saves the leader's current state for serving stale reads.
    Freeze,
}

/// How the active faults affect a request that has no reply yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Treatment {
    Proceed,
    /// The request is held back instead of being sent to the agent.
    Wait,
    Fail(StatusCode, &'static str),
    Disconnect,
    /// The request never gets a response, and its connection stays open.
    Silence,
    /// The request proceeds, and the index of the data that it watches advances.
    Advance,
    /// The read is answered without blocking, and its response is altered.
    Alter(Alteration),
}

/// A way in which a fault alters the response to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Alteration {
    /// The response has an index far above the real one, so that the next real index appears to go backwards.
    RaisedIndex,
    /// The client sees the index go backwards: the fault inflated the index of an earlier response, and this response
    /// has the real index again.
    LowerIndex,
    ZeroIndex,
    /// The query's index is older than the one that `index-advance` has set.
    Advanced,
    Early,
    Stale,
}

impl Alteration {
    pub(in crate::programs) const fn remark(self) -> &'static str {
        match self {
            Self::RaisedIndex => "the index is raised",
            Self::LowerIndex => "the index has gone back",
            Self::ZeroIndex => "the index is zero",
            Self::Advanced => "the index has advanced",
            Self::Early => "spurious wake-up",
            Self::Stale => "stale read",
        }
    }
}

#[derive(Debug)]
pub(super) struct Active {
    action: Action,
    /// Whether the fault has affected a request, a process, a session or a registration.
    pub(super) is_effective: bool,
    /// Whether the plan specifies `length`.
    is_exact: bool,
    /// How long the fault waits for its first request.
    wait: Duration,
    /// The copies that the fault affects. The list is empty for a fault on a server, which may affect any copy.
    copies: Vec<usize>,
    hosts: Vec<u64>,
    label: String,
    began: Duration,
    length: Duration,
    /// The timing of a fault that lasts until another copy of the program takes over the lock, or `None` for any other
    /// fault. The first value is the fault's minimum duration. The second is the time of the takeover, once it has
    /// happened.
    until_takeover: Option<(Duration, Option<Duration>)>,
    /// The time at which the fault first affected a request, for each copy of the program. For each copy, the fault's
    /// duration counts from that time.
    hits: BTreeMap<usize, Duration>,
    /// The watches whose index this fault has altered. Each watch is identified by the copy of the program and the
    /// watched resource.
    altered: BTreeSet<(usize, u64)>,
    /// The copies of the program that have sent a write. This fault must not serve stale reads to them.
    writers: BTreeSet<usize>,
    /// The requests that `single-errors` has failed, for each copy.
    single_errors: BTreeMap<usize, SingleErrors>,
    /// The time at which the injected fault was lifted. The fault still counts as active after this time, until the
    /// cluster has recovered.
    healed_at: Option<Duration>,
    /// The delay of each response under `latency`.
    delay: Duration,
    /// The time at which the last delayed response is delivered.
    delays_until: Duration,
}

impl Active {
    /// Begins a fault. `trigger` describes the request that triggered it, and `wait` limits the wait for a request.
    pub(super) fn begin(
        fault: &Fault,
        (copies, hosts): (Vec<usize>, Vec<u64>),
        trigger: &str,
        wait: Duration,
        facts: &Facts,
        commands: &mut Vec<Command>,
    ) -> Self {
        let (length, least) = default_length(fault.action, copies.first().copied(), facts);
        let length = fault.length.unwrap_or(length);
        let is_exposed = |&copy: &usize| {
            let process = &facts.copies[copy];
            match fault.action {
                // Refused connections are invisible, but a copy that calls this often must run into one.
                Action::AgentRestart | Action::Crash => {
                    !process.services.is_empty() || process.is_recent(process.last_request, length)
                }
                Action::CutOff | Action::Isolate => facts.sessions_of(copy).next().is_some(),
                _ => false,
            }
        };
        // Many programs read without blocking only at startup, or watch nothing but a lock.
        let is_unlikely = match fault.action {
            Action::StaleRead => facts.kinds.len() > 1,
            Action::IndexAdvance => facts.last_lock.is_some(),
            _ => false,
        };
        let active = Self {
            action: fault.action,
            is_effective: fault.action.route().is_none() || copies.iter().any(is_exposed),
            is_exact: fault.length.is_some(),
            wait: if is_unlikely { SHORT_WAIT } else { wait },
            label: match hosts.first().filter(|_| fault.action.is_for_host()) {
                Some(host) => format!("{} n{host}", fault.action.name()),
                None => fault.action.name(),
            },
            copies,
            hosts,
            began: facts.now,
            length,
            until_takeover: least.filter(|_| fault.length.is_none()).map(|least| (least, None)),
            hits: BTreeMap::new(),
            altered: BTreeSet::new(),
            writers: BTreeSet::new(),
            single_errors: BTreeMap::new(),
            healed_at: None,
            delay: fault.delay.unwrap_or(DEFAULT_DELAY),
            delays_until: Duration::ZERO,
        };
        let text = format!("{}{trigger}", active.describe(facts));
        commands.push(Command::Began { copies: active.copies.clone(), label: active.label.clone(), text });
        for &copy in &active.copies {
            match active.action {
                Action::Pause => commands.push(Command::SetPaused(copy, true)),
                action if cuts_off(action) => commands.push(Command::SetCutOff(copy, true)),
                Action::Kill => commands.push(Command::Kill(copy)),
                Action::Invalidate => {
                    commands
                        .extend(facts.sessions_of(copy).map(|(id, _)| Command::EndSession(id, Ending::Invalidated)));
                }
                _ => {}
            }
        }
        for &host in &active.hosts {
            match active.action {
                Action::Crash => commands.push(Command::Crash(host)),
                Action::AgentRestart => commands.extend([Command::Crash(host), Command::Wipe(host)]),
                _ => commands.push(Command::Isolate(host)),
            }
        }
        commands.extend((active.action == Action::StaleRead).then_some(Command::Freeze));
        active
    }

    /// Returns the name of the fault's target for use in messages.
    fn subject(&self, facts: &Facts) -> String {
        match (&self.copies[..], &self.hosts[..]) {
            (_, [host, ..]) if self.action.is_for_host() => format!("agent n{host}"),
            ([copy], _) => copy_name(*copy),
            (copies, _) if copies.len() == facts.copies.len() => "every copy".to_owned(),
            _ => "every running copy".to_owned(),
        }
    }

    fn describe(&self, facts: &Facts) -> String {
        let who = self.subject(facts);
        match self.action {
            Action::Pause => format!("{who} is paused"),
            Action::CutOff => format!("the agent of {who} is isolated from the cluster"),
            Action::Stall => format!("the requests of {who} get no response"),
            Action::Invalidate => format!("the session of {who} is invalidated"),
            Action::DropReply => format!("{who} loses its connection"),
            Action::Kill | Action::Crash => format!("{who} is killed"),
            Action::Reset => format!("the connections of {who} are closed"),
            Action::Isolate => format!("{who} is isolated from the cluster"),
            Action::IndexBackwards => format!("the index jumps ahead and then goes back for {who}"),
            Action::IndexZero => format!("the watches of {who} get the index 0"),
            Action::SpuriousWake => format!("the watches of {who} wake without a change"),
            Action::StaleRead => format!("{who} gets stale reads"),
            Action::ElectionErrors => format!("{who} gets status 500, as during an election"),
            Action::SingleErrors => format!("single requests of {who} get status 500"),
            Action::RateLimit => format!("{who} gets status 429"),
            Action::IndexAdvance => format!("the index advances for the watches of {who}"),
            Action::AgentRestart => format!("the agent of {who} stops, and loses its registrations"),
            Action::Outage => format!("the servers are unreachable for {who}"),
            Action::Hang => format!("the connections of {who} go silent"),
            Action::Latency => format!("the responses to {who} are delayed by {}", duration_text(self.delay)),
        }
    }

    /// Ends the fault if it is due. Returns whether the fault is still active.
    pub(super) fn advance(&mut self, facts: &Facts, cluster: ClusterState, commands: &mut Vec<Command>) -> bool {
        if self.healed_at.is_none() && self.is_due(facts) {
            self.healed_at = Some(facts.now);
            self.end(facts, commands);
        }
        let Some(healed_at) = self.healed_at else { return true };
        if !self.hosts.is_empty() && !cluster.is_healthy && facts.now < healed_at + RECOVERY_LIMIT {
            return true;
        }
        if facts.now < self.delays_until {
            return true;
        }
        if self.action == Action::Hang && self.copies.iter().any(|copy| !facts.copies[*copy].unanswered.is_empty()) {
            return true;
        }
        commands.extend((!self.hosts.is_empty()).then_some(Command::Resend));
        if cuts_off(self.action) {
            commands.extend(self.copies.iter().map(|copy| Command::SetCutOff(*copy, false)));
        }
        false
    }

    fn is_due(&mut self, facts: &Facts) -> bool {
        let now = facts.now;
        if let Some((least, taken_at)) = &mut self.until_takeover {
            let is_taken =
                facts.locks.values().any(|lock| lock.since > self.began && !self.copies.contains(&lock.copy));
            if is_taken && !self.copies.iter().any(|copy| facts.is_holder(*copy)) {
                taken_at.get_or_insert(now);
            }
            // Extend the fault while a cut-off former holder keeps acting, so that it has time to violate
            // `two-leaders`.
            let still_acts = self
                .copies
                .iter()
                .map(|copy| &facts.copies[*copy])
                .any(|process| process.is_cut_off && process.is_recent(process.acted_at, SUCCESSOR_TIME));
            if now >= self.began + *least && !still_acts && taken_at.is_some_and(|taken| now >= taken + SUCCESSOR_TIME)
            {
                return true;
            }
        }
        if !self.is_timed_from_hit() {
            return now >= self.began + self.length;
        }
        let last_chance = match self.hits.values().min() {
            Some(first) => *first + SHORT_WAIT.max(self.length),
            None => self.began + self.wait.max(self.length),
        };
        self.copies.iter().all(|copy| now >= self.end_for(facts, *copy).unwrap_or(last_chance))
    }

    const fn is_timed_from_hit(&self) -> bool {
        self.action.route().is_some() && !self.action.disables_agent()
    }

    /// Returns when the fault ends for a copy, if that depends on a request that the copy has sent.
    fn end_for(&self, facts: &Facts, copy: usize) -> Option<Duration> {
        let extension = if facts.suspects_loop && !self.is_exact { LOOP_TIME } else { Duration::ZERO };
        self.hits.get(&copy).filter(|_| self.is_timed_from_hit()).map(|hit| *hit + self.length + extension)
    }

    fn end(&self, facts: &Facts, commands: &mut Vec<Command>) {
        let who = self.subject(facts);
        let text = match self.action {
            _ if !self.is_effective => Some(format!("{} ends without having affected a request", self.label)),
            Action::AgentRestart => Some(format!("the agent of {who} starts again")),
            Action::Hang => Some(format!("new connections of {who} work again")),
            Action::Pause => Some(format!("{who} resumes")),
            Action::CutOff => Some(format!("the agent of {who} is reconnected")),
            Action::Isolate => Some(format!("{who} is reconnected")),
            Action::Crash => Some(format!("{who} starts again")),
            Action::Stall
            | Action::Outage
            | Action::Reset
            | Action::ElectionErrors
            | Action::SingleErrors
            | Action::RateLimit
            | Action::Latency => Some(format!("{who} gets normal responses again")),
            _ => None,
        };
        commands.push(Command::Ended { copies: self.copies.clone(), label: self.label.clone(), text });
        match self.action {
            Action::Pause => commands.extend(self.copies.iter().map(|copy| Command::SetPaused(*copy, false))),
            Action::Kill => commands.extend(self.copies.iter().copied().map(Command::Start)),
            Action::Crash | Action::AgentRestart => commands.extend(self.hosts.iter().copied().map(Command::Restart)),
            _ => commands.extend(self.hosts.iter().copied().map(Command::Heal)),
        }
    }

    fn affects(&self, copy: usize) -> bool {
        self.healed_at.is_none() && (self.copies.is_empty() || self.copies.contains(&copy))
    }

    /// Returns whether the fault currently withholds the reply to a request.
    pub(super) fn holds_reply(&self, request: &Request) -> bool {
        self.action == Action::Stall && self.affects(request.copy) && request.kind == Kind::Watch
    }

    /// Returns how long the fault delays a response that is ready now.
    pub(super) fn delay_response(&mut self, facts: &Facts, request: &Request) -> Duration {
        let is_over = self.end_for(facts, request.copy).is_some_and(|end| facts.now >= end);
        if self.action != Action::Latency || !self.affects(request.copy) || is_over {
            return Duration::ZERO;
        }
        self.hits.entry(request.copy).or_insert(facts.now);
        self.is_effective = true;
        self.delays_until = facts.now + self.delay;
        self.delay
    }

    /// Returns whether the fault keeps `host` down or isolated.
    pub(super) fn disables(&self, host: u64) -> bool {
        self.healed_at.is_none() && self.hosts.contains(&host)
    }

    /// Returns whether another fault's `command` would end this fault early.
    pub(super) fn is_ended_by(&self, command: &Command) -> bool {
        let is_down = matches!(self.action, Action::Crash | Action::AgentRestart);
        match command {
            Command::Restart(host) => is_down && self.disables(*host),
            Command::Heal(host) => !is_down && self.disables(*host),
            Command::SetCutOff(copy, false) => cuts_off(self.action) && self.copies.contains(copy),
            _ => false,
        }
    }

    /// Records that a request was sent or received a reply.
    pub(super) fn observe(&mut self, request: &Request, is_reply: bool) {
        // In Consul, only a former leader returns stale data for a default read. A client that has just written is not
        // connected to a former leader, and neither is one whose watch has just returned.
        if !request.kind.is_read() && request.kind != Kind::Renew || is_reply && request.kind == Kind::Watch {
            self.writers.insert(request.copy);
        }
        if let Some(errors) = self.single_errors.get_mut(&request.copy).filter(|_| !is_reply) {
            errors.handle_request(request.resource);
        }
    }

    /// Decides how the fault affects a request. `age` is how long the request has been open. If `is_sent` is true, the
    /// request is a blocking query that the agent has already received.
    pub(super) fn treat(&mut self, facts: &Facts, request: &Request, age: Duration, is_sent: bool) -> Treatment {
        let (copy, is_watch) = (request.copy, request.kind == Kind::Watch);
        let is_altered = self.altered.contains(&(copy, request.resource));
        let is_on_route = is_altered || self.action.route().is_some_and(|route| request.is_on(route));
        if !is_on_route || !self.affects(copy) || self.end_for(facts, copy).is_some_and(|end| facts.now >= end) {
            return Treatment::Proceed;
        }
        let is_lock = request.key.as_ref().is_some_and(|key| facts.locks.contains_key(key));
        let fail = |text| Treatment::Fail(StatusCode::INTERNAL_SERVER_ERROR, text);
        let treatment = match self.action {
            Action::Stall if !is_sent => Treatment::Wait,
            action if action.disables_agent() => Treatment::Proceed,
            Action::SpuriousWake if is_watch && age >= EARLY_WAKE => Treatment::Alter(Alteration::Early),
            Action::StaleRead if !is_watch && !self.writers.contains(&copy) => Treatment::Alter(Alteration::Stale),
            Action::IndexAdvance if !is_altered && !is_lock => Treatment::Advance,
            Action::Reset => Treatment::Disconnect,
            Action::Hang => Treatment::Silence,
            Action::Outage => fail("No known Consul servers"),
            Action::SingleErrors if !self.single_errors.entry(copy).or_default().fail(request.resource, facts.now) => {
                return Treatment::Proceed;
            }
            Action::ElectionErrors | Action::SingleErrors if request.allows_stale => fail("rpc error making call: EOF"),
            Action::ElectionErrors | Action::SingleErrors => fail("No cluster leader"),
            // Only new requests are rate limited.
            Action::RateLimit if is_sent => return Treatment::Alter(Alteration::Early),
            Action::RateLimit => Treatment::Fail(StatusCode::TOO_MANY_REQUESTS, "rate limit exceeded, try again later"),
            Action::IndexBackwards if is_watch && !is_altered => Treatment::Alter(Alteration::RaisedIndex),
            // While the index is 0, a query with any higher index blocks.
            Action::IndexZero if is_watch && is_altered => Treatment::Wait,
            Action::IndexZero if is_watch || is_altered => Treatment::Alter(Alteration::ZeroIndex),
            _ => return Treatment::Proceed,
        };
        self.hits.entry(copy).or_insert(facts.now);
        self.is_effective = true;
        if matches!(treatment, Treatment::Alter(_) | Treatment::Advance) {
            self.altered.insert((copy, request.resource));
        }
        treatment
    }
}

/// Returns whether this kind of fault prevents a copy of the program from reaching the servers. This includes faults
/// that hit the copy's client agent.
const fn cuts_off(action: Action) -> bool {
    action.disables_agent() || matches!(action, Action::Outage)
}

/// Returns a fault's default duration, and optionally its minimum duration. Only faults that can end early have a
/// minimum. Such a fault ends when another copy of the program takes over the lock.
fn default_length(action: Action, copy: Option<usize>, facts: &Facts) -> (Duration, Option<Duration>) {
    let length = match action {
        Action::Invalidate | Action::DropReply => Duration::ZERO,
        Action::IndexBackwards => EARLY_WAKE,
        Action::Kill | Action::Reset | Action::ElectionErrors | Action::RateLimit | Action::Hang => ERROR_TIME,
        Action::AgentRestart => RESTART_TIME,
        Action::SingleErrors => SINGLE_ERRORS_TIME,
        Action::Outage => OUTAGE_TIME,
        Action::Latency => LATENCY_TIME,
        Action::IndexZero | Action::SpuriousWake | Action::StaleRead | Action::IndexAdvance => ALTERATION_TIME,
        Action::Crash | Action::Isolate => HOST_TIME,
        Action::Pause | Action::Stall | Action::CutOff => {
            return absence_length(action, copy.unwrap_or_default(), facts);
        }
    };
    (length, None)
}

fn absence_length(action: Action, copy: usize, facts: &Facts) -> (Duration, Option<Duration>) {
    let held = facts.lock_of(copy).map(|(_, lock)| &facts.sessions[&lock.session]);
    let ttl =
        held.or_else(|| facts.sessions_of(copy).next().map(|(_, session)| session)).and_then(|session| session.ttl);
    let expiry = ttl.map(|ttl| ttl + Duration::from_secs(2)).filter(|expiry| *expiry < LONGEST_ABSENCE);
    let loss = if action == Action::CutOff { expiry.max(Some(FAILURE_DETECTION)) } else { expiry };
    match (loss, held.filter(|_| facts.running().any(|other| other != copy))) {
        (Some(loss), Some(session)) => {
            ((loss + session.lock_delay + TAKEOVER_TIME).min(LONGEST_ABSENCE), Some(expiry.unwrap_or_default()))
        }
        _ => (loss.unwrap_or(SHORT_ABSENCE), None),
    }
}
