//! Tests one agent's anti-entropy against simulated servers, and checks each request, deadline and log message.
//!
//! A whole-cluster test shows only that the catalog eventually converges. That is a weak check, because the periodic
//! full sync hides bugs in most other mechanisms. This test instead runs a random sequence of *episodes*. Each episode
//! starts with the catalog in sync, applies a random disturbance, and expects an exact sequence of requests.

mod agent;
mod aliases;
mod changes;
mod failures;
mod histories;
mod overlaps;
mod repairs;

use std::collections::BTreeMap;
use std::net::IpAddr;

use lictor_core::api::Error;
use lictor_core::api::agent::{CheckDefinition, ServiceDefinition};
use lictor_core::api::catalog::Node;
use lictor_core::api::health::PASSING;
use lictor_core::config::Config;
use lictor_core::registrations::Registrations;
use lictor_core::rng::Rng;
use lictor_core::time::{Duration, Instant};

use crate::harness::{CheckOutcome, RngExt as _};
use agent::{Agent, Catalog, FILE_SERVICE, line, own_token};
pub(super) use histories::converges;

const EPISODES_PER_RUN: usize = 24;

type Episode = fn(&mut Agent) -> CheckOutcome;

const EPISODES: [(&str, Episode); 13] = [
    ("drift", Agent::drift),
    ("drift", Agent::drift),
    ("drift", Agent::drift),
    ("removals", Agent::removals),
    ("burst", Agent::burst),
    ("deferred output", Agent::deferred_output),
    ("outage", Agent::outage),
    ("outage", Agent::outage),
    ("refused registration", Agent::refused_registration),
    ("refused deregistration", Agent::refused_deregistration),
    ("refused node", Agent::refused_node),
    ("conflicting row", Agent::conflicting_row),
    ("remote alias", Agent::remote_alias),
];

/// Runs a random sequence of short anti-entropy tests (episodes) on a standalone agent.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let config = crate::harness::config(0);
    let mut agent = start(rng, config);
    agent.register_initial()?;
    let drawn: Vec<_> = (0..EPISODES_PER_RUN).map(|_| *rng.pick(&EPISODES)).collect();
    for (name, episode) in drawn.into_iter().chain(overlaps::EPISODES).chain(repairs::EPISODES) {
        let pause = Duration::from_millis(*rng.pick(&[0, 400, 3_000]));
        let outcome = agent.idle(pause).and_then(|()| episode(&mut agent)).and_then(|()| agent.settle());
        outcome.map_err(|why| format!("in the episode `{name}` of a lone agent, {why}"))?;
    }
    Ok(())
}

fn start(rng: &mut Rng, mut config: Config) -> Agent {
    "n1".clone_into(&mut config.name);
    config.acl.token = rng.one_in(2).then(|| "default".to_owned());
    config.acl.config_file_token = rng.one_in(2).then(|| "of-files".to_owned());
    config.local = Default::default();
    let local = &mut config.local;
    local.sync_interval = Duration::from_secs(*rng.pick(&[100, 600]));
    local.output_interval = Duration::from_secs(*rng.pick(&[0, 4, 20]));
    local.wan_address = rng.one_in(2).then(|| IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, 1]));
    local.node_meta.insert("rack".to_owned(), "1".to_owned());
    local.definitions.services.push(ServiceDefinition { enable_tag_override: true, ..service(FILE_SERVICE, &[]) });

    let lan = config.gossip.address.ip();
    let mut tagged = BTreeMap::new();
    for (network, ip) in [("lan", lan), ("wan", local.wan_address.unwrap_or(lan))] {
        let family = if ip.is_ipv4() { "ipv4" } else { "ipv6" };
        tagged.extend([network.to_owned(), format!("{network}_{family}")].map(|key| (key, ip.to_string())));
    }
    let node = Node {
        name: config.name.clone(),
        id: config.id.0.to_string(),
        address: lan.to_string(),
        tagged_addresses: Some(tagged),
        meta: local.node_meta.clone(),
        ..Node::default()
    };
    let now = Instant::from_millis(rng.below(1_000_000));
    let mut local = Registrations::new(&config, &BTreeMap::new(), Rng::seeded(rng.u64()), now);
    let (agents, scale) = *rng.pick(&[(1, 1), (128, 1), (129, 2), (256, 2), (257, 3), (1_000, 4)]);
    local.note_cluster(agents);
    Agent {
        rng: Rng::seeded(rng.u64()),
        config,
        local,
        now,
        node,
        catalog: Catalog::default(),
        pending: Vec::new(),
        events: Vec::new(),
        scale,
        next_comparison: (now, now),
        last_comparison: now,
    }
}

/// Returns a passing TTL check that never expires. If the ID has a slash, the part before it names the check's service.
fn check(id: &str) -> CheckDefinition {
    CheckDefinition {
        id: id.to_owned(),
        name: id.to_owned(),
        service_id: id.split_once('/').map_or("", |(service, _)| service).to_owned(),
        status: PASSING.to_owned(),
        ttl: Duration::from_secs(1 << 28),
        token: own_token(id).to_owned(),
        ..CheckDefinition::default()
    }
}

/// Returns a service with the named checks. A check without a token of its own inherits the service's token.
fn service(id: &str, checks: &[&str]) -> ServiceDefinition {
    let check = |name: &&str| {
        let mut check = check(&format!("{id}/{name}"));
        if check.token == own_token(id) {
            check.token.clear();
        }
        check
    };
    ServiceDefinition {
        id: id.to_owned(),
        name: id.to_lowercase(),
        checks: checks.iter().map(check).collect(),
        token: own_token(id).to_owned(),
        ..ServiceDefinition::default()
    }
}

/// Requires that the agent accepted a client's request.
fn accepted<T>(result: Result<T, Error>) -> CheckOutcome {
    result.map(drop).map_err(|error| violation!("local/reply", "a valid request fails: {error}"))
}

impl Agent {
    /// Returns the text form of the expected request for registering `items`. An item looks like `service 'web'`.
    fn registration(&self, items: &[&str]) -> String {
        line("register", items, &self.token(items[0].split('\'').nth(1).unwrap_or_default()))
    }

    fn accept_registration(&mut self, items: &[&str]) -> CheckOutcome {
        self.accept(&self.registration(items))
    }

    /// Registers the service `web` and the node check `disk`. Every test episode starts with these two registrations.
    fn register_initial(&mut self) -> CheckOutcome {
        accepted(self.local.register_service(self.now, &service("web", &["a"])))?;
        accepted(self.local.register_check(self.now, &check("disk")))?;
        self.expect_out_of_sync(None)?;
        self.compare()?;
        self.accept_all()?;
        self.settle()
    }

    /// Checks that the catalog is in sync, and that the next two anti-entropy syncs write nothing. After these syncs,
    /// the agent has forgotten which of its earlier writes were rejected.
    fn settle(&mut self) -> CheckOutcome {
        self.expect_in_sync()?;
        // A new leader is no reason for a comparison if nothing has failed.
        self.local.handle_new_leader(self.now);
        self.compare()?;
        self.expect_no_request()?;
        self.compare()?;
        self.expect_in_sync()
    }

    /// Signals a new agent token, which makes the agent compare its registrations with the catalog immediately.
    fn compare_now(&mut self) -> CheckOutcome {
        self.local.handle_new_token(self.now);
        self.hasten(Duration::ZERO, Duration::ZERO);
        self.compare()
    }
}
