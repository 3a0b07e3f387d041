//! A workload for service discovery on a constantly changing catalog. It sends DNS questions of every type, prepared
//! queries that use every field, and catalog reads with `?near`, to local and remote datacenters. The models in
//! `check::names` check every response.

mod draw;
mod questions;
mod resolver;

use std::collections::BTreeMap;

use lictor_core::api::{Call, Response, cached};
use lictor_core::dns::{Options, Query};
use lictor_core::rng::Rng;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::client::{Clients, Step, Traffic, Turn};
use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::check::window::Window;
use crate::require;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, Ask, OpenCall, World};
use crate::world::stats::{Counts, counts};
use draw::Draw;
use resolver::Resolution;

pub(super) const KIND: Kind = Kind {
    key: "names",
    draw: |rng, _| json(&Settings::draw(rng)),
    build: |_, settings| {
        let settings: Settings = read(settings)?;
        let pause_ms = (0, settings.pause_ms.max(1) * CLIENTS as u64);
        let names = Names {
            settings,
            options: Options::default(),
            open: BTreeMap::new(),
            failure: None,
            counts: Lookups::default(),
        };
        Ok(Clients::boxed(names, CLIENTS, pause_ms))
    },
};

const CLIENTS: usize = 12;

/// The service TTLs that a run may configure, in seconds.
const SERVICE_TTLS: [(&str, u32); 4] = [("web", 11), ("web*", 12), ("db*", 13), ("d*", 14)];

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
        /// DNS lookups by tag that found instances in the cache.
        tag_hits: "cache hits by tag",
        /// Executions of prepared queries whose instances the cache put in order.
        reordered: "cached executions",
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

/// The purpose of a client's open call.
#[derive(Debug)]
enum Open {
    /// A write of a prepared query, and whether the query is invalid.
    QueryWrite(bool),
    Dns(Box<(Resolution, Query)>),
}

#[derive(Debug)]
struct Names {
    settings: Settings,
    options: Options,
    open: BTreeMap<usize, Open>,
    /// A violation by a lookup that needed no call. A timer reports it at once.
    failure: Option<String>,
    counts: Lookups,
}

impl Traffic for Names {
    fn next(&mut self, world: &mut World, turn: Turn<'_>) -> Option<Step> {
        // Write more often at first, because an empty catalog would make all answers the same.
        let is_write = turn.rng.percent(if self.counts.answers < 10 { 60 } else { self.settings.write_percent });
        let mut draw = Draw { rng: turn.rng, world };
        self.open.remove(&turn.client);
        let call = match (is_write, draw.rng.below(6)) {
            (true, 0) if self.settings.has_crowd => Call::new(draw.crowd()),
            (true, 0..4) => Call::new(draw.catalog_write()),
            (true, _) => {
                let (request, is_invalid) = draw.query_write();
                self.open.insert(turn.client, Open::QueryWrite(is_invalid));
                Call::new(request)
            }
            (false, 0..4) => {
                let asked = draw.question(&self.options);
                return self.resolve(world, turn, asked).unwrap_or_else(|why| {
                    self.failure = Some(why);
                    world.set_timer(Duration::ZERO, 0);
                    None
                });
            }
            (false, _) => {
                let mut request = draw.read();
                if cached::applies_to(&request) && draw.rng.one_in(4) {
                    request = cached::Request::new(request).into();
                }
                if !draw.rng.one_in(4) {
                    request.name_client(draw.ip());
                }
                Call { datacenter: draw.rng.one_in(3).then(|| draw.datacenter()), token: None, request }
            }
        };
        Some(Step::from(Ask::of(call)).direct())
    }

    fn answered(
        &mut self,
        world: &mut World,
        turn: Turn<'_>,
        call: OpenCall,
        answer: Answer,
    ) -> Result<Option<Step>, String> {
        let Answer::Reply(reply) = answer else { return Ok(None) };
        match (self.open.remove(&turn.client), &reply) {
            (Some(Open::Dns(open)), _) => return self.handle_dns_reply(world, turn, open.0, &open.1, &reply),
            (Some(Open::QueryWrite(is_invalid)), Ok(_)) => {
                require!(
                    !is_invalid,
                    "query/invalid-refused",
                    [],
                    "an invalid query was stored: {:?}",
                    call.call.request
                );
                self.counts.stored += 1;
            }
            (_, Ok(Response::Cached(answer))) => {
                let has_choice =
                    matches!(&*answer.response, Response::Executed(read) if read.value.instances.len() > 1);
                self.counts.reordered += u64::from(has_choice);
            }
            (_, Ok(Response::Executed(read))) => {
                self.counts.executed += u64::from(!read.value.instances.is_empty());
                self.counts.failovers += u64::from(read.value.datacenter != Window::of(world, &call).datacenter);
            }
            _ => {}
        }
        Ok(None)
    }
}

impl Workload for Names {
    fn name(&self) -> &'static str {
        "names"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        let rng = &mut world.rng("names", 0);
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
        Ok(())
    }

    fn handle_timer(&mut self, _: &mut World, _: u64) -> CheckOutcome {
        self.failure.take().map_or(Ok(()), Err)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("names", self.counts.named())]
    }
}
