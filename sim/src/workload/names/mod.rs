//! A workload for service discovery on a constantly changing catalog. It sends DNS questions of every type, prepared
//! queries that use every field, and catalog reads with `?near`, to local and remote datacenters. The models in
//! `check::names` check every response.

mod draw;
mod questions;
mod resolver;

use std::collections::BTreeMap;
use std::net::IpAddr;

use lictor_core::api::{Call, Consistency, Reply, Request, Response, cached, catalog, prepared};
use lictor_core::dns::{Options, Query};
use lictor_core::id::{CallId, Index};
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::names::Window;
use crate::check::names::catalog::{check_order, check_translation, rows_of};
use crate::check::names::dns::SERVICE_TTLS;
use crate::check::names::queries::{Execution, check_write};
use crate::check::store_history::StoreHistory;
use crate::check::{CheckOutcome, Checker};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;
use crate::stats::{Counts, counts};
use draw::Draw;
use resolver::Resolution;

pub(super) const KIND: Kind = Kind {
    key: "names",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| {
        Ok(Box::new(Names {
            settings: read(settings)?,
            rng: Rng::seeded(0),
            options: Options::default(),
            open: BTreeMap::new(),
            unshuffled: 0,
            counts: Lookups::default(),
        }))
    },
};

const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of pending calls, which keeps calls from piling up during an outage.
const MAX_OPEN_CALLS: usize = 24;

/// The threshold for detecting that query results are not shuffled. The check fails if this many consecutive results
/// are in catalog order.
const MAX_UNSHUFFLED: u32 = 40;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Settings {
    /// The longest pause between two calls.
    pause_ms: u64,
    /// The percentage of calls that are writes.
    write_percent: u64,
    /// Whether one service gets hundreds of instances.
    has_crowd: bool,
}

impl Settings {
    fn draw(rng: &mut Rng) -> Self {
        let has_crowd = rng.one_in(16);
        let pause_ms = if has_crowd { 200 } else { *rng.pick(&[50, 100]) };
        Self { pause_ms, write_percent: *rng.pick(&[15, 30]), has_crowd }
    }
}

counts! {
    /// Counts of the responses that the models have checked.
    Lookups {
        /// DNS answers with records.
        answers: "DNS answers",
        /// DNS answers for names that do not exist.
        missing: "NXDOMAIN",
        /// Executions of prepared queries that found instances.
        executed: "executions",
        /// Executions that found instances in another datacenter.
        failovers: "failovers",
        /// Executions of prepared queries that were answered from an agent's read-only `View`.
        on_view: "executions on views",
        /// Writes of prepared queries that succeeded.
        stored: "query writes",
    }
}

/// The purpose of an open call.
#[derive(Debug)]
enum Open {
    /// A catalog write, with the commit index at the time it was sent.
    CatalogWrite(Index),
    /// A write of a prepared query, with a substring of the expected error if the query is invalid.
    QueryWrite(Option<&'static str>),
    /// A read, with the client's address.
    Read(Option<IpAddr>),
    Dns(Box<(Resolution, Query)>),
}

#[derive(Debug)]
struct Names {
    settings: Settings,
    rng: Rng,
    options: Options,
    open: BTreeMap<CallId, Open>,
    /// The number of consecutive prepared query results that listed their instances in catalog order instead of
    /// shuffled.
    unshuffled: u32,
    counts: Lookups,
}

impl Names {
    fn send(&mut self, world: &mut World) -> CheckOutcome {
        let host = self.rng.below(world.host_count() as u64) as usize;
        // Write more often at first, because an empty catalog would make all answers the same.
        let is_write = self.rng.percent(if self.counts.answers < 10 { 60 } else { self.settings.write_percent });
        let (choice, committed) = (self.rng.below(6), world.record.model.applied());
        let mut draw = Draw { rng: &mut self.rng, world };
        let (call, open) = match (is_write, choice) {
            (true, 0) if self.settings.has_crowd => (Call::new(draw.crowd()), Open::CatalogWrite(committed)),
            (true, 0..4) => (Call::new(draw.catalog_write()), Open::CatalogWrite(committed)),
            (true, _) => {
                let (request, flaw) = draw.query_write();
                (Call::new(request), Open::QueryWrite(flaw))
            }
            (false, 0..4) => {
                let asked = draw.question(&self.options);
                return self.resolve(world, host, asked);
            }
            (false, _) => {
                let mut request = draw.read();
                if matches!(request, Request::Prepared(prepared::Request::Execute { .. })) && draw.rng.one_in(12) {
                    request = cached::Request::new(request).into();
                }
                let client = (!draw.rng.one_in(4)).then(|| draw.ip());
                if let Some(client) = client {
                    request.name_client(client);
                }
                (
                    Call { datacenter: draw.rng.one_in(3).then(|| draw.datacenter()), token: None, request },
                    Open::Read(client),
                )
            }
        };
        self.open.extend(world.ask(host, Ask::of(call).within(TIMEOUT)).map(|id| (id, open)));
        Ok(())
    }

    fn check_read(&mut self, world: &World, call: &OpenCall, client: Option<IpAddr>, reply: Reply) -> CheckOutcome {
        let (request, config) = (call.call.request.unwrapped(), &world.hosts[call.host].config);
        let (datacenter, agent) = (call.call.datacenter.as_deref().unwrap_or(&config.datacenter), config.name.as_str());
        let is_cached = matches!(call.call.request, Request::Cached(_));
        let is_stale = is_cached || request.read_options().is_some_and(|read| read.consistency == Consistency::Stale);
        let window = Window { world, since: if is_cached { Instant::ZERO } else { call.invoked }, is_stale };
        let reply = match reply {
            Ok(Response::Cached(answer)) => Ok(Response::clone(&answer.response)),
            reply => reply,
        };
        match request {
            Request::Prepared(prepared::Request::Execute { name, limit, near, .. }) => {
                Execution { datacenter, name, limit: *limit, near: near.as_deref(), agent, client }
                    .check(window, &reply)?;
            }
            Request::Prepared(prepared::Request::Explain { name, .. }) => {
                Execution { datacenter, name, limit: 0, near: None, agent, client }.check(window, &reply)?;
            }
            _ => {}
        }
        let Ok(response) = reply else { return Ok(()) };
        if let (Some(rows), false) = (rows_of(&response), call.is_fed) {
            require!(
                (response.shares_rows() || rows.is_empty() || matches!(response, Response::Checks(_)))
                    && !response.is_long(),
                "catalog/response-cost",
                [Host(call.host)],
                "a response with {} rows from a read-only view either is wrongly classified as expensive to encode \
                 (`is_long`), or copies the store's rows instead of sharing them",
                rows.len()
            );
        }
        if let Response::Executed(read) = &response {
            self.counts.executed += u64::from(!read.value.instances.is_empty());
            self.counts.failovers += u64::from(read.value.datacenter != datacenter);
            // Instances on the same node have the same distance from any origin, so they are always shuffled.
            let mut neighbors = read.value.instances.windows(2).filter(|pair| pair[0].node == pair[1].node);
            if let Some(pair) = neighbors.next().filter(|_| !is_cached) {
                self.unshuffled = if pair[0].service.id < pair[1].service.id { self.unshuffled + 1 } else { 0 };
            }
            require!(
                self.unshuffled < MAX_UNSHUFFLED,
                "query/random-order",
                [],
                "prepared queries do not shuffle their results"
            );
        }
        check_order(window, (datacenter, agent), request, &response)?;
        check_translation(&response, call.call.datacenter.as_deref(), &config.datacenter)
    }
}

impl Workload for Names {
    fn name(&self) -> &'static str {
        "names"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(StoreHistory)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.record.keep_commands();
        self.rng = world.rng("names", 0);
        let rng = &mut self.rng;
        let ttls = SERVICE_TTLS.iter().filter(|_| !rng.one_in(3));
        let service_ttl = ttls.map(|(name, ttl)| ((*name).to_owned(), Duration::from_secs((*ttl).into()))).collect();
        self.options = Options {
            domain: (*rng.pick(&["consul", "consul", "cluster.test"])).to_owned(),
            alt_domain: rng.pick(&[None, Some("alt.consul"), Some("test")]).map(str::to_owned),
            datacenter: world.hosts[0].config.datacenter.clone(),
            only_passing: rng.one_in(3),
            allow_stale: !rng.one_in(3),
            max_stale: Duration::from_millis(*rng.pick(&[20, 1_000, 3_600_000])),
            node_ttl: Duration::from_secs(*rng.pick(&[0, 7, 7])),
            service_ttl,
            translates_addresses: rng.one_in(2),
        };
        world.set_timer(Duration::ZERO, 0);
        Ok(())
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        if !world.has_clients() {
            return Ok(());
        }
        // Zero-length pauses produce bursts of calls.
        let pause = if self.rng.one_in(4) { 0 } else { self.rng.between(1, self.settings.pause_ms.max(1)) };
        world.set_timer(Duration::from_millis(pause), 0);
        if self.open.len() < MAX_OPEN_CALLS { self.send(world) } else { Ok(()) }
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let (Some(open), Answer::Reply(reply)) = (self.open.remove(&id), answer) else { return Ok(()) };
        match (open, &call.call.request) {
            (Open::CatalogWrite(committed), Request::Catalog(catalog::Request::Register(_))) if reply.is_ok() => {
                StoreHistory::acknowledge(world, committed);
                Ok(())
            }
            (Open::QueryWrite(flaw), Request::Prepared(request)) => {
                self.counts.stored += u64::from(reply.is_ok());
                check_write(Window { world, since: call.invoked, is_stale: true }, request, flaw, &reply)
            }
            (Open::CatalogWrite(_) | Open::QueryWrite(_), _) => Ok(()),
            (Open::Read(client), _) => self.check_read(world, &call, client, reply),
            (Open::Dns(open), _) => {
                let (resolution, query) = *open;
                self.handle_dns_reply(world, resolution, &query, &reply)
            }
        }
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("names", self.counts.named())]
    }
}
