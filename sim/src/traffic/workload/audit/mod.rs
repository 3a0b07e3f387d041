//! Sends HTTP requests to agents that keep an audit log, and drives [`lictor_api::audit`] as the HTTP server does. Each
//! record is compared with the request and its reply. [`disk`] checks that the record reaches the file.

mod disk;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use lictor_api::audit::{Accessors, Entry};
use lictor_api::{Api, Options, Peer, Question, Translation};
use lictor_core::api::acl::Token;
use lictor_core::api::{Reply, Response};
use lictor_core::id::CallId;

use lictor_core::time::{Duration, Instant};
use lictor_model::State;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::client::{Client, Step};
use super::{HostChange, Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::window::Window;
use crate::traffic::rest;
use crate::world::event_log::datacenter_name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use crate::{require, violation};
use disk::Log;
use requests::UNKNOWN_TOKEN;

pub(super) const KIND: Kind = Kind {
    key: "audit",
    draw: |rng, _| {
        json(&Settings { backlog_bytes: *rng.pick(&[1_500, 4_000, 1 << 20]), failure_percent: *rng.pick(&[5, 30, 80]) })
    },
    build: |_, settings| {
        Ok(Box::new(Audit {
            settings: read(settings)?,
            client: Client::new("audit"),
            agents: Vec::new(),
            open: BTreeMap::new(),
            returned: BTreeSet::new(),

            counts: Recorded::default(),
        }))
    },
};

const POLL: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_OPEN_REQUESTS: usize = 4;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    /// The capacity of each agent's queue of unwritten records.
    backlog_bytes: usize,
    /// The probability, in percent, that a write to the audit file fails.
    failure_percent: u64,
}

counts! {
    /// Counts of the audit records.
    Recorded {
        /// Records that were queued for the file.
        queued: "records",
        /// Records that were dropped because the queue was full.
        lost: "lost records",
    }
}

/// The audit state of one agent process.
#[derive(Debug)]
struct Audited {
    accessors: Accessors,
    log: Log,
    /// The number of polls that remain until the disk stops hanging.
    hangs_for: u32,
}

/// A request in progress.
#[derive(Debug)]
struct Exchange {
    host: usize,
    entry: Entry,
    question: Question,
    stage: Stage,
    /// The fields that the record must have.
    expected: Value,
    has_unknown_token: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The stage before the request runs, in which the token's accessor ID is looked up.
    Before,
    Running,
    /// The request has run. If the lookup of the token's accessor ID failed earlier, it may be retried now.
    After,
}

#[derive(Debug)]
struct Audit {
    /// The accessors that lookups have returned, as JSON strings. A reply in an old protocol has a derived accessor.
    returned: BTreeSet<String>,
    settings: Settings,
    client: Client,
    agents: Vec<Audited>,
    open: BTreeMap<CallId, Exchange>,

    counts: Recorded,
}

impl Exchange {
    /// Adds the request's result to its audit record. `reply` is `None` if the client stopped waiting.
    fn finish(&mut self, reply: Option<Reply>) {
        self.stage = Stage::After;
        let outcome = match &reply {
            None => Some("unknown"),
            Some(Ok(Response::Done(false))) => Some("not-applied"),
            Some(Ok(Response::Txn(outcome))) if !outcome.faults.is_empty() => None,
            Some(Ok(_)) => Some("success"),
            Some(Err(error)) => error.is_permission_denied().then_some("denied"),
        };
        if let Some(outcome) = outcome {
            self.expected["outcome"] = json!(outcome);
        }
        self.expected["status"] = json!(reply.map(|reply| {
            self.entry.note_reply(&reply);
            let status = self.question.respond(reply).status();
            self.entry.note_response(status, None);
            status.as_u16()
        }));
    }
}

impl Audit {
    fn new_agent(&self) -> Audited {
        Audited { accessors: Accessors::default(), log: Log::new(self.settings.backlog_bytes), hangs_for: 0 }
    }

    fn start_request(&mut self, world: &mut World) -> CheckOutcome {
        let host = self.client.pick_host(world);
        let config = &world.hosts[host].config;
        let token =
            config.acl.master_token.as_deref().filter(|_| !self.client.rng(world).one_in(3)).unwrap_or(UNKNOWN_TOKEN);
        let has_unknown_token = config.acl.is_on() && token == UNKNOWN_TOKEN;
        let requests::Drawn { method, target, body, mut expected } =
            requests::draw(self.client.rng(world), has_unknown_token);
        let request = || {
            let builder = http::Request::builder().method(method).uri(format!("/v1/{target}"));
            builder.header("x-consul-token", token).body(Bytes::from(body.clone())).expect("the request is valid")
        };
        let head = Api::new(Options::new(&config.datacenter)).head(request().into_parts().0, Peer::local());
        let source = format!("client-{}", world.call_count());
        (expected["source"], expected["node"]) = (json!(source), json!(config.name));
        let mut entry = Entry::of_request(UNIX_EPOCH, source, &config.acl, &head);
        let Translation::Ask(question) = rest::translate(config, request()) else {
            return Err(violation!("http/valid-request-accepted", [], "the valid request `{method} {target}` failed"));
        };
        entry.note_call(&question.call);
        self.advance(world, Exchange { host, entry, question, stage: Stage::Before, expected, has_unknown_token })
    }

    /// Sends the next call of a request, or writes the request's record if no call is left.
    fn advance(&mut self, world: &mut World, mut exchange: Exchange) -> CheckOutcome {
        let (host, now) = (exchange.host, world.now());
        let (call, timeout) = match exchange.entry.poll_lookup(&self.agents[host].accessors, now) {
            Some(call) => (call, exchange.entry.lookup_timeout()),
            None if exchange.stage == Stage::Before => {
                exchange.stage = Stage::Running;
                (exchange.question.call.clone(), TIMEOUT)
            }
            None => return self.record(world, &exchange),
        };
        let ask = Ask::of(call.clone()).with_token(call.token).within(timeout);
        let ask = if exchange.stage == Stage::Running { ask.audited() } else { ask };
        self.open.extend(self.client.send(world, Step::from(ask).at(host).direct())?.map(|id| (id, exchange)));
        Ok(())
    }

    fn record(&mut self, world: &World, exchange: &Exchange) -> CheckOutcome {
        let (host, expected) = (exchange.host, &exchange.expected);
        let config = &world.hosts[host].config;
        let line = exchange.entry.line(&config.name);
        let record: Value = serde_json::from_str(&line).unwrap_or_default();
        require!(
            expected.as_object().into_iter().flatten().all(|(field, value)| record[field] == *value)
                && (expected.get("outcome").is_some() || record["outcome"] != "success"),
            "audit/record-matches-request",
            [Host(host)],
            "the audit record {record} should have the fields {expected}"
        );
        let secrets = ["classified", "\u{2028}"].into_iter().chain(config.acl.master_token.as_deref());
        require!(
            line.find('\n') == Some(line.len() - 1) && secrets.into_iter().all(|secret| !line.contains(secret)),
            "audit/no-secrets",
            [Host(host)],
            "the audit record {line:?} contains a value, a secret or a line break"
        );
        let is_identified = match (record["auth"].as_str(), &record["accessor"]) {
            (Some("disabled"), Value::Null) => !config.acl.is_on(),
            (Some("unknown-token" | "unresolved"), Value::Null) => config.acl.is_on(),
            (Some("token"), accessor) => {
                !exchange.has_unknown_token
                    && (self.returned.contains(&accessor.to_string()) || is_management_accessor(world, host, accessor))
            }
            _ => false,
        };
        require!(is_identified, "audit/accessor", [Host(host)], "the audit record {record} names the wrong token");
        let fits = self.agents[host].log.push(world.now(), line);
        self.counts.queued += u64::from(fits);
        self.counts.lost += u64::from(!fits);
        Ok(())
    }
}

/// Returns whether the management token has ever had this accessor in the primary datacenter.
fn is_management_accessor(world: &World, host: usize, accessor: &Value) -> bool {
    let (acl, local) = (&world.hosts[host].config.acl, Window::local(world, Instant::ZERO));
    let has_it = |state: &State| {
        let token = acl.master_token.as_ref().and_then(|secret| state.acl.token(secret));
        token.is_some_and(|token| {
            // An agent of an old protocol receives the token without its details, and derives an accessor.
            let derived = Token { details: None, ..token.clone() }.accessor();
            json!(token.accessor()) == *accessor
                || world.plan.has(super::upgrade::KIND.key) && json!(derived) == *accessor
        })
    };
    has_it(world.record.model.latest())
        || Window { datacenter: &datacenter_name(0), ..local }.states().iter().any(|state| has_it(state))
}

impl Workload for Audit {
    fn name(&self) -> &'static str {
        "audit"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.agents = (0..world.host_count()).map(|_| self.new_agent()).collect();
        world.set_timer(POLL, 0);
        Ok(())
    }

    fn handle_host(&mut self, _: &mut World, host: usize, change: HostChange) -> CheckOutcome {
        // A crash loses the queued records and the requests in progress.
        if change == HostChange::Stopped && host < self.agents.len() {
            self.agents[host] = self.new_agent();
            self.open.retain(|_, exchange| exchange.host != host);
        }
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        world.set_timer(POLL, 0);

        for agent in &mut self.agents {
            agent.log.check_health(world.now())?;
            agent.hangs_for = if self.client.rng(world).one_in(100) { 30 } else { agent.hangs_for.saturating_sub(1) };
            if agent.hangs_for == 0 {
                agent.log.advance(world.now(), self.client.rng(world).percent(self.settings.failure_percent))?;
            }
        }
        if self.open.len() < MAX_OPEN_REQUESTS { self.start_request(world) } else { Ok(()) }
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, open: OpenCall, answer: Answer) -> CheckOutcome {
        let Some(mut exchange) = self.open.remove(&id) else { return Ok(()) };
        let reply = if let Answer::Reply(reply) = answer { Some(reply) } else { None };
        if exchange.stage == Stage::Running {
            let attribution = open.attribution.unwrap_or_default();
            if let Some(accessor) = attribution.accessor {
                exchange.expected["accessor"] = json!(accessor);
            }
            exchange.entry.note_attribution(attribution);
            exchange.finish(reply);
        } else {
            if let Some(Ok(Response::Tokens(read))) = &reply
                && let Some(token) = read.value.first()
            {
                exchange.expected["accessor"] = json!(token.accessor());
                self.returned.insert(exchange.expected["accessor"].to_string());
            }
            exchange.entry.handle_lookup(&mut self.agents[exchange.host].accessors, world.now(), reply.as_ref());
        }
        // A write that starts after the clients have stopped could outlast the run.
        if exchange.stage == Stage::Before && !world.has_clients() { Ok(()) } else { self.advance(world, exchange) }
    }

    fn time_to_finish(&self, _: &World) -> Duration {
        TIMEOUT
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("audit", self.counts.named())]
    }
}
