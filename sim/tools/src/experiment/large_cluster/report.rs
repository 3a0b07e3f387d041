//! The tables of the experiment.

use lictor_core::time::Duration;

use super::phase::Measurement;
use super::{Args, Phase};
use crate::experiment::table::markdown;

/// The number of seconds that each row of the timeline covers.
const TIMELINE_STEP: usize = 5;

/// Returns all tables with their captions.
pub(super) fn text(args: &Args, phases: &[(Phase, Measurement)]) -> String {
    let Args { agents, servers, seed, limit, .. } = args;
    let mut parts = vec![
        format!("{agents} agents, including {servers} servers, with seed {seed}. Convergence in simulated seconds:\n"),
        convergence(phases),
        "Load on the busiest server, sent plus received:\n".to_owned(),
        load(phases),
    ];
    for (phase, measurement) in phases {
        if args.timeline {
            parts.extend([format!("Timeline of the phase \"{}\":\n", name(*phase)), timeline(measurement)]);
        }
        if measurement.settled().is_none() {
            parts.push(format!("The phase \"{}\" did not converge within {limit} s.\n", name(*phase)));
        }
    }
    parts.join("\n")
}

fn convergence(phases: &[(Phase, Measurement)]) -> String {
    let seconds = |time: Option<Duration>| time.map_or("-".to_owned(), |time| format!("{:.1}", time.as_secs_f64()));
    let rows = phases.iter().filter(|(phase, _)| *phase != Phase::Idle).map(|(phase, result)| {
        let [members, catalog, quiet] = [result.members, result.catalog, result.quiet].map(seconds);
        [name(*phase).to_owned(), members, catalog, quiet, result.false_failures.to_string()]
    });
    table(["phase", "member lists", "catalog", "gossip quiet", "false failures"], rows)
}

fn load(phases: &[(Phase, Measurement)]) -> String {
    let rows = phases.iter().map(|(phase, result)| {
        let load = result.load();
        [
            name(*phase).to_owned(),
            load.seconds.to_string(),
            load.mean.messages.to_string(),
            load.peak.messages.to_string(),
            (load.mean.bytes / 1_000).to_string(),
            (load.peak.bytes / 1_000).to_string(),
            load.entries.to_string(),
            load.elections.to_string(),
        ]
    });
    table(["phase", "seconds", "messages/s", "peak messages/s", "kB/s", "peak kB/s", "raft entries", "elections"], rows)
}

fn timeline(result: &Measurement) -> String {
    let rows = (TIMELINE_STEP..result.samples.len()).step_by(TIMELINE_STEP).map(|second| {
        let (before, sample) = (&result.samples[second - TIMELINE_STEP], &result.samples[second]);
        let traffic = sample.busiest_since(before);
        [
            second.to_string(),
            sample.distance.wrong_lists.to_string(),
            sample.distance.wrong_nodes.to_string(),
            sample.distance.longest_queue.to_string(),
            (traffic.messages / TIMELINE_STEP as u64).to_string(),
            (traffic.bytes / TIMELINE_STEP as u64 / 1_000).to_string(),
            (sample.entries - before.entries).to_string(),
        ]
    });
    table(["second", "wrong lists", "wrong nodes", "longest queue", "messages/s", "kB/s", "raft entries"], rows)
}

fn table<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    markdown(&std::iter::once(head.map(str::to_owned)).chain(rows).collect::<Vec<_>>())
}

fn name(phase: Phase) -> &'static str {
    match phase {
        Phase::Join => "all join",
        Phase::Idle => "idle",
        Phase::Crash => "a third crashes",
        Phase::Restart => "the third restarts",
        Phase::Partition => "a third is cut off",
        Phase::Heal => "the partition heals",
    }
}
