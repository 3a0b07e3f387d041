//! Scripted cached reads that test the limits of an agent's cache: its capacity, and how long it keeps refreshing an
//! unused entry.
//!
//! A script starts when the cluster has converged, so that every hit and miss is predictable.

use std::collections::VecDeque;

use lictor_core::api::catalog::Filter;
use lictor_core::api::{ReadOptions, Response, cached, health};
use lictor_core::id::CallId;
use lictor_core::time::Duration;
use serde::{Deserialize, Serialize};

use super::{Kind, Workload, json, read};
use crate::check::CheckOutcome;
use crate::event_log::name;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::require;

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
    /// Checks that the least recently used entry is evicted when the cache is full.
    Eviction,
    /// Checks that the agent stops refreshing a cache entry after ten minutes without use. The next read of that entry
    /// must query the servers.
    Idle,
}

/// A step of a script. `Hit` and `Miss` hold the number of the service to read, and `Wait` holds a time in seconds.
#[derive(Clone, Copy, Debug)]
enum Step {
    Hit(usize),
    Miss(usize),
    Wait(u64),
}

impl Script {
    fn steps(self) -> Vec<Step> {
        use Step::{Hit, Miss, Wait};
        match self {
            Self::Eviction => {
                // Other workloads may still be using a few entries, which evicts more than entry 1.
                // Entry 0 is therefore used again before the cache is full.
                let first = 0..CAPACITY - 32;
                let rest = first.end..=CAPACITY;
                let overflow = [Wait(1), Hit(0), Hit(32), Hit(CAPACITY), Miss(1)];
                first.map(Miss).chain([Wait(1), Hit(0)]).chain(rest.map(Miss)).chain(overflow).collect()
            }
            Self::Idle => vec![Miss(0), Miss(1), Wait(480), Hit(0), Wait(300), Hit(0), Miss(1), Hit(1)],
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
            Some(Step::Hit(number) | Step::Miss(number)) => {
                let (name, filter, read) = (format!("cached-{number}"), Filter::default(), ReadOptions::default());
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

    fn handle_answer(&mut self, world: &mut World, _: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        let step = self.steps.pop_front();
        let is_hit = matches!(step, Some(Step::Hit(_)));
        require!(
            matches!(&answer, Answer::Reply(Ok(Response::Cached(copy))) if copy.age.is_some() == is_hit),
            "cache/limits",
            [Host(call.host)],
            "{} answered a cached read with {answer:?}, expected {step:?}",
            name(call.host)
        );
        self.start_step(world);
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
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
