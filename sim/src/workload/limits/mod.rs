//! Tests the limits, timeouts and statistics of an agent.
//!
//! To check a limit exactly, a test must know when each request arrives and which other requests are open. Each test,
//! called a *drill*, therefore starts its own agents in a [`lab`]. The drill uses random settings and requests, and
//! compares the replies with a model. In contrast, [`draining`] checks the main simulated cluster while faults are
//! injected.

mod blocking;
mod cache;
mod capacity;
mod commits;
mod draining;
mod forwarding;
mod handover;
mod journal;
mod lab;
mod primitives;
mod rates;
mod requests;
mod secondary;
mod sizes;
mod status;
mod texts;
mod tokens;

use lictor_core::rng::Rng;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::{CheckOutcome, Checker};
use crate::kernel::World;
use crate::stats::Counts;

pub(super) const KIND: Kind = Kind {
    key: "limit_drills",
    draw: |_, _| json(&Settings::default()),
    build: |_, settings| {
        let Settings { skip } = read(settings)?;
        if let Some(unknown) = skip.iter().find(|name| DRILLS.iter().all(|(known, _)| known != name)) {
            let names = DRILLS.map(|(name, _)| name);
            return Err(format!("unknown test name `{unknown}` in `skip`: expected one of {}", names.join(", ")));
        }
        Ok(Box::new(Drills { skip, passed: DRILLS.map(|(name, _)| (name, 0)).to_vec() }))
    },
};

/// A randomized test. It takes all its settings and inputs from the given random number generator.
type Drill = fn(&mut Rng) -> CheckOutcome;

const DRILLS: [(&str, Drill); 40] = [
    ("rates", rates::buckets),
    ("rate exemptions", rates::internal_calls),
    ("sizes", sizes::boundaries),
    ("open calls", capacity::open_calls),
    ("uncommitted bytes", capacity::uncommitted_bytes),
    ("long reads", capacity::long_reads),
    ("wait times", blocking::wait_times),
    ("wake-ups", blocking::wake_ups),
    ("resends", forwarding::resends),
    ("remote resends", forwarding::remote_resends),
    ("no leader", forwarding::no_leader),
    ("duplicates", forwarding::duplicates),
    ("polled cache", cache::polled),
    ("watched cache", cache::watched),
    ("idle cache", cache::idle),
    ("full cache", cache::full),
    ("token TTL", tokens::ttl),
    ("token outage", tokens::outage),
    ("unknown tokens", tokens::unknown),
    ("statistics", status::statistics),
    ("gossip tags", status::tags),
    ("wall clock", status::wall_clock),
    ("connections", primitives::connections),
    ("log summaries", primitives::summaries),
    ("time", primitives::time),
    ("encodings", primitives::encodings),
    ("text files", texts::files),
    ("log lines", texts::log_lines),
    ("streams", blocking::streams),
    ("leadership", handover::leadership),
    ("revocation", tokens::revocation),
    ("cached permissions", tokens::cached_reads),
    ("replicated changes", secondary::changes),
    ("replica in an outage", secondary::outage),
    ("local tokens", secondary::local_tokens),
    ("commit failures", commits::failures),
    ("closed connections", forwarding::closed_connections),
    ("new leader", handover::new_leader),
    ("token labels", texts::token_labels),
    ("full journal", journal::overflow),
];

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Settings {
    /// The names of the limit tests to skip.
    skip: Vec<String>,
}

#[derive(Debug)]
struct Drills {
    skip: Vec<String>,
    /// How many times each limit test (called a drill) has passed.
    passed: Counts,
}

impl Workload for Drills {
    fn name(&self) -> &'static str {
        "limits"
    }

    fn checkers(&self) -> Vec<Box<dyn Checker>> {
        vec![Box::new(draining::Draining)]
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        for (number, (name, drill)) in DRILLS.into_iter().enumerate() {
            if !self.skip.iter().any(|skipped| skipped == name) {
                drill(&mut world.rng("limits", number)).map_err(|why| format!("drill `{name}`: {why}"))?;
                self.passed[number].1 += 1;
            }
        }
        Ok(())
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        vec![("limit drills", self.passed.clone())]
    }
}
