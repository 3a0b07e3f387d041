//! A scripted test that runs after the faults have ended. During faults, logins may fail and revocations may be late.
//! Only a fault-free datacenter can show that logins work and that a revocation takes no longer than `token_ttl`.
//!
//! 1. A new token works on every agent. After its auth method is deleted, every agent rejects it.
//! 2. A secondary datacenter is cut off from the primary one, and the provider rotates its key.
//! 3. A new token works on every agent. After a logout, every agent rejects it.
//! 4. A login succeeds while the JWKS endpoint is down.

use std::collections::{BTreeSet, VecDeque};

use lictor_core::api::acl::AuthChange;
use lictor_core::id::CallId;
use lictor_core::time::{Duration, Instant};

use super::provider::Outage;
use super::requests::{self, Probe, TIMEOUT, Users};
use crate::check::CheckOutcome;
use crate::check::access::{AccessPlan, DownPolicy};
use crate::check::login::REVOCATION_SLACK;
use crate::require;
use crate::traffic::workload::access::Board;
use crate::traffic::workload::client::{self, Client};
use crate::world::event_log::name;
use crate::world::kernel::{Answer, Ask, OpenCall, World};

/// The timeout of a step. The first steps may have to wait for the datacenters to reconnect.
const STEP_LIMIT: Duration = Duration::from_secs(150);

/// A step of the script. Each step uses the newest auth method and the newest token, and is retried until it succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    CreateMethod,
    CreateRule,
    DeleteMethod,
    Login,
    Logout,
    /// The token must work on every agent.
    Accept,
    /// Waits until all cached copies of a deleted token have expired.
    AwaitCaches,
    /// Every agent must reject the token.
    Refuse,
    RotateKey,
    SetOutage(Option<Outage>),
    /// Cuts a secondary datacenter off from the primary one (`true`), or reconnects it (`false`).
    Isolate(bool),
}

const SCRIPT: [Step; 19] = [
    Step::SetOutage(None),
    Step::CreateMethod,
    Step::CreateRule,
    Step::Login,
    Step::Accept,
    Step::DeleteMethod,
    Step::AwaitCaches,
    Step::Refuse,
    Step::CreateMethod,
    Step::CreateRule,
    Step::Isolate(true),
    Step::RotateKey,
    Step::Login,
    Step::Accept,
    Step::Logout,
    Step::AwaitCaches,
    Step::Refuse,
    Step::SetOutage(Some(Outage::Refuses)),
    Step::Login,
];

/// The drill of one datacenter.
#[derive(Debug)]
pub(super) struct Drill {
    access: AccessPlan,
    client: Client,
    /// The number of auth methods that the drill has tried to create.
    methods: u64,
    steps: VecDeque<Step>,
    /// The time at which the current step began.
    since: Instant,
    /// The open calls of the current step.
    open: BTreeSet<CallId>,
    /// Whether the current step is on track: its calls have been sent, and none of them has failed.
    is_succeeding: bool,
    /// A description of the last failed call, for the violation message.
    last_failure: String,
    /// The host that was the leader when the JWKS endpoint went down. That host had already fetched the newest signing
    /// key.
    informed_leader: Option<usize>,
}

impl Drill {
    pub(super) fn new(access: AccessPlan, now: Instant) -> Self {
        Self {
            access,
            client: Client::new("login drill"),
            methods: 0,
            steps: SCRIPT.into_iter().chain([Step::Isolate(false)]).collect(),
            since: now,
            open: BTreeSet::new(),
            is_succeeding: false,
            last_failure: String::new(),
            informed_leader: None,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    /// Completes or retries the current step once all of its calls have ended.
    pub(super) fn advance(&mut self, world: &mut World, users: &mut Users) -> CheckOutcome {
        let Some(&step) = self.steps.front().filter(|_| self.open.is_empty()) else { return Ok(()) };
        if std::mem::take(&mut self.is_succeeding) {
            self.steps.pop_front();
            self.since = world.now();
            return Ok(());
        }
        require!(
            world.now().since(self.since) <= STEP_LIMIT,
            "login/works-when-calm",
            [],
            "liveness: the step {step:?} of the scripted login test has kept failing for {STEP_LIMIT:?}: {}",
            self.last_failure
        );
        self.is_succeeding = true;
        for (host, ask) in self.begin(world, users, step) {
            self.open.extend(self.client.send(world, client::Step::from(ask.within(TIMEOUT)).at(host))?);
        }
        Ok(())
    }

    /// Starts a step, and returns the calls to send, each with its host.
    fn begin(&mut self, world: &World, users: &mut Users, step: Step) -> Vec<(usize, Ask)> {
        let hosts: Vec<usize> = world.agents().map(|(host, _)| host).collect();
        // Use the last host, which is a client agent if the cluster has any.
        let once = |ask: Ask| hosts.last().map(|host| (*host, ask)).into_iter().collect::<Vec<_>>();
        self.methods += u64::from(step == Step::CreateMethod);
        let method = format!("drill-{}", self.methods);
        let secret = users.secrets.last().map_or("", String::as_str);
        match step {
            Step::CreateMethod => return once(requests::set_method(&method, Duration::ZERO, false)),
            Step::CreateRule => return once(requests::set_rule(uuid::Uuid::nil(), &method, false)),
            Step::DeleteMethod => return once(Ask::new(AuthChange::DeleteMethod(method))),
            // If a logout succeeded but its reply was lost, a retry would fail.
            Step::Logout if world.record.model.latest().acl.token(secret).is_none() => {}
            Step::Logout => return once(requests::logout(secret)),
            Step::Login => {
                // A new leader may lack the keys: older protocols do not share them, and snapshots omit them.
                if world.leader() != self.informed_leader {
                    users.provider.outage = None;
                }
                return once(users.login(world, requests::valid_attempt(world, &method)));
            }
            Step::Accept | Step::Refuse => {
                // The down policy `allow` accepts any token that the servers cannot resolve.
                let skips_caches = step == Step::Refuse && self.access.down_policy == DownPolicy::Allow;
                let probes: &[Probe] = if skips_caches { &[Probe::Own] } else { &[Probe::Own, Probe::Members] };
                let at = |host: usize| probes.iter().map(move |&probe| (host, probe.ask(world, secret)));
                return hosts.iter().copied().flat_map(at).collect();
            }
            Step::AwaitCaches => {
                self.is_succeeding = world.now().since(self.since) > self.access.token_ttl() + REVOCATION_SLACK;
            }
            Step::RotateKey => users.provider.current_key += 1,
            Step::SetOutage(outage) => {
                users.provider.outage = outage;
                self.informed_leader = world.leader();
            }
            Step::Isolate(is_cut) => {
                let (number, mut board) = (world.datacenter_number(), world.record.shared.lock::<Board>());
                board.isolated.remove(&number);
                board.isolated.extend((is_cut && !world.is_primary()).then_some(number));
            }
        }
        Vec::new()
    }

    /// Handles the outcome of a call. `has_succeeded` is the result of [`Users::note`].
    pub(super) fn handle_answer(
        &mut self,
        id: CallId,
        call: &OpenCall,
        answer: &Answer,
        has_succeeded: bool,
    ) -> CheckOutcome {
        self.client.receive(id, call, answer)?;
        if !self.open.remove(&id) {
            return Ok(());
        }
        let (host, request) = (name(call.host), &call.call.request);
        match self.steps.front() {
            Some(Step::Refuse) => require!(
                !has_succeeded,
                "login/revoked-token-denied",
                [Host(call.host)],
                "the token was revoked more than `token_ttl` ago, but {host} allowed {request:?}"
            ),
            _ if has_succeeded => {}
            _ => {
                self.is_succeeding = false;
                self.last_failure = format!("{host} answered {request:?} with {answer:?}");
            }
        }
        Ok(())
    }
}
