//! Seeded tests of the components of Lictor's engine.
//!
//! In a simulated cluster, many outcomes are valid and retries hide mistakes. A *component test* creates its own state
//! machine, store or agents and controls all inputs, including the time. It can therefore check limits and deadlines
//! exactly.
//!
//! ```sh
//! cargo test -p lictor-components                               # all subjects, with a few cases of one seed
//! LICTOR_SEEDS=0..100 cargo test -p lictor-components gossip    # one subject, with all cases of more seeds
//! ```
//!
//! To add a test, write a function that takes a random number generator, and list it in the `tests!` table of its
//! subject. The simulator's scenarios `components`, `limits` and `startup` run the same tables through [`tests`].

#[macro_use]
mod harness;

mod acl;
mod acl_records;
mod calls;
mod certificates;
mod changes;
#[cfg(test)]
mod enrollment;
mod exec;
mod formats;
mod gossip;
mod history;
mod login;
mod membership;
mod raft;
mod reads;
mod services;
mod storage;
mod store;

pub use harness::table::{Failure, Test};

/// Returns all component tests.
pub fn tests() -> impl Iterator<Item = &'static Test> {
    [
        acl::TESTS,
        acl_records::TESTS,
        calls::TESTS,
        certificates::TESTS,
        changes::TESTS,
        exec::TESTS,
        formats::TESTS,
        gossip::TESTS,
        history::TESTS,
        login::TESTS,
        membership::TESTS,
        raft::TESTS,
        reads::TESTS,
        services::TESTS,
        storage::TESTS,
        store::TESTS,
    ]
    .into_iter()
    .flatten()
}
