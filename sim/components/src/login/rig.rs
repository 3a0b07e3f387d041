//! Drives agents that share one clock and have instant disks and an instant network. Also builds common requests.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{Debug, Display};
use std::net::{IpAddr, SocketAddr};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lictor_core::agent::Agent;
use lictor_core::api::acl::{self, AuthChange, AuthMethod, BindingRule, Change, Login, Query, Records, Token};
use lictor_core::api::{Call, Error, Read, ReadOptions, Reply, Request, Response};
use lictor_core::config::{Config, DefaultPolicy};
use lictor_core::gossip::{Received, Transmit};
use lictor_core::id::{CallId, PeerId};
use lictor_core::io::{Fetch, Input, JobOutcome, Notice, Output};
use lictor_core::raft::Configuration;
use lictor_core::recovery::Recovered;
use lictor_core::rng::Rng;
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};
use serde_json::{Value, json};

use super::provider::{self, FAR_FUTURE};
use crate::harness::CheckOutcome;
pub(super) use crate::harness::same;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const NANOSECOND: Duration = Duration::from_nanos(1);

/// The secret of the management token.
pub(super) const ROOT: &str = "root";

/// The wall-clock time at which the agents start.
const EPOCH: Duration = Duration::from_secs(1_700_000_000);

/// The maximum number of steps in one operation. An agent that needs more steps is in an endless loop.
const MAX_STEPS: usize = 100_000;

/// A group of agents. Agent `n` has the IP address `ip(n)`.
pub(super) struct Rig {
    agents: Vec<Agent>,
    pub(super) now: Instant,
    /// The wall-clock time at [`Instant::ZERO`].
    epoch: Duration,
    /// The agent that receives calls.
    pub(super) entry: usize,
    /// The agent that can neither send nor receive across datacenters.
    pub(super) cut_off: Option<usize>,
    last_call: u64,
    pub(super) replies: BTreeMap<CallId, Reply>,
    pub(super) fetches: Vec<Fetch>,
    /// The URL and the reason of each warning about a failed fetch.
    pub(super) warnings: Vec<(String, String)>,
}

pub(super) fn ip(agent: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, 1 + agent as u8])
}

/// Returns the configuration of a datacenter's only server. The primary datacenter is `dc1`.
pub(super) fn server(agent: usize, datacenter: &str) -> Config {
    let (id, address) = (PeerId::numbered(1 + agent as u64), SocketAddr::new(ip(agent), 8300));
    let mut config = Config::new(id, format!("n{agent}").as_str(), address);
    (config.datacenter, config.bootstrap) = (datacenter.to_owned(), Some(Configuration::new([(id, address)])));
    (config.acl.datacenter, config.acl.by_default) = (Some("dc1".to_owned()), DefaultPolicy::Deny);
    (config.acl.master_token, config.acl.agent_token) = (Some(ROOT.to_owned()), Some(ROOT.to_owned()));
    (config.local.time_of_day, config.gossip.send_coordinates) = (Some(EPOCH), false);
    config.limits.token_ttl_min = SECOND * 2;
    config
}

impl Rig {
    /// Starts the agents, and waits until the first agent has created the management token.
    pub(super) fn start(rng: &mut Rng, configs: Vec<Config>) -> Result<Self, String> {
        let start = |config| Agent::new(config, rng.u64(), Recovered::default(), Instant::ZERO);
        let mut rig = Self {
            agents: configs.into_iter().map(start).collect(),
            now: Instant::ZERO,
            epoch: EPOCH,
            entry: 0,
            cut_off: None,
            last_call: 0,
            replies: BTreeMap::new(),
            fetches: Vec::new(),
            warnings: Vec::new(),
        };
        rig.skip(Duration::ZERO)?;
        rig.wait_until("the management token exists", |rig| rig.store(0).token(ROOT).is_some())?;
        rig.wait(SECOND)?;
        Ok(rig)
    }

    /// Starts a datacenter with one server.
    pub(super) fn single(rng: &mut Rng) -> Result<Self, String> {
        Self::start(rng, vec![server(0, "dc1")])
    }

    pub(super) fn agent(&self, agent: usize) -> &Agent {
        &self.agents[agent]
    }

    pub(super) fn store(&self, agent: usize) -> &Store {
        self.agents[agent].store()
    }

    pub(super) fn time_of_day(&self) -> Duration {
        self.epoch + self.now.since(Instant::ZERO)
    }

    /// Moves the first agent's wall clock forward or backward by `step`. Checks that the agent applies the change only
    /// if `step` is at least one second.
    pub(super) fn step_clock(&mut self, step: Duration, is_forward: bool) -> CheckOutcome {
        let epoch = if is_forward { self.epoch + step } else { self.epoch - step };
        self.feed(0, vec![Input::TimeOfDay(epoch + self.now.since(Instant::ZERO))])?;
        if step >= SECOND {
            self.epoch = epoch;
        }
        let (found, expected) = (self.agents[0].time_of_day(self.now), Some(self.time_of_day()));
        same("login/wall-clock", format_args!("the time after a step of {step:?}"), &found, &expected)
    }

    /// Feeds one batch of inputs to an agent, and performs all resulting outputs.
    pub(super) fn feed(&mut self, agent: usize, inputs: Vec<Input>) -> CheckOutcome {
        let mut queue = VecDeque::from([(agent, inputs)]);
        for _ in 0..MAX_STEPS {
            let Some((agent, inputs)) = queue.pop_front() else { return Ok(()) };
            for input in inputs {
                self.agents[agent].handle_input(self.now, input);
            }
            while let Some(output) = self.agents[agent].poll_output() {
                queue.extend(self.perform(agent, output).map(|(to, input)| (to, vec![input])));
            }
        }
        Err(violation!("login/makes-progress", "the isolated agents never become idle"))
    }

    /// Performs an output. Returns the resulting input and the agent that receives the input.
    fn perform(&mut self, agent: usize, output: Output) -> Option<(usize, Input)> {
        let (lan, wan) = (SocketAddr::new(ip(agent), 8301), SocketAddr::new(ip(agent), 8302));
        let is_remote = matches!(output, Output::Wan(_) | Output::MessageAbroad { .. });
        let (to, input) = match output {
            Output::Persist(write) => (lan, Input::Persisted(write.seq)),
            Output::Job(job) => (lan, Input::JobDone { id: job.id, outcome: JobOutcome::Done }),
            Output::Reserve { file, size } => (lan, Input::Reserved { file, size, granted: true }),
            Output::Message { to, envelope } | Output::MessageAbroad { to, envelope, .. } => {
                (to, Input::Message(envelope))
            }
            Output::Datagram { to, bytes } => (to, Input::Datagram { from: lan, bytes }),
            Output::Stream { to, bytes } => (to, Input::Stream { from: lan, bytes }),
            Output::Wan(Transmit::Datagram { to, bytes }) => (to, Input::Wan(Received::Datagram { from: wan, bytes })),
            Output::Wan(Transmit::Stream { to, bytes }) => (to, Input::Wan(Received::Stream { from: wan, bytes })),
            other => {
                match other {
                    Output::Reply { id, reply } => drop(self.replies.insert(id, reply)),
                    Output::Fetch(fetch) => self.fetches.push(fetch),
                    Output::Notice(Notice::KeyFetchFailed { url, reason }) => self.warnings.push((url, reason)),
                    _ => {}
                }
                return None;
            }
        };
        let to = (0..self.agents.len()).find(|other| ip(*other) == to.ip())?;
        let is_lost = is_remote && self.cut_off.is_some_and(|cut| cut == agent || cut == to);
        (!is_lost).then_some((to, input))
    }

    /// Advances the clock, and runs each timer when it is due.
    pub(super) fn wait(&mut self, duration: Duration) -> CheckOutcome {
        let end = self.now + duration;
        for _ in 0..MAX_STEPS {
            let timers = self.agents.iter().zip(0..).filter_map(|(agent, n)| Some((agent.poll_timeout()?, n)));
            let Some((due, agent)) = timers.min().filter(|(due, _)| *due <= end) else {
                self.now = end;
                return Ok(());
            };
            self.now = self.now.max(due);
            self.feed(agent, vec![Input::Timeout])?;
        }
        Err(violation!("login/makes-progress", "the timers of an isolated agent are always due"))
    }

    /// Advances the clock in one step, as if the agents had been paused.
    pub(super) fn skip(&mut self, duration: Duration) -> CheckOutcome {
        self.now = self.now + duration;
        (0..self.agents.len()).try_for_each(|agent| self.feed(agent, vec![Input::Timeout]))
    }

    /// Waits for at most two minutes until a condition holds.
    pub(super) fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> CheckOutcome {
        let deadline = self.now + SECOND * 120;
        while !holds(self) {
            require!(self.now < deadline, "login/makes-progress", "isolated agents: timeout waiting until {what}");
            self.wait(SECOND / 4)?;
        }
        Ok(())
    }

    /// Sends calls in one batch, and returns the ID of the last call.
    pub(super) fn send(&mut self, calls: impl IntoIterator<Item = Call>) -> Result<CallId, String> {
        let numbered = calls.into_iter().zip(self.last_call + 1..);
        let inputs: Vec<Input> = numbered.map(|(call, id)| Input::Call { id: CallId(id), call }).collect();
        self.last_call += inputs.len() as u64;
        self.feed(self.entry, inputs)?;
        Ok(CallId(self.last_call))
    }

    /// Returns the reply to a call. Fails if the call is still open.
    pub(super) fn reply(&mut self, id: CallId, what: impl Display) -> Result<Reply, String> {
        self.replies.remove(&id).ok_or_else(|| violation!("login/answers-in-time", "{what} has not been answered"))
    }

    /// Makes a call that must be answered without delay.
    pub(super) fn ask(&mut self, call: Call) -> Result<Reply, String> {
        let request = call.request.clone();
        let id = self.send([call])?;
        self.reply(id, format_args!("{request:?}"))
    }

    /// Makes a call with the management token. The call must succeed without delay.
    pub(super) fn write(&mut self, request: impl Into<Request>) -> Result<Response, String> {
        let call = as_root(request);
        let reply = self.ask(call.clone())?;
        reply.map_err(|why| violation!("login/valid-request", "{:?} failed: {why}", call.request))
    }
}

pub(super) fn with_token(token: &str, request: impl Into<Request>) -> Call {
    Call { token: Some(token.to_owned()), ..Call::new(request) }
}

pub(super) fn as_root(request: impl Into<Request>) -> Call {
    with_token(ROOT, request)
}

pub(super) fn log_in(method: &str, jwt: &str) -> Call {
    with_token("", AuthChange::Login(Login::new(method, jwt)))
}

pub(super) fn change(change: Change) -> acl::Request {
    acl::Request::Change(Box::new(change))
}

pub(super) fn query(query: Query) -> acl::Request {
    acl::Request::Query { query, read: ReadOptions::default() }
}

/// Returns a `Config` object that trusts the provider's key number 0.
pub(super) fn static_keys() -> Value {
    json!({ "JWTSupportedAlgs": ["EdDSA"], "JWTValidationPubKeys": [provider::pem(0)] })
}

pub(super) fn method(name: &str, config: &Value) -> AuthMethod {
    let mut method = AuthMethod::default();
    (method.name, method.kind, method.config) = (name.to_owned(), "jwt".to_owned(), config.to_string());
    method
}

pub(super) fn rule(method: &str, kind: &str, name: &str) -> BindingRule {
    let mut rule = BindingRule::default();
    (rule.auth_method, rule.bind_type, rule.bind_name) = (method.to_owned(), kind.to_owned(), name.to_owned());
    rule
}

/// Returns claims that are valid at any time.
pub(super) fn timeless() -> Value {
    json!({ "nbf": 1, "exp": FAR_FUTURE })
}

/// Returns a JWT that is signed with one of the provider's keys. `id` is the `kid` in the header.
pub(super) fn sign(key: u64, id: &str, claims: &Value) -> String {
    let signed = format!("{}.{}", provider::encode(&json!({ "alg": "EdDSA", "kid": id })), provider::encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(provider::key(key).sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

pub(super) fn records(reply: Reply) -> Result<Read<Records>, String> {
    match reply {
        Ok(Response::AclRecords(read)) => Ok(read),
        other => Err(violation!("login/response-type", "expected ACL records, but got {other:?}")),
    }
}

pub(super) fn tokens(reply: Reply) -> Result<Vec<Token>, String> {
    match records(reply)?.value {
        Records::Tokens(tokens) => Ok(tokens),
        other => Err(violation!("login/response-type", "expected tokens, but got {other:?}")),
    }
}

pub(super) fn token(reply: Reply) -> Result<Token, String> {
    tokens(reply)?.pop().ok_or_else(|| violation!("login/response-type", "expected a token, but got none"))
}

/// The expected kind of reply. Each error variant holds a substring of the expected error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict<'a> {
    Accepted,
    Invalid(&'a str),
    Denied(&'a str),
}

/// The expected result of a login if the JWT is valid but no binding rule grants it any permissions.
pub(super) const UNBOUND: Verdict<'static> = Verdict::Denied("no binding rule");

/// The verdict on a JWT with a wrong signature.
pub(super) const NO_KEY: Verdict<'static> = Verdict::Invalid("no key of the auth method verifies");

impl Verdict<'_> {
    pub(super) fn check(self, rule: &str, what: impl Display, reply: &Reply) -> CheckOutcome {
        let is_met = match (self, reply) {
            (Self::Accepted, Ok(_)) => true,
            (Self::Invalid(part), Err(Error::Invalid(why))) | (Self::Denied(part), Err(Error::LoginDenied(why))) => {
                why.contains(part)
            }
            _ => false,
        };
        require!(is_met, rule, "{what}: expected {self:?}, but got {reply:?}");
        Ok(())
    }
}
