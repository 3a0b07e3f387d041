//! A scripted test of token revocation, called the *drill*. The drill runs at the end of a run, once all datacenters
//! have recovered. Faults may legitimately delay a revocation, so only a fault-free cluster can show that every
//! authorization path meets the deadline.
//!
//! 1. A new token must work on every path: at the leader, at another server and at a client agent.
//! 2. Once the token is deleted and `token_ttl` has passed, it must work on no path. Blocking queries that use it must
//!    end without returning data.
//! 3. A secondary datacenter is cut off from the primary. The down policy and the replicated tokens then determine
//!    which tokens work.
//! 4. If the secondary replicates tokens, it gets a wrong replication token. It must report the cause and back off, and
//!    must recover once it has the right token again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use lictor_core::api::changes::{self, Selection};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::{
    Consistency, ReadOptions, Request, Response, acl, agent, cached, catalog, coordinate, event, history, prepared,
    session,
};
use lictor_core::id::{CallId, Index};
use lictor_core::io::Notice;
use lictor_core::time::{Duration, Instant};

use super::Board;
use super::issuer::REPLICATION;
use super::replication::Reports;
use super::tokens::{DRILL, Holder, secret};
use super::{AccessPlan, DownPolicy};
use crate::check::CheckOutcome;
use crate::check::access::Ledger;
use crate::require;
use crate::traffic::workload::Workload;
use crate::traffic::workload::tokens::MASTER;
use crate::world::event_log::name;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

/// The interval at which the script advances.
const TICK: Duration = Duration::from_millis(250);

/// The time allowed, in addition to `token_ttl`, for a token's deletion to take effect on all servers in all
/// datacenters.
const SLACK: Duration = Duration::from_secs(3);

/// The timeout of a non-blocking call.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The time limit for one step of the scripted test. The limit is long because a fault may have dropped a token
/// replication call, and replication then waits for that call to time out.
const STEP_LIMIT: Duration = Duration::from_secs(150);

/// The wait time of the drill's blocking queries.
const BLOCK: Duration = Duration::from_secs(500);

const KEY: &str = "drill/key";

/// A key that the test writes only after access has been revoked. The test fires `LATE_EVENT` at the same time.
const LATE_KEY: &str = "drill/late";
const LATE_EVENT: &str = "drill-late";

counts! {
    /// Counts of the drill's results.
    Drilled {
        /// Calls that were correctly allowed.
        granted: "granted",
        /// Calls that were correctly denied.
        refused: "denied in time",
    }
}

/// A call that the drill sends.
#[derive(Clone, Debug)]
struct Probe {
    host: usize,
    token: String,
    request: Request,
}

/// A step of the script.
#[derive(Debug)]
enum Step {
    /// Asks the issuer to create a token, and waits until the token exists.
    Issue(String),
    Revoke(String),
    /// Waits for token replication. Every server in this datacenter must have received the token named by `present`,
    /// and deleted the token named by `absent`. An incremental replica must have exactly the primary's records.
    AwaitReplica {
        present: String,
        absent: String,
    },
    /// Retries the calls until each one has been allowed. The string explains why the calls must be allowed.
    Grant(Vec<Probe>, &'static str),
    /// Sends each call once. The step fails if any of the calls is authorized.
    Refuse(Vec<Probe>, &'static str),
    /// Sends blocking calls, and requires that none is ever allowed.
    Block(Vec<Probe>),
    /// Waits until all blocking calls have ended.
    AwaitEnd,
    Sleep(Duration),
    /// Cuts this datacenter off from the primary (`true`), or reconnects it (`false`).
    Isolate(bool),
    /// Tells the replication checker that the replication token is about to change. Holds a substring of the expected
    /// error, or `None` if the new token is valid.
    ExpectFailure(Option<&'static str>),
}

/// The drill of one datacenter.
#[derive(Debug)]
pub(super) struct Drill {
    plan: AccessPlan,
    /// The remaining steps of the token revocation test, or `None` if the test has not started.
    script: Option<VecDeque<Step>>,
    /// The time at which the current step began.
    since: Instant,
    /// The open calls of the current step.
    open: BTreeMap<CallId, Probe>,
    blocked: BTreeSet<CallId>,
    /// A description of the last denied call, for the failure report.
    last_refusal: String,
    reports: Reports,
    counts: Drilled,
}

fn put(key: &'static str) -> Request {
    kv::Request::Put { key: key.into(), value: Bytes::from_static(b"drill"), flags: 0, mode: PutMode::Set }.into()
}

fn fire(name: &str) -> Request {
    event::Request::Fire(event::Event { name: name.to_owned(), ..event::Event::default() }).into()
}

/// Returns a set of requests that together exercise every code path that authorizes a token.
fn paths() -> Vec<Request> {
    let stale = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
    vec![
        put(KEY),
        kv::Request::Get { key: KEY.into(), read: stale.clone() }.into(),
        agent::Request::AgentInfo.into(),
        agent::Request::Members { wan: false }.into(),
        fire("drill"),
        cached::Request::new(catalog::Request::Services { node_meta: catalog::Meta::new(), read: stale }).into(),
    ]
}

/// Returns the [`paths`], and a read of every kind whose result is filtered by the token.
fn paths_and_listings() -> Vec<Request> {
    let read = ReadOptions::default;
    let selection = Selection::new(Vec::new(), vec![Bytes::new()], &[]).expect("one prefix is a valid selection");
    let [name, node_filter, service_filter, tag_filter] = Default::default();
    let listings: [Request; 11] = [
        kv::Request::List { prefix: Bytes::new(), read: read() }.into(),
        kv::Request::Keys { prefix: Bytes::new(), separator: Bytes::new(), read: read() }.into(),
        kv::Request::Page { page: Box::new(kv::PageRequest::entries(Bytes::new(), 1)), read: read() }.into(),
        history::Request::Prefixes { read: read() }.into(),
        changes::Request::new(selection, None, Consistency::Default).into(),
        session::Request::List { read: read() }.into(),
        prepared::Request::List { read: read() }.into(),
        coordinate::Request::Nodes { read: read() }.into(),
        event::Request::List { name, node_filter, service_filter, tag_filter, index: 0, wait: None }.into(),
        agent::Request::Services.into(),
        agent::Request::Checks.into(),
    ];
    paths().into_iter().chain(listings).collect()
}

/// Returns the blocking requests that the test leaves open while it revokes a token. They wait for a key and a user
/// event, both of which are created only after the revocation. `index` is the current index of the leader's store.
fn waiting(index: Index) -> Vec<Request> {
    let [node_filter, service_filter, tag_filter] = Default::default();
    let (name, wait) = (LATE_EVENT.to_owned(), Some(BLOCK));
    vec![
        kv::Request::Get { key: LATE_KEY.into(), read: ReadOptions { index, wait, ..ReadOptions::default() } }.into(),
        // An empty list has the index 1.
        event::Request::List { name, node_filter, service_filter, tag_filter, index: 1, wait }.into(),
        acl::Request::Hold(acl::Permission::ReadAgent).into(),
    ]
}

/// Returns whether a response indicates success or reveals any data.
fn is_granted(response: &Response) -> bool {
    match response {
        Response::KvEntries(read) => !read.value.is_empty(),
        Response::Members(members) => !members.is_empty(),
        Response::Events(list) => !list.events.is_empty(),
        Response::Nodes(read) => !read.value.is_empty(),
        Response::ServiceNames(read) => !read.value.is_empty(),
        Response::Cached(answer) => is_granted(&answer.response),
        Response::Refetched(response) => is_granted(response),
        _ => true,
    }
}

impl Drill {
    pub(super) fn new(plan: AccessPlan) -> Self {
        Self {
            plan,
            script: None,
            since: Instant::ZERO,
            open: BTreeMap::new(),
            blocked: BTreeSet::new(),
            last_refusal: String::new(),
            reports: Reports::default(),
            counts: Drilled::default(),
        }
    }

    fn write_script(&self, world: &World) -> VecDeque<Step> {
        use Step::{AwaitEnd, AwaitReplica, Block, Grant, Isolate, Issue, Refuse, Revoke, Sleep};

        let running = |server: bool| {
            world.agents().map(|(host, _)| host).filter(move |host| world.hosts[*host].config.server == server)
        };
        let mut hosts: BTreeSet<usize> =
            [world.leader(), running(true).last(), running(false).last()].into_iter().flatten().collect();
        // Probe every server of a secondary datacenter, because each has a separate cache and a client agent may query
        // any of them.
        hosts.extend(running(true).filter(|_| !world.is_primary()));
        let probes = |token: &str, requests: &[Request]| -> Vec<Probe> {
            let token = if token == MASTER { token.to_owned() } else { secret(token) };
            let at = |host: usize| requests.iter().map(move |request| (host, request.clone()));
            let all = hosts.iter().flat_map(|host| at(*host));
            all.map(|(host, request)| Probe { host, token: token.clone(), request }).collect()
        };
        let named = |role: &str| format!("drill {role} {}", world.hosts[0].config.datacenter);
        let [revoked, forgotten, cached, unused] = ["revoked", "forgotten", "cached", "unused"].map(named);
        let index = world.record.model.latest().visible_index();
        let (paths, expiry) = (paths(), self.plan.token_ttl() + SLACK);
        let mut script = VecDeque::from([
            Issue(revoked.clone()),
            Grant(probes(&revoked, &paths), "the token is valid"),
            Block(probes(&revoked, &waiting(index))),
            Sleep(TICK),
            Revoke(revoked.clone()),
            Sleep(expiry),
            Refuse(probes(&revoked, &paths), "the token was deleted more than `token_ttl` ago"),
            Grant(probes(MASTER, &[put(LATE_KEY), fire(LATE_EVENT)]), "the token is the management token"),
            AwaitEnd,
        ]);
        if world.is_primary() {
            return script;
        }
        // No agent looks up the token `forgotten` between its deletion and the outage, so the cached token still allows
        // everything.
        script.extend([Issue(forgotten.clone()), Issue(cached.clone()), Issue(unused.clone())]);
        script.extend([&forgotten, &cached].map(|token| Grant(probes(token, &paths), "the token is valid")));
        script.push_back(Revoke(forgotten.clone()));
        if self.plan.replicates {
            script.push_back(AwaitReplica { present: secret(&unused), absent: secret(&forgotten) });
        }
        script.extend([Isolate(true), Sleep(expiry)]);
        match (self.plan.down_policy, self.plan.replicates) {
            (DownPolicy::ExtendCache, true) => script.extend([
                Refuse(probes(&forgotten, &paths), "the token's deletion has been replicated"),
                Grant(probes(&unused, &paths), "the token has been replicated and the primary datacenter is down"),
            ]),
            (DownPolicy::ExtendCache, false) => script.extend([
                Refuse(
                    probes(&unused, &paths_and_listings()),
                    "the primary datacenter is down and no agent has cached the token",
                ),
                Grant(probes(&cached, &paths), "the token is cached and the down policy is `extend-cache`"),
            ]),
            (DownPolicy::Deny, _) => {
                script.push_back(Refuse(
                    probes(&forgotten, &paths_and_listings()),
                    "the token was deleted and the down policy is `deny`",
                ));
            }
            (DownPolicy::Allow, _) => script.push_back(Grant(probes(&unused, &paths), "the down policy is `allow`")),
        }
        script.push_back(Isolate(false));
        if self.plan.replicates {
            let status =
                || Grant(probes(MASTER, &[acl::Request::Replication.into()]), "the replication status must be current");
            let set_token = |name: &str| {
                let request = Request::from(agent::Request::SetToken {
                    which: acl::AgentToken::Replication,
                    secret: secret(name),
                });
                let all = running(true).map(|host| Probe { host, token: MASTER.to_owned(), request: request.clone() });
                Grant(all.collect(), "the token is the management token")
            };
            let (wrong, cause) = if index.0.is_multiple_of(2) {
                (&cached, "needs acl = \"write\"")
            } else {
                (&revoked, "does not exist")
            };
            script.extend([status(), Step::ExpectFailure(Some(cause)), set_token(wrong), status()]);
            script.extend([
                Step::ExpectFailure(None),
                set_token(REPLICATION),
                Sleep(TICK),
                Step::ExpectFailure(None),
                status(),
            ]);
        }
        script
    }

    /// Advances the current step. Returns whether the step is complete.
    fn advance(&mut self, world: &mut World, step: &mut Step) -> bool {
        let exists = |world: &World, name: &str| world.record.shared.lock::<Ledger>().has_token(&secret(name));
        match step {
            Step::Issue(name) => {
                world.record.shared.lock::<Board>().wanted.insert(name.clone(), Holder::Policy(&DRILL));
                exists(world, name)
            }
            Step::Revoke(name) => {
                let mut board = world.record.shared.lock::<Board>();
                board.wanted.remove(name);
                board.revoked.insert(name.clone());
                !exists(world, name)
            }
            Step::AwaitReplica { present, absent } => {
                let mut stores = world.servers().filter_map(|(_, host)| host.agent.as_ref()).map(|agent| agent.store());
                let own = &world.record.model.latest().acl;
                let is_equal = !own.is_replica() || own.is_copy_of(&world.record.shared.lock::<Ledger>().tables());
                is_equal && stores.all(|store| store.token(present).is_some() && store.token(absent).is_none())
            }
            Step::Grant(probes, _) | Step::Refuse(probes, _) => {
                for probe in probes.drain(..) {
                    let ask = Ask::new(probe.request.clone()).with_token(Some(probe.token.clone())).within(TIMEOUT);
                    self.open.extend(world.ask(probe.host, ask).map(|id| (id, probe)));
                }
                self.open.is_empty()
            }
            Step::Block(probes) => {
                for Probe { host, token, request } in probes.drain(..) {
                    self.blocked.extend(world.ask(host, Ask::new(request).with_token(Some(token))));
                }
                true
            }
            Step::ExpectFailure(cause) => {
                self.reports.expect(world.now(), *cause);
                true
            }
            Step::AwaitEnd => self.blocked.is_empty(),
            Step::Sleep(time) => world.now().since(self.since) >= *time,
            Step::Isolate(is_cut) => {
                let (number, mut board) = (world.datacenter_number(), world.record.shared.lock::<Board>());
                board.isolated.retain(|isolated| *isolated != number);
                board.isolated.extend(is_cut.then_some(number));
                true
            }
        }
    }
}

impl Workload for Drill {
    fn name(&self) -> &'static str {
        "drill"
    }

    fn begin(&mut self, _: &mut World) -> CheckOutcome {
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        let mut script = self.script.take().unwrap_or_default();
        while script.front_mut().is_some_and(|step| self.advance(world, step)) {
            script.pop_front();
            self.since = world.now();
        }
        if let Some(step) = script.front() {
            require!(
                !matches!(step, Step::AwaitEnd) || world.now().since(self.since) <= SLACK,
                "access/revocation-ends-queries",
                [],
                "the token was deleted more than `token_ttl` ago, but {} blocking queries that use the token are still \
                 pending",
                self.blocked.len()
            );
            let what = || match step {
                Step::Grant(_, why) => format!("{why}, but {}", self.last_refusal),
                other => format!("the token revocation test is stuck at step {other:?}"),
            };
            require!(
                world.now().since(self.since) <= STEP_LIMIT,
                "access/drill-progresses",
                [],
                "liveness: after {STEP_LIMIT:?}, {}",
                what()
            );
            world.set_timer(TICK, 0);
        }
        self.script = Some(script);
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        self.reports.handle_notice(world.now(), host, notice)
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let is_granted = match &answer {
            Answer::Reply(Ok(Response::TokenReplication(status))) => {
                let is_awaited = self.reports.is_awaited(status);
                if is_awaited {
                    self.reports.check_resumed(world, call.invoked)?;
                }
                is_awaited
            }
            Answer::Reply(Ok(response)) => is_granted(response),
            _ => false,
        };
        let (host, request) = (name(call.host), &call.call.request);
        if self.blocked.remove(&id) {
            require!(
                !is_granted,
                "access/revoked-query-denied",
                [],
                "the token was deleted while a blocking query was pending, but {host} answered {request:?} with \
                 {answer:?}"
            );
            self.counts.refused += 1;
        }
        let Some(probe) = self.open.remove(&id) else { return Ok(()) };
        match self.script.as_mut().and_then(VecDeque::front_mut) {
            Some(Step::Grant(..)) if is_granted => self.counts.granted += 1,
            Some(Step::Grant(probes, _)) => {
                self.last_refusal = format!("{host} answered {request:?} with {answer:?}");
                probes.push(probe);
            }
            Some(Step::Refuse(_, why)) => {
                require!(!is_granted, "access/revoked-token-denied", [], "{why}, but {host} allowed {request:?}");
                require!(
                    !matches!(answer, Answer::Reply(Ok(_))),
                    "access/refusal-is-an-error",
                    [],
                    "{why}, but {host} answered {request:?} with an empty result instead of an error"
                );
                self.counts.refused += 1;
            }
            _ => {}
        }
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if !world.runs_final_scripts() {
            return Ok(());
        }
        if self.script.is_none() {
            world.record.shared.lock::<Board>().converged.insert(world.datacenter_number());
            let is_calm = world.plan.datacenter.is_none() || world.record.shared.lock::<Board>().is_calm;
            require!(
                is_calm,
                "access/datacenters-meet",
                [],
                "some datacenters have not yet converged or discovered each other"
            );
            (self.script, self.since) = (Some(self.write_script(world)), world.now());
            world.set_timer(Duration::ZERO, 0);
        }
        require!(
            self.script.as_ref().is_some_and(VecDeque::is_empty),
            "access/drill-completes",
            [],
            "the token revocation test has not finished"
        );
        Ok(())
    }

    /// Returns a long time limit, because this revocation test cannot start until the slowest datacenter has recovered.
    /// Each step of the test also has its own time limit.
    fn time_to_converge(&self, _: &World) -> Duration {
        Duration::from_secs(1_800)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("drill", self.counts.named())]
    }
}
