//! Replays each fuzz target's seeds and saved corpus, and briefly runs random mutations of the seeds.

use lictor_core::rng::Rng;
use lictor_fuzz::{TARGETS, Target};

/// The number of mutated inputs per target.
const MUTATIONS: usize = 300;

/// Mutates a random seed as a fuzzer would: it changes bytes, flips bits, removes or duplicates ranges, or splices in
/// another seed.
fn mutate(rng: &mut Rng, seeds: &[Vec<u8>]) -> Vec<u8> {
    let pick = |rng: &mut Rng, below: usize| rng.below(below.max(1) as u64) as usize;
    let mut input = seeds[pick(rng, seeds.len())].clone();
    for _ in 0..=rng.below(4) {
        let at = pick(rng, input.len());
        let end = (at + pick(rng, 16)).min(input.len());
        match rng.below(6) {
            0 if !input.is_empty() => input[at] = rng.below(256) as u8,
            1 if !input.is_empty() => input[at] ^= 1 << rng.below(8),
            2 => input[at..end].fill(0xff),
            3 => drop(input.drain(at..end)),
            4 => input.extend_from_within(at..end),
            _ => {
                let other = &seeds[pick(rng, seeds.len())];
                input.truncate(at);
                input.extend(&other[pick(rng, other.len())..]);
            }
        }
    }
    input
}

fn replay(target: Target) {
    let seeds = (target.seeds)();
    assert!(!seeds.is_empty(), "{} has seeds", target.name);
    seeds.iter().cloned().chain(target.kept()).for_each(|input| (target.run)(&input));
    let mut rng = Rng::seeded(1);
    for _ in 0..MUTATIONS {
        (target.run)(&mutate(&mut rng, &seeds));
    }
}

#[test]
fn no_fuzz_input_causes_a_panic() {
    std::thread::scope(|threads| {
        for target in TARGETS {
            let running = std::thread::Builder::new().name(target.name.to_owned());
            running.spawn_scoped(threads, move || replay(target)).expect("a thread");
        }
    });
}
