//! A workload that tests filtered and cached catalog reads. Clients read with `?filter`, `?tag`, `?passing`,
//! `?node-meta`, `?near`, `?max_stale` and `?cached`. Meanwhile, one writer keeps changing a few nodes. After the
//! clients stop, every agent's cache must converge.

mod queries;

use std::collections::BTreeSet;

use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response, cached, refined};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Habits, Step, TIMEOUT, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::filters::is_result;
use crate::check::filters::rows::{Row, rows_of};
use crate::check::window::unwrapped;
use crate::violation;
use crate::world::event_log::name;
use crate::world::kernel::remote::datacenter_name;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};

/// The number of queries for the workload's own services. There are few, so that readers share cache entries.
const OWN_QUERIES: usize = 6;

/// The number of queries, including those that are added for services that appear during the run.
const QUERIES: usize = 10;

/// Interval between the reads that check whether the caches have converged.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long an agent's cache may take to send a new blocking query after its server has disappeared. This is twice the
/// wait time of such a query.
const REFRESH_WITHIN: Duration = Duration::from_secs(60);

/// The registry entry of the `filters` workload.
pub(super) const KIND: Kind = Kind {
    key: "filters",
    draw: |rng, _| json(&FiltersPlan::draw(rng)),
    build: |_, settings| {
        let plan: FiltersPlan = read(settings)?;
        let habits = (0..=plan.readers).map(|host| {
            let (low, high) = if host == 0 { plan.change_ms } else { plan.pause_ms };
            Habits { pause_us: (low * 1_000 + 1, high * 1_000 + 1), host, switches_percent: 50 }
        });
        Ok(Clients::with_habits(Readers { asked: vec![0; plan.readers + 1], ..Readers::default() }, habits))
    },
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

/// A query, with its most recent index and result in the local datacenter.
#[derive(Debug)]
struct Query {
    request: refined::Request,
    index: Index,
    rows: Vec<Row>,
}

/// The writer, which is client 0, and the readers.
#[derive(Debug, Default)]
struct Readers {
    queries: Vec<Query>,
    /// The position in `queries` of each client's last read.
    asked: Vec<usize>,
    /// The cached results, as `(host, query)` pairs. After the clients stop, each is removed once it is up to date.
    outdated: BTreeSet<(usize, usize)>,
    counts: Reads,
}

/// Omits a wrapper that has no effect, as the HTTP layer does.
fn simplified(query: refined::Request) -> Request {
    if query.criteria().is_none() && query.max_stale().is_none() { query.request } else { query.into() }
}

impl Traffic for Readers {
    fn next(&mut self, world: &mut World, Turn { rng, client, host }: Turn<'_>) -> Option<Step> {
        if client == 0 {
            return Some(Step::new(queries::write(rng, world.record.model.latest())));
        }
        // Many reads go to the last host, which is a client agent if there is one, so that they share its copies.
        let host = if rng.one_in(3) { world.host_count() - 1 } else { host };
        let is_foreign = self.queries.len() >= OWN_QUERIES;
        if !is_foreign || self.queries.len() < QUERIES && rng.one_in(25) {
            let pair = queries::pair(rng, world, is_foreign);
            self.queries.extend(pair.map(|request| Query { request, index: Index(0), rows: Vec::new() }));
        }
        let number = rng.below(self.queries.len() as u64) as usize;
        self.asked[client] = number;
        let place = world.plan.datacenter.as_ref().filter(|_| rng.one_in(6));
        let datacenter = place.map(|place| datacenter_name(rng.below(place.datacenters as u64) as usize));
        let mut query = self.queries[number].request.clone();
        let is_cached = cached::applies_to(&query.request) && rng.one_in(3);
        let mut options = ReadOptions::default();
        if !is_cached {
            use Consistency::{Consistent, Default, Stale};
            options.consistency = *rng.pick(&[Default, Consistent, Stale, Stale, Stale, Stale]);
        }
        if datacenter.is_none() && rng.percent(60) {
            let longest = *rng.pick(&[1_000, 1_000, 8_000]);
            options.index = self.queries[number].index;
            options.wait = Some(Duration::from_millis(rng.between(200, longest)));
        }
        // A change of the distances neither wakes a blocking query nor refreshes a cache.
        if !is_cached && options.index == Index(0) && rng.one_in(3) {
            queries::sort(rng, world, &mut query.request);
        }
        let selects_nothing = query.criteria().is_some_and(|criteria| criteria.selects_nothing);
        let timeout = TIMEOUT + options.wait.unwrap_or_default();
        *query.request.read_options_mut()? = options;
        let request = if is_cached {
            self.outdated.insert((host, number));
            let mut request = cached::Request::new(simplified(query));
            request.freshness.max_age = rng.one_in(8).then(|| Duration::from_secs(rng.below(2)));
            request.into()
        } else if rng.one_in(3) {
            simplified(query.with_max_stale(Duration::from_millis(*rng.pick(&[5, 50, 1_000]))))
        } else {
            simplified(query)
        };
        let step = Step::from(Ask::of(Call { datacenter, token: None, request }).within(timeout)).at(host);
        // The HTTP encoder has no parameter for this criterion.
        Some(if selects_nothing { step.direct() } else { step })
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let (Answer::Reply(Ok(response)), None) = (&answer, &call.call.datacenter) else { return Ok(None) };
        let Some((rows, meta)) = rows_of(unwrapped(response)) else { return Ok(None) };
        let query = &mut self.queries[self.asked[turn.client]];
        let sent = call.call.request.unwrapped().read_options().map_or(Index(0), |read| read.index);
        let has_advanced = sent > Index(0) && meta.index > sent;
        self.counts.checked += 1;
        self.counts.at_clients += u64::from(!world.hosts[call.host].config.server);
        self.counts.non_empty += u64::from(!rows.is_empty());
        self.counts.woken += u64::from(has_advanced && rows != query.rows);
        self.counts.hidden += u64::from(has_advanced && sent == query.index && rows == query.rows);
        self.counts.hits += u64::from(matches!(response, Response::Cached(copy) if copy.age.is_some()));
        self.counts.refetched += u64::from(matches!(response, Response::Refetched(_)));
        query.index = meta.index;
        query.rows = rows;
        Ok(None)
    }
}

impl Workload for Readers {
    fn name(&self) -> &'static str {
        "filter"
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        world.set_timer(POLL_INTERVAL, 0);
        Ok(())
    }

    /// Repeats each cached read whose result may still be outdated.
    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        self.outdated.retain(|&(host, number)| {
            let request = cached::Request::new(simplified(self.queries[number].request.clone()));
            world.ask(host, Ask::new(request).by(number).within(TIMEOUT)).is_some()
        });
        if !self.outdated.is_empty() {
            world.set_timer(POLL_INTERVAL, 0);
        }
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        if matches!(&answer, Answer::Reply(Ok(it)) if is_result(world.record.model.latest(), &call.call.request, it)) {
            self.outdated.remove(&(call.host, call.client));
        }
        Ok(())
    }

    fn check_convergence(&mut self, _: &mut World) -> CheckOutcome {
        let Some(&(host, number)) = self.outdated.first() else { return Ok(()) };
        let query = &self.queries[number].request;
        Err(violation!(
            "filter/cache-converges",
            [Host(host)],
            "the cache on {} has an outdated result for {query:?}",
            name(host)
        ))
    }

    fn time_to_converge(&self, world: &World) -> Duration {
        world.settling_time() + world.time_to_see_all() + REFRESH_WITHIN
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("filters", self.counts.named())]
    }
}
