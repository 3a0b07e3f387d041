//! Tests the limits, timeouts and statistics of an agent.
//!
//! To check a limit exactly, a test must know when each request arrives and which other requests are open. Each test,
//! called a *drill*, therefore starts its own agents in a [`lab`]. The drill uses random settings and requests, and
//! compares the replies with a model. In contrast, [`draining`] checks the main simulated cluster while faults are
//! injected.

mod activity;
mod api_helpers;
mod authorization;
mod blocking;
mod cache;
mod capacity;
mod commits;
mod draining;
mod forwarding;
mod handover;
mod history_reads;
mod journal;
mod keyring_timeouts;
mod lab;
mod leader_storage;
mod operator_calls;
mod optional_fields;
mod peer_replies;
mod primitives;
mod rates;
mod requests;
mod rerouting;
mod response_sizes;
mod scripted;
mod secondary;
mod services;
mod sizes;
mod status;
mod stream_batches;
mod texts;
mod token_replication;
mod token_routes;
mod tokens;
mod view_reads;
mod watch_index;
mod write_checks;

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

const DRILLS: [(&str, Drill); 89] = [
    ("rates", rates::buckets),
    ("rate exemptions", rates::internal_calls),
    ("sizes", sizes::boundaries),
    ("open calls", capacity::open_calls),
    ("memory of reads", capacity::read_memory),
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
    ("stream batches", stream_batches::key_batches),
    ("stream catch-up", stream_batches::catch_up),
    ("stream merges", stream_batches::merges),
    ("streamed services", stream_batches::many_services),
    ("history threads", history_reads::threads),
    ("large history", history_reads::large_data),
    ("watch index", watch_index::wake_ups),
    ("view answers", view_reads::answers),
    ("view queries", view_reads::prepared_queries),
    ("staleness bounds", view_reads::staleness),
    ("filtered waits", view_reads::filtered_waits),
    ("response sizes", response_sizes::thresholds),
    ("API properties", api_helpers::properties),
    ("API responses", api_helpers::responses),
    ("recent activity", activity::events),
    ("activity after catch-up", activity::catch_up),
    ("membership changes", operator_calls::membership),
    ("reset file", operator_calls::reset_file),
    ("rerouting", rerouting::outcomes),
    ("confirmations", rerouting::confirmations),
    ("token routes", token_routes::routes),
    ("token fallback", token_routes::fallback),
    ("token invalidation", token_routes::invalidation),
    ("node services", services::check),
    ("replicated pages", token_replication::pages),
    ("replicated lists", token_replication::lists),
    ("authorization", authorization::run),
    ("lagging lookups", scripted::lookups::lagging_servers),
    ("failed lookups", scripted::lookups::failures),
    ("deleted tokens", scripted::lookups::deletions),
    ("local token indexes", scripted::lookups::local_indexes),
    ("lookups with a replica", scripted::lookups::replica),
    ("cache refreshes", scripted::cache::refreshes),
    ("exact cache capacity", scripted::cache::capacity),
    ("invalid messages", scripted::messages::validation),
    ("moved servers", scripted::messages::moves),
    ("announcements", scripted::messages::announcements),
    ("keyring resends", scripted::messages::keyring_resends),
    ("unlogged writes", write_checks::before_the_log),
    ("reply limit", peer_replies::sizes),
    ("remote replies", peer_replies::remote),
    ("silent server", peer_replies::silent_server),
    ("replicated token sizes", scripted::token_sizes::boundaries),
    ("optional fields", optional_fields::writes),
    ("snapshot transfers", leader_storage::transfers),
    ("unhealthy leader disk", leader_storage::unhealthy_disk),
    ("snapshot spacing", leader_storage::snapshot_spacing),
    ("keyring timeouts", keyring_timeouts::lost_changes),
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
