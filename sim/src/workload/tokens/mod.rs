//! A workload for ACL tokens. Managers create, update, clone and destroy tokens, policies and roles. The other clients
//! read and write keys and fire events, with or without a token. `verify.rs` checks the responses.

mod policies;
mod verify;

use bytes::Bytes;
use lictor_core::api::acl::{ANONYMOUS, NewToken, Records, Request as Acl};
use lictor_core::api::event::{self, Event as UserEvent};
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{Consistency, Read, ReadOptions, Request, Response};
use lictor_core::config::{self, Config};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::acl::{Access, MOST_BYTES, MOST_LEVELS, Rule, Subject, written};
use crate::kernel::history::value_of;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::rest;
use crate::stats::{Counts, counts};

/// The initial management token.
pub const MASTER: &str = "root";

/// Maximum number of values that one call writes.
const MAX_WRITES: usize = 2;

/// Keys that clients write.
const KEYS: [&str; 6] = ["t/a", "t/a/1", "t/a/2", "t/b", "t/b/x", "t/c"];

/// The key prefixes used in ACL rules, and in the clients' list and delete requests.
const PREFIXES: [&str; 6] = ["t/", "t/a", "t/a/", "t/a/1", "t/b", "t/c"];

/// Events that clients fire.
const EVENTS: [&str; 3] = ["e", "e-a", "e-b"];

/// The registry entry of the `tokens` workload.
pub(super) const KIND: Kind = Kind {
    key: "tokens",
    draw: |rng, _| json(&TokensPlan::draw(rng)),
    build: |_, settings| {
        let settings: TokensPlan = read(settings)?;
        match settings.tokens {
            0 => Err("`tokens` must be at least 1".to_owned()),
            _ => Ok(Box::new(TokenClients::new(settings))),
        }
    },
};

/// Settings of the `tokens` workload.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TokensPlan {
    /// Whether the default policy is to deny.
    pub denies: bool,
    /// Maximum number of tokens in use at a time, not counting the built-in ones.
    pub tokens: usize,
    /// Number of managers, which are the clients that change tokens.
    pub managers: usize,
    /// Minimum and maximum pause between a manager's calls.
    pub change_ms: (u64, u64),
    /// Number of clients that use tokens.
    #[serde(rename = "bearers")]
    pub clients: usize,
    /// Minimum and maximum pause between a client's calls. Does not apply to managers.
    pub pause_ms: (u64, u64),
    /// Minimum and maximum timeout of a call, for managers and all other clients.
    #[serde(rename = "patience_ms")]
    pub timeout_ms: (u64, u64),
}

impl TokensPlan {
    fn draw(rng: &mut Rng) -> Self {
        let (change, pause) = (*rng.pick(&[100, 300, 1_000, 3_000]), *rng.pick(&[20, 100, 500]));
        let timeout = *rng.pick(&[500, 3_000, 15_000]);
        Self {
            denies: !rng.one_in(4),
            tokens: rng.between(1, 5) as usize,
            managers: rng.between(1, 3) as usize,
            change_ms: (change / 4, change),
            clients: rng.between(2, 6) as usize,
            pause_ms: (pause / 4, pause),
            timeout_ms: (timeout / 2, timeout),
        }
    }
}

counts! {
    /// Counts of token changes and uses.
    Used {
        /// Tokens created or changed.
        set: "set",
        /// Tokens whose rules are exactly at the nesting limit or the size limit.
        extreme: "with rules at a size limit",
        /// Tokens that were rejected because their rules exceed the nesting limit or the size limit.
        excessive: "with rules over a size limit",
        /// Tokens cloned.
        cloned: "cloned",
        /// Tokens destroyed.
        destroyed: "destroyed",
        /// Changes to policies, roles, and the tokens linked to them.
        linked: "policy and role changes",
        /// Calls with tokens that have expired.
        expired: "expired",
        /// Permitted operations.
        allowed: "allowed",
        /// Denied operations.
        denied: "denied",
        /// Calls with unknown tokens.
        unknown: "unknown tokens",
        /// Reads.
        read: "reads",
        /// Reads with filtered results.
        filtered: "filtered",
    }
}

/// The workload: all token clients and their shared state.
#[derive(Debug)]
pub struct TokenClients {
    plan: TokensPlan,
    all: Vec<TokenClient>,
    /// IDs of tokens that may exist.
    known: Vec<String>,
    /// Rejected requests, which must never take effect.
    refused: Vec<Request>,
    clocks: policies::WallClocks,
    http: rest::Client,
    counts: Used,
}

/// A token client, which sends one call at a time.
#[derive(Debug)]
struct TokenClient {
    manages: bool,
    host: usize,
    rng: Rng,
    /// The random number generator that is used to pad ACL rules until they reach the size limit or the nesting limit.
    extremes: Rng,
    busy: Option<CallId>,
    /// The last index that the client received. Blocking reads wait for a newer one.
    index: Index,
}

impl TokenClients {
    fn new(plan: TokensPlan) -> Self {
        let known = (0..plan.tokens).map(|n| format!("own-{n}")).collect();
        Self {
            plan,
            all: Vec::new(),
            known,
            refused: Vec::new(),
            clocks: policies::WallClocks::default(),
            http: rest::Client::default(),
            counts: Used::default(),
        }
    }

    /// Generates a client's next request and the token to send with it.
    fn draw(&mut self, world: &mut World, n: usize) -> (Option<String>, Request) {
        let writer = world.record.new_writers(MAX_WRITES);
        let TokenClient { manages, rng, index, .. } = &mut self.all[n];
        let known = rng.pick(&self.known).clone();
        let token = match rng.below(20) {
            0..17 if *manages => Some(MASTER.to_owned()),
            0 => Some(MASTER.to_owned()),
            1 => Some("never".to_owned()),
            2..4 => None,
            _ => Some(known),
        };
        let about = rng.pick(&self.known).clone();
        let request = match *manages {
            true if rng.one_in(2) => {
                Acl::Change(Box::new(policies::draw_change(rng, world, &about, writer as u64))).into()
            }
            true => draw_change(rng, about, writer as u64),
            false => draw_use(rng, *index, about, writer),
        };
        (token, request)
    }
}

/// Generates a manager's request.
fn draw_change(rng: &mut Rng, id: String, number: u64) -> Request {
    let request = match rng.below(16) {
        0 => Acl::Destroy { id },
        1 => Acl::Clone { id },
        2 => Acl::Info { id, read: draw_read(rng) },
        3 => Acl::List { read: draw_read(rng) },
        kind => Acl::Set(draw_new_token(rng, kind, id, number)),
    };
    request.into()
}

fn draw_new_token(rng: &mut Rng, kind: u64, id: String, number: u64) -> NewToken {
    let id = match kind {
        8 => String::new(),
        9 => ANONYMOUS.to_owned(),
        _ => id,
    };
    let count = rng.between(0, 4);
    let rules: Vec<Rule> = (0..count).map(|_| draw_rule(rng)).collect();
    let mut rules = written(&rules, number);
    if rng.one_in(20) {
        rules.push_str("key \"\" {\n");
    }
    let kind = if rng.one_in(12) { "management" } else { "client" };
    NewToken { id, name: format!("of {number}"), kind: kind.to_owned(), rules }
}

/// Pads `rules` to test the limit on nesting depth or size. The result is either exactly at the limit or one above it.
/// The padding does not affect permissions.
fn extend_to_limit(rng: &mut Rng, rules: &mut String) {
    let excess = rng.below(2) as usize;
    let levels = MOST_LEVELS + excess;
    let nested = |open: &str, close: &str, levels| open.repeat(levels) + &close.repeat(levels);
    let added = match rng.below(6) {
        0 => "x ".repeat(levels) + "{ }",
        1 => nested("x { ", "} ", levels),
        2 => nested("x = { ", "} ", levels),
        3 => format!("x = {}", nested("[ ", "] ", levels)),
        4 => format!("x y {{ z = [ {} ] }}", nested("[ ", "] ", levels - 3)),
        _ => "#".repeat(MOST_BYTES + excess - rules.len() - 1),
    };
    rules.push_str(&added);
    rules.push('\n');
}

fn draw_rule(rng: &mut Rng) -> Rule {
    let access = *rng.pick(&[Access::Deny, Access::Read, Access::Write, Access::Write]);
    let (subject, prefix) = match rng.below(6) {
        0 => (Subject::Event, *rng.pick(&["", "e", "e-a"])),
        1 => (Subject::Key, ""),
        _ => (Subject::Key, *rng.pick(&PREFIXES)),
    };
    Rule { subject, prefix: prefix.to_owned(), access }
}

fn draw_read(rng: &mut Rng) -> ReadOptions {
    let consistency = *rng.pick(&[
        Consistency::Default,
        Consistency::Default,
        Consistency::Default,
        Consistency::Consistent,
        Consistency::Stale,
        Consistency::Stale,
    ]);
    ReadOptions { consistency, index: Index(0), wait: None }
}

/// Generates a request for an ordinary client, which uses tokens but does not manage them.
fn draw_use(rng: &mut Rng, index: Index, id: String, writer: usize) -> Request {
    let key = Bytes::from_static(rng.pick(&KEYS).as_bytes());
    let prefix = Bytes::from_static(rng.pick(&PREFIXES).as_bytes());
    let mut read = draw_read(rng);
    let kind = rng.below(20);
    if (13..16).contains(&kind) {
        (read.index, read.wait) = (index, Some(Duration::from_millis(rng.between(100, 3_000))));
    }
    match kind {
        0..4 => Kv::Put { key, value: value_of(writer, 8), flags: 0, mode: PutMode::Set }.into(),
        4 => Kv::Delete { key, cas: None }.into(),
        5 => Kv::DeleteTree { prefix }.into(),
        6..8 | 13 => Kv::Get { key, read }.into(),
        8..11 | 14..16 => Kv::List { prefix, read }.into(),
        11..13 => Kv::Keys { prefix, separator: Bytes::new(), read }.into(),
        16 => Acl::Info { id, read }.into(),
        17 => event::Request::Fire(UserEvent { name: (*rng.pick(&EVENTS)).to_owned(), ..UserEvent::default() }).into(),
        _ => {
            let other = Bytes::from_static(rng.pick(&KEYS).as_bytes());
            let set = |key, at| op(Verb::Set, key, value_of(writer + at, 8));
            let mut ops = vec![set(key, 0), op(Verb::GetTree, prefix, Bytes::new())];
            if rng.one_in(2) {
                ops.push(set(other, 1));
            }
            if rng.one_in(2) {
                // The key never exists, but only a client with read access may learn that.
                let absent = Bytes::from(format!("{}/none", rng.pick(&KEYS)));
                ops.push(op(Verb::CheckNotExists, absent, Bytes::new()));
            }
            txn::Request { ops, read: ReadOptions::default() }.into()
        }
    }
}

fn op(verb: Verb, key: Bytes, value: Bytes) -> Op {
    KvOp { verb, key, value, flags: 0, index: Index(0), session: String::new() }.into()
}

impl Workload for TokenClients {
    fn name(&self) -> &'static str {
        "token"
    }

    fn configure(&self, _: usize, config: &mut Config) {
        let by_default = if self.plan.denies { config::DefaultPolicy::Deny } else { config::DefaultPolicy::Allow };
        config.limits.token_ttl_min = Duration::ZERO;
        config.acl = config::Acl {
            datacenter: Some("dc1".to_owned()),
            by_default,
            master_token: Some(MASTER.to_owned()),
            ..config::Acl::default()
        };
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let hosts = world.host_count();
        let client = |n| TokenClient {
            manages: n < self.plan.managers,
            host: n % hosts,
            rng: world.rng("tokens", n),
            extremes: world.rng("extreme rules", n),
            busy: None,
            index: Index(0),
        };
        self.all = (0..self.plan.managers + self.plan.clients).map(client).collect();
        self.http = rest::Client::new(world, self.all.len());
        (0..self.all.len()).for_each(|n| self.pause(world, n));
        Ok(())
    }

    fn handle_host(&mut self, world: &mut World, _: usize, _: HostChange) -> CheckOutcome {
        self.clocks.observe(world);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        self.clocks.observe(world);
        let n = timer as usize;
        if !world.has_clients() || self.all[n].busy.is_some() {
            return Ok(());
        }
        let client = &mut self.all[n];
        if client.rng.one_in(4) || world.agent(client.host).is_none() {
            client.host = client.rng.below(world.host_count() as u64) as usize;
        }
        let (token, mut request) = self.draw(world, n);
        let (extremes, mut is_extreme) = (&mut self.all[n].extremes, false);
        if let Request::Acl(Acl::Set(wanted)) = &mut request
            && extremes.one_in(6)
        {
            extend_to_limit(extremes, &mut wanted.rules);
            is_extreme = true;
        }
        let blocks = request.read_options().and_then(|read| read.wait).unwrap_or_default();
        let (low, high) = self.plan.timeout_ms;
        let client = &mut self.all[n];
        let timeout = client.rng.micros((low * 1_000, high * 1_000)) + blocks * 9 / 8;
        let leaves_silently = client.rng.one_in(2);
        let ask = Ask::new(request).with_token(token).within(timeout).leaves_silently_if(leaves_silently);
        // Bypass HTTP for rules that are padded to a limit. The padding uses unknown keywords, which the engine ignores
        // but the HTTP API rejects.
        client.busy = match is_extreme {
            true => world.ask(client.host, ask.by(n)),
            false => self.http.ask(world, client.host, n, ask)?,
        };
        if client.busy.is_none() {
            self.pause(world, n);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.http.check(id, &call, &answer)?;
        if let Answer::Reply(reply) = &answer {
            self.clocks.observe(world);
            self.check_token_reply(world, &call, reply)?;
            let written = match reply {
                Ok(Response::TokenSet { id, .. }) => Some(id),
                Ok(Response::AclRecords(Read { value: Records::Tokens(tokens), .. })) => {
                    tokens.first().map(|token| &token.id)
                }
                _ => None,
            };
            if let Some(fresh) = written
                && fresh != ANONYMOUS
            {
                let place = self.all[call.client].rng.below(self.known.len() as u64) as usize;
                if !self.known.contains(fresh) {
                    self.known[place].clone_from(fresh);
                }
            }
        }
        self.all[call.client].busy = None;
        self.pause(world, call.client);
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.all.iter().filter_map(|client| client.busy).for_each(|call| world.cancel(call));
        Ok(())
    }

    /// Checks that the built-in tokens exist and that expired tokens have been deleted.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let model = &world.record.model;
        for id in [ANONYMOUS, MASTER] {
            require!(
                model.tokens.token(id, model.applied()).is_some(),
                "token/exists",
                [Subject::token(id)],
                "the built-in token {id} is missing"
            );
        }
        self.clocks.observe(world);
        let expired = model.tokens.all(model.applied()).find(|token| self.clocks.has_expired(token, world.now()));
        require!(expired.is_none(), "token/expired-removed", [], "an expired token has not been deleted: {expired:?}");
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time()
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.check_rejected_requests(world)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("tokens", [self.counts.named(), vec![("over HTTP", self.http.responses)]].concat())]
    }
}

impl TokenClients {
    /// Schedules the next request of client `n`. The timer ID is the client's number.
    fn pause(&mut self, world: &mut World, n: usize) {
        let client = &mut self.all[n];
        let (low, high) = if client.manages { self.plan.change_ms } else { self.plan.pause_ms };
        let pause = client.rng.micros((low * 1_000, high * 1_000));
        world.set_timer(pause, n as u64);
    }
}
