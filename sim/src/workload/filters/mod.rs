//! A workload that tests filtered and cached catalog reads. Clients read over HTTP with `?filter`, `?tag`, `?passing`,
//! `?node-meta`, `?max_stale` and `?cached`. Meanwhile, one writer keeps changing a few nodes. After the clients stop,
//! every agent's cache must converge.

mod queries;

use std::collections::{BTreeMap, BTreeSet};

use lictor_core::api::{Consistency, ReadOptions, Response};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::filters::model::Query;
use crate::check::filters::{Filters, Read};
use crate::check::{CheckOutcome, Checker};
use crate::event_log::name;
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, Phase, World};
use crate::rest::{Exchange, header};
use crate::stats::{Counts, counts};
use crate::violation;

/// The number of query pairs in a run. The two queries of a pair differ only in their filter expression. There are few
/// pairs, so that readers share cache entries.
const PAIRS: usize = 3;

/// Timeout of a call, in addition to its `?wait`.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between the reads that check whether the caches have converged.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long an agent's cache may take to send a new blocking query after its server has disappeared. This is twice the
/// wait time of such a query.
const REFRESH_WITHIN: Duration = Duration::from_secs(60);

/// IDs of the write timer and the poll timer. Each reader uses its own number as its timer ID.
const WRITE: u64 = u64::MAX;
const POLL: u64 = u64::MAX - 1;

/// The registry entry of the `filters` workload.
pub(super) const KIND: Kind = Kind {
    key: "filters",
    draw: |rng, _| json(&FiltersPlan::draw(rng)),
    build: |_, settings| Ok(Box::new(Readers::new(read(settings)?))),
};

/// Settings of the workload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FiltersPlan {
    /// Number of readers.
    pub readers: usize,
    /// Minimum and maximum pause between a reader's reads.
    pub pause_ms: (u64, u64),
    /// Minimum and maximum pause between writes.
    pub change_ms: (u64, u64),
}

impl FiltersPlan {
    fn draw(rng: &mut Rng) -> Self {
        let (pause, change) = (*rng.pick(&[50, 200]), *rng.pick(&[200, 600, 2_000]));
        Self { readers: rng.between(2, 5) as usize, pause_ms: (pause / 4, pause), change_ms: (change / 4, change) }
    }
}

counts! {
    /// Counts of successful reads.
    Reads {
        /// Reads whose result was checked.
        checked: "reads",
        /// Reads that were sent to a client agent.
        at_clients: "at client agents",
        /// Results with at least one row.
        non_empty: "non-empty",
        /// Blocking queries whose result differed from the client's previous result.
        woken: "woken",
        /// Blocking queries that correctly ignored a change, because their filter excludes the changed rows.
        hidden: "filtered-out changes ignored",
        /// Reads that were answered from a cache.
        hits: "cache hits",
        /// Reads that went to the leader because of `?max_stale`.
        refetched: "sent to the leader by max_stale",
    }
}

/// The readers and the writer.
#[derive(Debug)]
struct Readers {
    plan: FiltersPlan,
    rng: Rng,
    checker: Filters,
    queries: Vec<Query>,
    /// The most recent index and result of each query.
    known: Vec<(Index, Vec<usize>)>,
    /// Pending reads, each with the position of its query in `queries`.
    reads: BTreeMap<CallId, (usize, Exchange)>,
    /// Pending registrations, each with its serial number.
    writes: BTreeMap<CallId, usize>,
    /// The cached results that have not yet been seen to be up to date, as `(host, query)` pairs. The set is filled
    /// when the clients stop, and must become empty.
    outdated: BTreeSet<(usize, usize)>,
    /// Time of the first convergence check, which runs after the stores have converged.
    first_check: Option<Instant>,
    counts: Reads,
}

impl Readers {
    fn new(plan: FiltersPlan) -> Self {
        Self {
            plan,
            rng: Rng::seeded(0),
            checker: Filters::default(),
            queries: Vec::new(),
            known: Vec::new(),
            reads: BTreeMap::new(),
            writes: BTreeMap::new(),
            outdated: BTreeSet::new(),
            first_check: None,
            counts: Reads::default(),
        }
    }

    fn pause(&mut self, world: &mut World, timer: u64) {
        let (low, high) = if timer == WRITE { self.plan.change_ms } else { self.plan.pause_ms };
        world.set_timer(self.rng.micros((low * 1_000 + 1, high * 1_000 + 1)), timer);
    }

    fn write(&mut self, world: &mut World, host: usize) {
        let row = queries::draw_row(&mut self.rng);
        if self.rng.one_in(8) {
            world.ask(host, Ask::new(queries::deregister(row.node)).by(self.plan.readers).within(TIMEOUT));
            return;
        }
        let serial = self.checker.lock().history.rows.len();
        let ask = Ask::new(queries::register(&row, serial)).by(self.plan.readers).within(TIMEOUT);
        self.checker.lock().history.rows.push(row);
        self.writes.extend(world.ask(host, ask).map(|id| (id, serial)));
    }

    fn draw_read(&mut self, number: usize) -> Read {
        let (rng, query) = (&mut self.rng, self.queries[number].clone());
        let mut read = Read { query, options: ReadOptions::default(), max_stale: None, is_cached: false };
        match rng.below(10) {
            0 => {}
            1 => read.options.consistency = Consistency::Consistent,
            2 | 3 => read.max_stale = Some(Duration::from_millis(*rng.pick(&[5, 50, 1_000]))),
            4..7 if queries::is_cacheable(read.query.route) => read.is_cached = true,
            _ => read.options.consistency = Consistency::Stale,
        }
        if rng.percent(60) {
            read.options.index = self.known[number].0;
            let longest = *rng.pick(&[1_000, 1_000, 8_000]);
            read.options.wait = Some(Duration::from_millis(rng.between(200, longest)));
        }
        read
    }

    /// Sends a read for `queries[number]`. Returns `false` if the host is down.
    fn read(
        &mut self,
        world: &mut World,
        host: usize,
        client: usize,
        number: usize,
        read: Read,
    ) -> Result<bool, String> {
        let config = &world.hosts[host].config;
        let mut draft = queries::encode(&read).token(&mut self.rng, config.acl.master_token.as_deref());
        // A forced refresh would hide a cache that does not converge.
        if read.is_cached && world.has_clients() && self.rng.one_in(8) {
            draft = draft.header("Cache-Control", self.rng.pick(&["no-cache", "max-age=1"]));
        }
        let exchange = Exchange::new(config, draft)?;
        let (call, timeout) = (exchange.call(), TIMEOUT + read.options.wait.unwrap_or_default());
        let ask = Ask::of(call.clone()).with_token(call.token).by(client).within(timeout);
        let Some(id) = world.ask(host, ask) else { return Ok(false) };
        self.checker.lock().begin(id, read, exchange.line.clone());
        self.reads.insert(id, (number, exchange));
        Ok(true)
    }

    /// Repeats each cached read whose result may still be outdated. If there is any such read, also schedules the next
    /// poll.
    fn poll(&mut self, world: &mut World) -> CheckOutcome {
        self.outdated.retain(|(host, _)| world.agent(*host).is_some());
        for (host, number) in self.outdated.clone() {
            let query = self.queries[number].clone();
            let read = Read { query, options: ReadOptions::default(), max_stale: None, is_cached: true };
            self.read(world, host, self.plan.readers, number, read)?;
        }
        if !self.outdated.is_empty() {
            world.set_timer(POLL_INTERVAL, POLL);
        }
        Ok(())
    }
}

impl Workload for Readers {
    fn name(&self) -> &'static str {
        "filter"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(self.checker.clone())]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        // In a secondary datacenter, the down policy may hide any row from the management token.
        if world.plan.is_secondary() {
            return Ok(());
        }
        self.rng = world.rng("filters", 0);
        self.queries = (0..PAIRS).flat_map(|_| queries::draw_pair(&mut self.rng)).collect();
        self.known = vec![Default::default(); self.queries.len()];
        (0..self.plan.readers as u64).chain([WRITE]).for_each(|timer| self.pause(world, timer));
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        let host = self.rng.below(world.host_count() as u64) as usize;
        match timer {
            POLL => return self.poll(world),
            _ if !world.has_clients() => return Ok(()),
            WRITE => self.write(world, host),
            reader => {
                let number = self.rng.below(self.queries.len() as u64) as usize;
                let read = self.draw_read(number);
                if self.read(world, host, reader as usize, number, read)? {
                    return Ok(());
                }
            }
        }
        self.pause(world, timer);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if let (Some(serial), Answer::Reply(Ok(_))) = (self.writes.remove(&id), &answer) {
            return self.checker.lock().acknowledge(world, serial);
        }
        let Some((number, exchange)) = self.reads.remove(&id) else { return Ok(()) };
        if world.has_clients() {
            self.pause(world, call.client as u64);
        }
        let mut ledger = self.checker.lock();
        let Answer::Reply(reply) = answer else { return ledger.end(world, id, &call, None).map(drop) };
        let response = exchange.respond(&call.call, &reply)?;
        if reply.is_err() {
            return ledger.end(world, id, &call, None).map(drop);
        }
        let shown = queries::decode(self.queries[number].route, &response)?;
        self.counts.hidden += u64::from(ledger.end(world, id, &call, Some(&shown))?);
        if header(&response, "x-cache").is_some() && ledger.is_latest(&self.queries[number], &shown.serials) {
            self.outdated.remove(&(call.host, number));
        }
        let has_blocked = call.call.request.unwrapped().read_options().is_some_and(|read| read.index > Index(0));
        self.counts.checked += 1;
        self.counts.at_clients += u64::from(!world.hosts[call.host].config.server);
        self.counts.non_empty += u64::from(!shown.serials.is_empty());
        self.counts.woken += u64::from(has_blocked && shown.serials != self.known[number].1);
        self.counts.hits += u64::from(header(&response, "x-cache") == Some("HIT"));
        self.counts.refetched += u64::from(matches!(reply, Ok(Response::Refetched(_))));
        self.known[number] = (shown.index, shown.serials);
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.reads.keys().for_each(|id| world.cancel(*id));
        let cacheable = (0..self.queries.len()).filter(|number| queries::is_cacheable(self.queries[*number].route));
        self.outdated = cacheable.flat_map(|number| (0..world.host_count()).map(move |host| (host, number))).collect();
        world.set_timer(POLL_INTERVAL, POLL);
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        self.first_check.get_or_insert(world.now());
        let Some(&(host, number)) = self.outdated.first() else { return Ok(()) };
        let query = &self.queries[number];
        Err(violation!(
            "filter/cache-converges",
            [Host(host)],
            "the cache on {} has an outdated result for {query:?}",
            name(host)
        ))
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        let waited = match (world.phase(), self.first_check) {
            (Phase::Converging { since }, Some(first)) => first.since(since),
            _ => Duration::ZERO,
        };
        waited + world.settling_time() + world.time_to_see_all() + REFRESH_WITHIN
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("filters", self.counts.named())]
    }
}
