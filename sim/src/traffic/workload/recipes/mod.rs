//! Runs the locks, semaphores and watches of the client library as [guests](crate::guest).
//!
//! The guest programs report the results that they get from the library, and `Judge` compares these reports with the
//! committed log. The guests run on the kernel's executor, so the trace is the same with and without madsim.

mod judge;
mod programs;
mod settings;

use lictor_core::id::CallId;
use lictor_core::time::Duration;

use super::{Kind, Workload, json, read};
use crate::traffic::guest::{self, GuestFault, Invariant, RuntimeKind, Supervisor};
use crate::world::kernel::plan::MIXED;
use crate::world::kernel::{Answer, CheckOutcome, OpenCall, World};
use crate::world::stats::Counts;
pub(crate) use judge::RECOVERY;
use judge::{Finding, Judge};
use programs::{FENCED, LOCK, Reports};
use settings::Settings;

/// The registry entry of this workload.
pub(crate) const KIND: Kind = Kind {
    key: guest::KEY,
    draw: |rng, cluster| json(&Settings::draw(rng, cluster)),
    build: |plan, settings| {
        GuestFault::of(plan)?;
        let settings: Settings = read(settings)?;
        settings.check(plan.hosts.len())?;
        Ok(Box::new(Recipes::new(settings)))
    },
};

#[derive(Debug)]
struct Recipes {
    guests: Supervisor,
    reports: Reports,
    judge: Judge,
}

impl Recipes {
    fn new(settings: Settings) -> Self {
        let reports = Reports::default();
        let programs = (0..settings.clients.len()).map(|guest| programs::build(&settings, guest, &reports)).collect();
        let invariants = vec![Invariant::needs_lock(FENCED, LOCK)];
        Self {
            guests: Supervisor::new(RuntimeKind::Executor, programs, invariants),
            reports,
            judge: Judge::new(settings),
        }
    }

    fn explain(&self, Finding { violation, guest, key }: Finding) -> String {
        self.guests.explain(*violation, guest, Some(&key.into()))
    }
}

impl Workload for Recipes {
    fn name(&self) -> &'static str {
        self.guests.name()
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.guests.begin(world)
    }

    /// Runs the guest programs and checks the results that they report. Guests run nowhere else, so no simulated time
    /// passes between a report and its check.
    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        self.guests.handle_timer(world, timer)?;
        for (guest, report) in self.reports.take() {
            self.judge.handle_report(world, &self.guests, guest, report).map_err(|found| self.explain(found))?;
        }
        self.judge.check_watches(world).map_err(|found| self.explain(found))
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.guests.handle_answer(world, id, call, answer)
    }

    fn handle_heal(&mut self, world: &mut World) -> CheckOutcome {
        // Only the guests need the end of the liveness phase. Other clients would spend most of the run's time on it.
        let shared_time = Duration::from_millis(world.plan.liveness_ms).checked_sub(RECOVERY);
        if let Some(after) = shared_time.filter(|_| world.plan.scenario.name == MIXED) {
            world.stop_other_workloads(after);
        }
        self.guests.handle_heal(world)
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.judge.check_stop(world).map_err(|found| self.explain(found))?;
        self.guests.stop(world)
    }

    fn time_to_finish(&self, world: &World) -> Duration {
        // A guest's last session may exist even if the guest never received its ID.
        self.guests.time_to_finish(world).max(self.judge.time_to_unlock())
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.guests.check_end(world)?;
        judge::check_fenced_writes(&world.record.model)
    }

    fn counts(&self) -> Vec<(&'static str, Counts)> {
        self.judge.counts().map_or_else(Vec::new, |counts| [self.guests.counts(), vec![("recipes", counts)]].concat())
    }
}
