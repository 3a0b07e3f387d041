//! Tests the definition of each figure with scripted events.

use std::time::Duration;

use lictor_figures::{Event, Figures, Meter, Observation, Outcome, Period, Runs, Topology};

/// Measures events whose times are in milliseconds.
fn measure(events: Vec<(u64, Event)>, end: u64) -> Figures {
    let observe = |(at, event)| Observation { at: Duration::from_millis(at), event };
    let observations = [(0, Event::Started)].into_iter().chain(events).map(observe).collect();
    Meter::measure(observations, Duration::from_millis(end))
}

fn period(start: u64, end: u64, is_complete: bool) -> Option<Period> {
    Some(Period { start: Duration::from_millis(start), length: Duration::from_millis(end - start), is_complete })
}

fn write(agent: usize, start: u64, end: u64, outcome: Outcome) -> Vec<(u64, Event)> {
    vec![(start, Event::WriteSent { agent, id: start }), (end, Event::WriteEnded { agent, id: start, outcome })]
}

fn absence(agent: usize, start: u64, end: u64) -> Vec<(u64, Event)> {
    vec![(start, Event::Presence { agent, is_away: true }), (end, Event::Presence { agent, is_away: false })]
}

fn no_quorum(start: u64, end: u64) -> Vec<(u64, Event)> {
    vec![(start, Event::Quorum { exists: false }), (end, Event::Quorum { exists: true })]
}

fn acquires(agent: usize, at: u64) -> Vec<(u64, Event)> {
    vec![(at, Event::LockAcquired { agent, key: "lock".to_owned() })]
}

fn loses(agent: usize, at: u64) -> Vec<(u64, Event)> {
    vec![(at, Event::LockLost { agent, key: "lock".to_owned() })]
}

fn discovers(agent: usize, at: u64, instances: &[usize]) -> Vec<(u64, Event)> {
    vec![(at, Event::Discovered { agent, instances: instances.to_vec() })]
}

fn outage(scripts: &[Vec<(u64, Event)>]) -> Option<Period> {
    measure(scripts.concat(), 60_000).write_outage
}

#[test]
fn wait_is_an_outage_unless_the_own_agent_is_away() {
    let waits = write(0, 1_000, 30_000, Outcome::Committed);
    assert_eq!(outage(std::slice::from_ref(&waits)), period(1_000, 30_000, true));
    assert_eq!(outage(&[waits.clone(), absence(1, 1_005, 29_000)]), period(1_000, 30_000, true));
    assert_eq!(outage(&[waits, absence(0, 1_005, 29_000)]), period(1_000, 1_005, true));
}

#[test]
fn any_successful_write_ends_an_outage() {
    let scripts = [write(0, 1_000, 4_000, Outcome::Committed), write(1, 2_900, 3_000, Outcome::Committed)];
    assert_eq!(outage(&scripts), period(1_000, 3_000, true));
}

#[test]
fn lost_quorum_is_an_outage_from_the_first_attempt_until_a_prompt_retry_succeeds() {
    let refused = vec![(1_500, Event::WriterWaits)];
    assert_eq!(outage(&[no_quorum(1_000, 9_000)]), None);
    assert_eq!(outage(&[no_quorum(1_000, 90_000), refused.clone()]), period(1_500, 60_000, false));

    let with_retry =
        |at| outage(&[no_quorum(1_000, 9_000), refused.clone(), write(0, at, at + 900, Outcome::Committed)]);
    assert_eq!(with_retry(9_100), period(1_500, 10_000, true));
    assert_eq!(with_retry(20_000), period(1_500, 9_000, true));
}

#[test]
fn pause_between_writes_counts_only_if_both_fail() {
    let ending = |outcome| {
        let last = write(0, 20_000, 20_001, Outcome::Committed);
        outage(&[write(0, 1_000, 1_100, Outcome::Failed), write(0, 5_000, 5_010, outcome), last])
    };
    assert_eq!(ending(Outcome::Failed), period(1_000, 5_010, true));
    assert_eq!(ending(Outcome::Committed), period(1_000, 1_100, true));
}

#[test]
fn latency_covers_the_successful_writes_of_present_agents() {
    let scripts = [
        write(0, 100, 104, Outcome::Committed),
        write(0, 200, 900, Outcome::Failed),
        absence(1, 1_000, 5_000),
        write(0, 2_000, 2_080, Outcome::Committed),
        write(1, 2_000, 5_500, Outcome::Committed),
        write(0, 5_600, 5_650, Outcome::Committed),
    ];
    let figures = measure(scripts.concat(), 6_000);
    let worst = [figures.write_latency, figures.write_latency_all_present, figures.write_latency_some_away]
        .map(|latency| latency.map(|it| (it.writes, it.worst.as_millis())));
    assert_eq!(worst, [Some((3, 80)), Some((1, 4)), Some((1, 80))]);
}

#[test]
fn takeover_counts_from_the_holders_absence_or_from_its_loss() {
    let locks = |scripts: &[Vec<(u64, Event)>]| {
        let figures = measure([acquires(0, 10), scripts.concat()].concat(), 60_000);
        (figures.lock_takeover, figures.lost_locks, figures.lost_locks_of_survivors)
    };
    let killed = vec![(1_000, Event::ApplicationKilled { agent: 0 })];
    assert_eq!(locks(&[killed.clone(), acquires(1, 31_000)]), (period(1_000, 31_000, true), 1, 0));
    assert_eq!(locks(&[killed]), (period(1_000, 60_000, false), 1, 0));
    assert_eq!(locks(&[loses(0, 5_000), acquires(1, 31_000)]), (period(5_000, 31_000, true), 1, 1));

    // The holder learns of its loss only after the takeover.
    let late = [absence(0, 1_000, 40_000), acquires(1, 31_000), loses(0, 40_100)];
    assert_eq!(locks(&late), (period(1_000, 31_000, true), 1, 0));
    assert_eq!(locks(&[absence(0, 1_000, 2_000)]), (None, 0, 0));
}

#[test]
fn instance_leaves_discovery_when_the_last_present_client_drops_it() {
    let removal = |scripts: &[Vec<(u64, Event)>]| {
        let lists = (0..3).flat_map(|agent| discovers(agent, 10, &[0, 1, 2]));
        measure(lists.chain(scripts.concat()).collect(), 60_000).discovery_removal
    };
    let first = discovers(1, 6_000, &[1, 2]);
    assert_eq!(removal(&[]), None);
    assert_eq!(removal(&[absence(0, 1_000, 20_000), first.clone()]), period(1_000, 20_000, false));
    assert_eq!(removal(&[absence(0, 1_000, 20_000), first, discovers(2, 7_000, &[1, 2])]), period(1_000, 7_000, true));
}

#[test]
fn agent_is_away_if_it_is_down_or_misses_an_existing_quorum() {
    // Agent 3 is a client agent. Agents with the same digit are linked, and `-` is an agent that is down.
    let state = |sides: &str| {
        let sides = sides.as_bytes();
        let is_linked = |one: usize, other: usize| sides[one] != b'-' && sides[one] == sides[other];
        let topology = Topology { voters: &[0, 1, 2], is_linked };
        (topology.has_quorum(), (0..4).filter(|agent| topology.is_away(*agent)).collect::<Vec<_>>())
    };
    assert_eq!(state("1111"), (true, vec![]));
    assert_eq!(state("2112"), (true, vec![0, 3]));
    assert_eq!(state("--11"), (false, vec![0, 1]));
    assert_eq!(state("1231"), (false, vec![]));
}

#[test]
fn runs_give_the_median_and_the_lowest_worst_seed() {
    let mut runs = Runs::default();
    for (seed, length) in [(4, 900), (2, 100), (3, 900), (1, 300)] {
        runs.add(seed, Figures { write_outage: period(0, length, true), ..Figures::default() });
    }
    runs.add(5, Figures::default());
    let text = "longest time without a successful write: median 600 ms, worst 900 ms (seed 3)";
    assert_eq!(runs.lines(), [("outage", text.to_owned())]);
}
