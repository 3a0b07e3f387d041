//! Checks that a token can do everything that its rules grant, and nothing else.
//!
//! An administrator first creates a fixed set of objects. In each *round*, the administrator creates a token with
//! random rules, and the workload sends a burst of requests with that token. Rounds run only in fault-free periods,
//! because token lookups and denials depend on the servers being available.

mod catalog;
mod fixture;
mod local;
mod reads;
mod requests;
mod rights;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use lictor_core::acl::Enforced;
use lictor_core::agent::Agent;
use lictor_core::api::acl::{self, Change, Grants, Link, Policy, RuleSet, TokenSpec};
use lictor_core::api::{Error, Reply, Request, Response};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::id::CallId;
use lictor_core::io::Notice;
use lictor_core::protocol::Protocol;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use crate::check::CheckOutcome;
use crate::require;
use crate::traffic::workload::client::Client;
use crate::world::kernel::workload::{HostChange, Workload};
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use catalog::Fault;
use fixture::{Fixture, NODES};
use rights::Rights;

const MASTER: &str = "root";
const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_ROUNDS: u64 = 40;
/// The maximum number of denials that an agent reports per minute.
const MAX_REPORTS: usize = 64;
/// The window for checking the rate limit on ACL denial reports. Within this window, an agent may make at most
/// `MAX_REPORTS` reports, and must not repeat any. Agents use a window of one minute, but this one is shorter to allow
/// for clock drift.
const REPORT_PERIOD: Duration = Duration::from_secs(40);

/// The agents' ACL settings.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Settings {
    /// Whether the default policy is to deny.
    denies: bool,
    /// Whether rules for nodes, sessions and agents are enforced.
    version_8: bool,
    /// Whether listing keys needs the permission `list`.
    key_list: bool,
    /// Whether the agents use the settings and errors of Consul 1.10.
    refuses_openly: bool,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        Self {
            denies: rng.one_in(2),
            version_8: !rng.one_in(3),
            key_list: rng.one_in(2),
            refuses_openly: rng.one_in(2),
        }
    }
}

counts! {
    /// Counts of the replies that were checked.
    Decided {
        /// Requests that the token was allowed to make.
        allowed: "allowed",
        /// Requests that were denied.
        denied: "denied",
        /// Reads whose rows were compared.
        reads: "reads",
        /// Transactions whose errors were compared.
        transactions: "transactions",
    }
}

/// The expected reply to a request.
#[derive(Debug)]
enum Expected {
    /// Any reply except a denial.
    Allowed,
    /// The request is denied. If the error names a missing ACL rule, that rule must contain this text.
    Denied(String),
    /// The request is authorized, but is rejected as invalid. The error contains this text.
    Invalid(&'static str),
    /// The reply must list exactly these rows of the test fixture. The rows are sorted.
    Rows(Vec<String>),
    /// A transaction in which exactly these operations fail.
    Faults(Vec<(usize, Fault)>),
}

impl Expected {
    fn allowed_if(is_allowed: bool, rule: &str) -> Self {
        if is_allowed { Self::Allowed } else { Self::Denied(rule.to_owned()) }
    }
}

type Probe = (Request, Expected);

/// One token and its requests.
#[derive(Debug)]
struct Round {
    began: Instant,
    /// The host that receives all of this round's agent API requests.
    host: usize,
    secret: String,
    rights: Rights,
    /// The setup requests that the administrator must still send before the permission probes start.
    setup: VecDeque<Request>,
    probes: Vec<Probe>,
}

#[derive(Debug)]
pub(super) struct Permissions {
    settings: Settings,
    client: Client,
    fixture: Fixture,
    /// The number of rounds and fixture requests so far.
    attempts: u64,
    round: Option<Round>,
    /// The open calls, each with its expected reply. The value is `None` for the administrator's calls.
    open: BTreeMap<CallId, Option<Expected>>,
    /// The ACL denials that each running agent has reported. Each value holds the time of the agent's first report, and
    /// a set of `(token, missing rule)` pairs.
    reported: BTreeMap<usize, (Instant, BTreeSet<(String, String)>)>,
    counts: Decided,
}

impl Permissions {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            client: Client::new("permissions"),
            fixture: Fixture::default(),
            attempts: 0,
            round: None,
            open: BTreeMap::new(),
            reported: BTreeMap::new(),
            counts: Decided::default(),
        }
    }

    fn send(&mut self, world: &mut World, token: &str, request: Request, expected: Option<Expected>) {
        let own = self.round.as_ref().filter(|_| matches!(request, Request::Agent(_))).map(|round| round.host);
        let host = own.unwrap_or_else(|| self.client.pick_host(world));
        let ask = Ask::new(request).with_token(Some(token.to_owned())).within(TIMEOUT);
        // The standard checkers expect unfiltered results, except for hostile calls.
        let id = world.ask(host, if expected.is_some() { ask.hostile(false) } else { ask });
        self.open.extend(id.map(|id| (id, expected)));
    }

    fn draw_round(&mut self, world: &World) -> Round {
        let (rng, secret) =
            (self.client.rng(world), uuid::Uuid::from_u128(u128::from(self.attempts) << 64).to_string());
        let (rights, name) = (Rights::draw(rng, self.settings), format!("round-{}", self.attempts));
        let policy = Policy { name: name.clone(), rules: RuleSet::new(rights.text(), Vec::new()), ..Policy::default() };
        let grants = Grants { policies: vec![Link { name, ..Link::default() }], ..Grants::default() };
        let accessor = rng.uuid();
        let token = TokenSpec { accessor, secret: secret.clone(), grants, ..TokenSpec::default() };
        let changes = [Change::SetPolicy(policy), Change::CreateToken(token)];
        let mut setup: VecDeque<Request> = changes.map(|it| acl::Request::Change(Box::new(it)).into()).into();
        let (copy, deregistration) = catalog::deregistration(rng, &rights, self.attempts);
        setup.push_back(copy.into());
        let mut probes = vec![deregistration, requests::of_token(rng, &rights, &secret, accessor)];
        if rng.one_in(3) {
            let (registrations, reads) = local::probes(&rights);
            setup.extend(registrations);
            probes.extend(reads);
        }
        // The leader commits coordinates in batches, so they may arrive much later.
        let has_coordinates = |(host, agent): (usize, &Agent)| {
            !world.hosts[host].config.server || NODES.iter().all(|node| agent.store().coordinate(node).is_some())
        };
        if world.agents().all(has_coordinates) {
            probes.push(reads::coordinates(rng, &rights));
        } else {
            setup.extend(NODES.map(fixture::coordinate_update));
        }
        for _ in 0..6 {
            probes.extend([catalog::transaction(rng, &rights), catalog::registration(rng, &rights)]);
            probes.extend([requests::draw(rng, &rights, &self.fixture), reads::draw(rng, &rights, &self.fixture)]);
        }
        Round { began: world.now(), host: rng.below(world.host_count() as u64) as usize, secret, rights, setup, probes }
    }

    /// Sends the current round's next setup request. Once the setup is complete, sends all requests that test the
    /// round's token.
    fn advance(&mut self, world: &mut World) {
        let Some(round) = &mut self.round else { return };
        if let Some(request) = round.setup.pop_front() {
            return self.send(world, MASTER, request, None);
        }
        let secret = round.secret.clone();
        for (request, expected) in std::mem::take(&mut round.probes) {
            self.send(world, &secret, request, Some(expected));
        }
    }

    /// Returns whether `reply` is what the token's permissions predict for `request`.
    fn is_expected(&mut self, request: &Request, expected: &Expected, reply: &Reply) -> bool {
        // With the errors of Consul 0.7, some permission checks answer `false`.
        let is_permit = matches!(request, Request::Acl(acl::Request::Permit(_))) && !self.settings.refuses_openly;
        let is_denied =
            reply.as_ref().map_or_else(Error::is_permission_denied, |it| is_permit && *it == Response::Done(false));
        let described = reply.as_ref().ok().map(|response| reads::describe(response, &self.fixture));
        let has_bound = matches!(request, Request::Refined(refined) if refined.max_stale() == Some(Duration::ZERO));
        if has_bound && described.as_ref().is_some_and(|(meta, _)| meta.is_none_or(|it| !it.last_contact.is_zero())) {
            return false;
        }
        match (expected, reply) {
            (Expected::Allowed, _) => {
                self.counts.allowed += 1;
                !is_denied
            }
            (Expected::Denied(text), Err(Error::Lacks { rule, .. })) => {
                self.counts.denied += 1;
                self.settings.refuses_openly && rule.contains(text)
            }
            (Expected::Denied(_), _) => {
                self.counts.denied += 1;
                is_denied && !self.settings.refuses_openly
            }
            (Expected::Invalid(text), _) => matches!(reply, Err(Error::Invalid(why)) if why.contains(text)),
            (Expected::Rows(rows), _) => {
                self.counts.reads += 1;
                described.is_some_and(|(_, found)| found == *rows)
            }
            (Expected::Faults(faults), Ok(Response::Txn(outcome))) => {
                self.counts.transactions += 1;
                let kind = |what: &str| match what {
                    "Permission denied" => Fault::Denied,
                    _ if what.ends_with("doesn't exist") => Fault::Missing,
                    _ => Fault::Invalid,
                };
                outcome.faults.iter().map(|it| (it.op, kind(&it.what))).eq(faults.iter().copied())
            }
            (Expected::Faults(_), _) => false,
        }
    }
}

impl Workload for Permissions {
    fn name(&self) -> &'static str {
        "permissions"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        let (acl, settings) = (&mut config.acl, self.settings);
        acl.datacenter = Some(config.datacenter.clone());
        acl.by_default = if settings.denies { DefaultPolicy::Deny } else { DefaultPolicy::Allow };
        acl.master_token = Some(MASTER.to_owned());
        acl.enforced = Enforced { version_8: settings.version_8, key_list: settings.key_list };
        acl.refuses_openly = settings.refuses_openly;
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() || self.attempts >= MAX_ROUNDS {
            return Ok(());
        }
        world.set_timer(Duration::from_millis(50), 0);
        let is_upgraded = world.agents().any(|(_, agent)| agent.store().protocol() >= Protocol::FLOOR);
        if !self.open.is_empty() || !is_upgraded || !world.is_calm_since(world.now()) {
            return Ok(());
        }
        self.attempts += 1;
        if let Some(request) = self.fixture.next_request(self.attempts) {
            self.send(world, MASTER, request, None);
        } else {
            self.round = Some(self.draw_round(world));
            self.advance(world);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (Some(expected), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(()) };
        let Some(expected) = expected else {
            match reply {
                Ok(Response::Txn(outcome)) => self.fixture.has_rows = outcome.faults.is_empty(),
                Ok(Response::SessionCreated(id)) => self.fixture.sessions.push(id.to_string()),
                Ok(Response::QueryCreated(id)) => self.fixture.queries.push(id.to_string()),
                Ok(_) if world.has_clients() => self.advance(world),
                _ => {}
            }
            return Ok(());
        };
        // A follower may not know the new token yet.
        let is_calm = self.round.as_ref().is_some_and(|round| world.is_calm_since(round.began));
        if !is_calm || reply.as_ref().is_err_and(|error| *error == Error::UnknownToken) {
            return Ok(());
        }
        let request = &call.call.request;
        require!(
            self.is_expected(request, &expected, &reply),
            "acl/exact-decision",
            [Host(call.host)],
            "{request:?} returned {reply:?}, expected {expected:?}; the token has {:?}",
            self.round.as_ref().map(|round| &round.rights)
        );
        if let Err(Error::Lacks { token, rule }) = reply {
            let is_reported = self
                .reported
                .get(&call.host)
                .is_some_and(|(_, all)| all.len() >= MAX_REPORTS || all.contains(&(token.clone(), rule.clone())));
            require!(is_reported, "acl/denial-reported", [Host(call.host)], "no notice says that {token} lacks {rule}");
        }
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Denied { token, rule } = notice else { return Ok(()) };
        let (first, all) = self.reported.entry(host).or_insert_with(|| (world.now(), BTreeSet::new()));
        let is_new = all.insert((token.clone(), rule.clone()));
        require!(
            is_new && all.len() <= MAX_REPORTS || *first + REPORT_PERIOD < world.now(),
            "acl/denials-limited",
            [Host(host)],
            "the notice that {token} lacks {rule} is a duplicate, or exceeds the limit of {MAX_REPORTS} per minute"
        );
        Ok(())
    }

    fn handle_host(&mut self, _: &mut World, host: usize, _: HostChange) -> CheckOutcome {
        self.reported.remove(&host);
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("permissions", self.counts.named())]
    }
}
