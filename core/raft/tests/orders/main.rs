//! A model checker that explores all event orderings in a three-server cluster. Servers can crash, and disk writes can
//! be slow. The network can drop, delay, reorder and duplicate messages. An expired timeout can fire at any later time.
//!
//! Raft is a pure state machine, so the cluster's states form a graph whose edges are the possible events. The
//! [search](search::search) checks the [invariants](world::Atlas::take) in each state. The search is breadth-first, so
//! the first violation that it finds has the fewest steps. Times are [relative](lictor_raft::Raft::encode_relative), so
//! each state is visited once, regardless of when or how it is reached.
//!
//! The model is limited to one crash, five terms and commands up to index 5. It has no snapshots or membership changes.
//! The messages from one batch to one server arrive together. The graph is still too large to search completely, so
//! each search stops after a fixed number of states. Set `LICTOR_MOST_STATES` to override that number. A million states
//! use about 300 MB:
//!
//! ```sh
//! LICTOR_MOST_STATES=10000000 cargo test --release -p lictor-raft --test orders -- --nocapture
//! ```

mod script;
mod search;
mod server;
mod world;

use lictor_test_require::sweep;

use script::Script;
use search::{SearchResult, search};
use server::Input;
use world::Atlas;

/// The default limit on the number of states in one search of a long sweep.
const MAX_STATES: usize = 150_000;

/// The maximum number of crashes in any one sequence of steps that the search explores.
const CRASHES: u8 = 1;

/// The index of the first server. The servers are symmetric, so it does not matter which one plays which role.
const N1: usize = 0;
const N2: usize = 1;
const N3: usize = 2;

/// A script that leads to the initial state of a search.
type Start = fn(Script<'_>) -> Script<'_>;

/// Runs the script `start` on a newly bootstrapped cluster, and then searches the reachable states for a violation. The
/// trace of a violation includes the script's steps.
fn search_from(forgets_vote: bool, most: usize, start: Start) -> SearchResult {
    let mut atlas = Atlas::new();
    let bootstrapped = atlas.bootstrapped(forgets_vote, CRASHES);
    let Script { world, lines, .. } = start(Script::new(&mut atlas, bootstrapped));
    let mut searched = search(&mut atlas, world, most);
    searched.violation = searched.violation.map(|steps| [lines, steps].concat());
    searched
}

fn before_the_first_election(script: Script<'_>) -> Script<'_> {
    script.time_out(N1)
}

fn under_a_leader(script: Script<'_>) -> Script<'_> {
    script.elect(N1, N2).settle(&[N1, N2, N3]).lose_packets()
}

#[expect(clippy::disallowed_methods, reason = "whoever runs the test chooses how long it may take")]
fn max_states() -> usize {
    let chosen = std::env::var("LICTOR_MOST_STATES");
    chosen.map_or(sweep(MAX_STATES / 10, MAX_STATES), |number| number.parse().expect("LICTOR_MOST_STATES is a number"))
}

#[test]
fn every_order_of_steps_keeps_the_invariants() {
    let starts: [(&str, Start); 7] = [
        ("before the first election", before_the_first_election),
        ("with two candidates", |script| script.campaign(N1, N3).campaign(N2, N3)),
        ("under a leader with two entries in flight", |script| {
            under_a_leader(script).input(N1, Input::Propose).input(N1, Input::Propose).settle(&[N1])
        }),
        ("under a leader that one of two followers hears", |script| {
            under_a_leader(script).time_out(N1).settle(&[N1, N2]).lose_packets().time_out(N3)
        }),
        ("under a new leader, while the old one has an entry of its own", |script| {
            let script = under_a_leader(script).input(N1, Input::Propose).settle(&[N1]);
            script.elect(N2, N3).input(N2, Input::Propose).settle(&[N2, N3]).lose_packets()
        }),
        ("under a leader with a new entry, while an older request for votes is late", |script| {
            let script = under_a_leader(script).campaign(N3, N2);
            script.input(N1, Input::Propose).settle(&[N1, N2])
        }),
        ("under a leader with an entry of an earlier term, while another one has a later entry", |script| {
            let script = under_a_leader(script).input(N1, Input::Propose).settle(&[N1]);
            script.elect(N3, N2).settle(&[N3]).elect(N1, N2)
        }),
    ];
    for (name, start) in starts {
        let SearchResult { states, depth, violation } = search_from(false, max_states(), start);
        println!("{name}: {states} states, among them all within {depth} steps");
        if let Some(steps) = violation {
            panic!("an invariant breaks:\n{}", steps.join("\n"));
        }
    }
}

/// Injects a bug, and verifies that the search finds it.
#[test]
fn lost_vote_is_found_with_the_shortest_trace() {
    let SearchResult { states, violation, .. } = search_from(true, usize::MAX, before_the_first_election);
    let steps = violation.expect("a violation");
    println!("found after {states} states:\n{}", steps.join("\n"));
    assert_eq!(steps.last().unwrap(), "n1 votes for n2 in term 2, and its vote for n1 was durable");
    assert_eq!(steps.len(), 13);
}
