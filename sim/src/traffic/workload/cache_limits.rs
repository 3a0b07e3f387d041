//! Scripted cached reads that drive an agent's cache past its limits: its capacity, and how long it keeps refreshing an
//! unused entry.
//!
//! A script starts when the cluster has converged. The shared checkers judge each result, and the component tests in
//! `reads/` predict each hit and miss.

use std::collections::VecDeque;

use lictor_core::api::catalog::Filter;
use lictor_core::api::{ReadOptions, cached, health};
use lictor_core::id::CallId;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::kernel::{Answer, Ask, OpenCall, World};

pub(super) const KIND: Kind = Kind {
    key: "cache_limits",
    draw: |rng, cluster| {
        // Both scripts are expensive, so only single-agent clusters run them.
        let script = [Script::Eviction, Script::Idle].get(rng.below(4) as usize).filter(|_| cluster.agents == 1);
        json(&script)
    },
    build: |_, settings| {
        let script = if settings == serde_json::json!({}) { Script::Idle } else { read(settings)? };
        Ok(Box::new(CacheLimits { steps: script.steps().into(), has_started: false }))
    },
};

/// The number of entries that an agent's cache holds.
const CAPACITY: usize = 4096;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Script {
    /// Overfills the cache, and reads evicted entries again.
    Eviction,
    /// Reads an entry again after the agent has stopped refreshing it.
    Idle,
}

/// A step of a script. `Read` holds the number of a cache entry, and `Wait` holds a time in seconds.
#[derive(Clone, Copy, Debug)]
enum Step {
    Read(usize),
    Wait(u64),
}

impl Script {
    fn steps(self) -> Vec<Step> {
        use Step::{Read, Wait};
        match self {
            Self::Eviction => (0..CAPACITY + 32).chain(0..32).map(Read).collect(),
            Self::Idle => vec![Read(0), Read(1), Wait(480), Read(0), Wait(300), Read(0), Read(1)],
        }
    }
}

#[derive(Debug)]
struct CacheLimits {
    /// The remaining steps. The first one is in progress.
    steps: VecDeque<Step>,
    has_started: bool,
}

impl CacheLimits {
    fn start_step(&mut self, world: &mut World) {
        match self.steps.front() {
            None => {}
            Some(Step::Wait(seconds)) => world.set_timer(Duration::from_secs(*seconds), 0),
            Some(Step::Read(number)) => {
                // The service always exists, and each value of `near` has its own entry.
                let name = health::SERVER_SERVICE.to_owned();
                let filter = Filter { near: Some(format!("cached-{number}")), ..Filter::default() };
                let read = ReadOptions::default();
                let request = health::Request::Service { name, tag: None, passing: false, filter, read };
                world.ask(0, Ask::new(cached::Request::new(request)));
            }
        }
    }
}

impl Workload for CacheLimits {
    fn name(&self) -> &'static str {
        "cache limits"
    }

    fn handle_timer(&mut self, world: &mut World, _: u64) -> CheckOutcome {
        self.steps.pop_front();
        self.start_step(world);
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, _: CallId, _: OpenCall, answer: Answer) -> CheckOutcome {
        let step = self.steps.pop_front();
        require!(matches!(answer, Answer::Reply(Ok(_))), "cache/answers", [], "{step:?} ended with {answer:?}");
        self.start_step(world);
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        if !world.runs_final_scripts() {
            return Ok(());
        }
        if !std::mem::replace(&mut self.has_started, true) {
            self.start_step(world);
        }
        require!(
            self.steps.is_empty(),
            "cache/answers",
            [],
            "the cached read {:?} was never answered",
            self.steps.front()
        );
        Ok(())
    }

    fn time_to_converge(&self, _: &World) -> Duration {
        Duration::from_secs(1_200)
    }
}
