//! A workload for ACL tokens. Managers create, update, clone and destroy tokens, policies and roles. The other clients
//! read and write keys and fire events, with or without a token. `check/access` judges the responses.

mod extent;
mod policies;

use std::iter::repeat_n;

use bytes::Bytes;
use lictor_core::acl::Access;
use lictor_core::api::acl::{ANONYMOUS, NewToken, Records, Request as Acl};
use lictor_core::api::event::{self, Event as UserEvent};
use lictor_core::api::kv::{PutMode, Request as Kv};
use lictor_core::api::txn::{self, KvOp, Op, Verb};
use lictor_core::api::{Consistency, Error, Read, ReadOptions, Reply, Request, Response};
use lictor_core::config::{self, Config};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use lictor_model::State;
use lictor_model::acl::Rule;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Habits, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::access::{self, Ledger, is_refusal, secret_of};
use crate::check::{CheckOutcome, Checker};
use crate::require;
use crate::world::kernel::history::{concerns, value_of};
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use extent::{Extent, extend_to_limit};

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
            _ => Ok(TokenClients::boxed(settings)),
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
    /// IDs of tokens that may exist.
    known: Vec<String>,
    /// The last index that a client received. Blocking reads wait for a newer one.
    index: Index,
    counts: Used,
}

impl TokenClients {
    fn boxed(plan: TokensPlan) -> Box<dyn Workload> {
        let pauses = repeat_n(plan.change_ms, plan.managers).chain(repeat_n(plan.pause_ms, plan.clients));
        let habits = pauses.enumerate().map(|(host, (low, high))| Habits {
            pause_us: (low * 1_000, high * 1_000),
            host,
            switches_percent: 25,
        });
        let known = (0..plan.tokens).map(|n| format!("own-{n}")).collect();
        Clients::with_habits(Self { plan, known, index: Index(0), counts: Used::default() }, habits)
    }

    /// Counts a reply. Also checks that a rule text is accepted if and only if it is valid.
    fn count(&mut self, world: &World, call: &OpenCall, reply: &Reply) -> CheckOutcome {
        let counts = &mut self.counts;
        let state = world.record.model.latest();
        match (&call.call.request, reply) {
            (_, Err(Error::UnknownToken)) => {
                counts.unknown += 1;
                counts.expired += u64::from(state.acl.token(secret_of(call)).is_some_and(|it| it.expires().is_some()));
            }
            _ if is_refusal(reply) => counts.denied += 1,
            (Request::Acl(Acl::Set(wanted)), Ok(_) | Err(Error::BadRules(_) | Error::TokenTooLarge { .. })) => {
                let extent = Extent::of(&wanted.rules);
                let is_valid = matches!(extent, Extent::Within | Extent::Limit);
                require!(!is_valid || reply.is_ok(), "token/valid-rules-accepted", [], "valid rules got {reply:?}");
                require!(
                    is_valid || reply.is_err(),
                    "token/invalid-rules-rejected",
                    [],
                    "invalid rules were accepted (classified as {extent:?})"
                );
                counts.set += u64::from(is_valid);
                counts.extreme += u64::from(extent == Extent::Limit);
                counts.excessive += u64::from(extent == Extent::Beyond);
            }
            (_, Err(_)) => {}
            (Request::Acl(Acl::Clone { .. }), _) => counts.cloned += 1,
            (Request::Acl(Acl::Destroy { .. }), _) => counts.destroyed += 1,
            (Request::Acl(Acl::Change(_)), _) => counts.linked += 1,
            (Request::Kv(request), Ok(Response::KvEntries(read))) => {
                self.index = read.meta.index;
                counts.read += 1;
                counts.filtered +=
                    u64::from(state.keys.keys().filter(|key| concerns(request, key)).count() > read.value.len());
            }
            _ => counts.allowed += 1,
        }
        Ok(())
    }
}

impl Traffic for TokenClients {
    fn next(&mut self, world: &mut World, Turn { rng, client, .. }: Turn<'_>) -> Option<Step> {
        let writer = world.record.new_writers(MAX_WRITES);
        let manages = client < self.plan.managers;
        let token = match rng.below(20) {
            0..17 if manages => Some(MASTER.to_owned()),
            0 => Some(MASTER.to_owned()),
            1 => Some("never".to_owned()),
            2..4 => None,
            _ => Some(rng.pick(&self.known).clone()),
        };
        let about = rng.pick(&self.known).clone();
        let mut request = match manages {
            true if rng.one_in(2) => {
                Acl::Change(Box::new(policies::draw_change(rng, world, &about, writer as u64))).into()
            }
            true => draw_change(rng, about, writer as u64),
            false => draw_use(rng, world.record.model.latest(), self.index, about, writer),
        };
        let is_padded = rng.one_in(6);
        if is_padded && let Request::Acl(Acl::Set(wanted)) = &mut request {
            extend_to_limit(rng, &mut wanted.rules);
        }
        let blocks = request.read_options().and_then(|read| read.wait).unwrap_or_default();
        let (low, high) = self.plan.timeout_ms;
        let timeout = rng.micros((low * 1_000, high * 1_000)) + blocks * 9 / 8;
        let step = Step::from(Ask::new(request).with_token(token).within(timeout).leaves_silently_if(rng.one_in(2)));
        // The padding uses unknown keywords, which the engine ignores but the HTTP API rejects.
        Some(if is_padded { step.direct() } else { step })
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        self.count(world, &call, &reply)?;
        let written = match reply {
            Ok(Response::TokenSet { id, .. }) => Some(id),
            Ok(Response::AclRecords(Read { value: Records::Tokens(mut tokens), .. })) => {
                tokens.pop().map(|token| token.id)
            }
            _ => None,
        };
        if let Some(fresh) = written.filter(|fresh| fresh != ANONYMOUS && !self.known.contains(fresh)) {
            self.known[turn.rng.below(self.plan.tokens as u64) as usize] = fresh;
        }
        Ok(None)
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
    // Without any `_prefix` keyword, all inline rules cover prefixes.
    let has_keywords = rng.one_in(4);
    let mut rules = draw_rules(rng, has_keywords);
    if rng.one_in(20) {
        rules.push_str("key \"\" {\n");
    }
    let kind = if rng.one_in(12) { "management" } else { "client" };
    NewToken { id, name: format!("of {number}"), kind: kind.to_owned(), rules }
}

/// Generates a rule text. If `has_keywords` is true, most rules have a `_prefix` keyword.
fn draw_rules(rng: &mut Rng, has_keywords: bool) -> String {
    let count = rng.between(u64::from(has_keywords), 4);
    let rule = |_| {
        let level = *rng.pick(&[Access::Deny, Access::Read, Access::Write, Access::Write]);
        let (resource, name) = match rng.below(6) {
            0 => ("event", *rng.pick(&["", "e", "e-a"])),
            1 => ("key", ""),
            _ => ("key", *rng.pick(&PREFIXES)),
        };
        Rule::new(resource, name, level).for_prefix(has_keywords && !rng.one_in(5)).to_string()
    };
    (0..count).map(rule).collect()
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
fn draw_use(rng: &mut Rng, state: &State, index: Index, id: String, writer: usize) -> Request {
    let key = Bytes::from(if rng.one_in(8) { *rng.pick(&crate::world::kernel::plan::KEYS) } else { *rng.pick(&KEYS) });
    let prefix = Bytes::from_static(rng.pick(&PREFIXES).as_bytes());
    let mut read = draw_read(rng);
    let kind = rng.below(20);
    if (13..16).contains(&kind) {
        (read.index, read.wait) = (index, Some(Duration::from_millis(rng.between(100, 3_000))));
    }
    let flags = *rng.pick(&[0, 0, 1, u64::MAX]);
    let current = state.keys.get(&key).map_or(0, |entry| entry.modify_index.0);
    let cas = rng.one_in(4).then(|| Index(current + u64::from(rng.one_in(4))));
    match kind {
        0..4 => Kv::Put { key, value: value_of(writer, 8), flags, mode: cas.map_or(PutMode::Set, PutMode::Cas) }.into(),
        4 => Kv::Delete { key, cas }.into(),
        5 => Kv::DeleteTree { prefix }.into(),
        6..8 | 13 => Kv::Get { key, read }.into(),
        8..11 | 14..16 => Kv::List { prefix, read }.into(),
        11..13 => Kv::Keys { prefix, separator: Bytes::from(*rng.pick(&["", "/", "a"])), read }.into(),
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
            // The managers change the anonymous token at random, so the agents cannot rely on it.
            agent_token: Some(MASTER.to_owned()),
            dns_token: Some(MASTER.to_owned()),
            config_file_token: Some(MASTER.to_owned()),
            ..config::Acl::default()
        };
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        access::checkers()
    }

    /// Checks that the built-in tokens exist and that expired tokens have been deleted.
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let ledger = world.record.shared.lock::<Ledger>();
        let tables = ledger.tables();
        for id in [ANONYMOUS, MASTER] {
            require!(
                tables.token(id).is_some(),
                "token/exists",
                [Subject::token(id)],
                "the built-in token {id} is missing"
            );
        }

        let judges = ledger.clocks.judges_of_deletion(world.now());
        let expired = tables.tokens.values().find(|token| ledger.has_expired(token, judges, world.now()));
        require!(expired.is_none(), "token/expired-removed", [], "an expired token has not been deleted: {expired:?}");
        Ok(())
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time()
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("tokens", self.counts.named())]
    }
}
