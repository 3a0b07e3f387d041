//! Runs the measuring application of `lictor-figures` as a [guest](crate::guest) beside every agent.

use std::sync::mpsc::{self, Receiver};

use lictor_core::id::CallId;
use lictor_core::time::Duration;
use lictor_figures::{Application, Event};

use super::{HostChange, Kind, Workload};
use crate::traffic::guest::{self, Guest, Program, RuntimeKind, Supervisor};
use crate::world::kernel::plan::{Plan, STEADY};
use crate::world::kernel::{Answer, CheckOutcome, OpenCall, World};

/// The registry entry of this workload.
pub(crate) const KIND: Kind = Kind {
    key: STEADY,
    draw: |_, _| serde_json::json!({}),
    build: |plan, settings| {
        if settings != serde_json::json!({}) {
            return Err("this workload has no settings: use `{}`".to_owned());
        }
        if plan.has(guest::KEY) {
            return Err(format!("this workload cannot be combined with `{}`: remove one of them", guest::KEY));
        }
        Ok(Box::new(Steady::new(plan)))
    },
};

#[derive(Debug)]
struct Steady {
    /// The applications, each with the number of its host.
    guests: Supervisor,
    events: Receiver<Event>,
    hosts: usize,
    is_running: bool,
}

impl Steady {
    fn new(plan: &Plan) -> Self {
        let (sender, events) = mpsc::channel();
        let zones: Vec<_> = (0..plan.hosts.len()).map(|host| plan.zones.of(host)).collect();
        let program = |host: usize| {
            let application = Application::new(host, &zones, plan.seed);
            let sender = sender.clone();
            let main = move |guest: Guest| {
                let application = application.clone();
                let sender = sender.clone();
                async move { application.run(&guest.client(), |event| drop(sender.send(event))).await }
            };
            Program::new(format!("application-{}", host + 1), 0, main).at(host)
        };
        let programs = (0..plan.hosts.len()).map(program).collect();
        Self {
            guests: Supervisor::new(RuntimeKind::Executor, programs, Vec::new()),
            events,
            hosts: plan.hosts.len(),
            is_running: false,
        }
    }

    /// Kills the applications whose machine has lost power, and starts those whose machine has it.
    fn follow_power(&mut self, world: &mut World) {
        if !self.is_running {
            return;
        }
        for host in 0..self.hosts {
            match (world.hosts[host].is_powered, self.guests.running_since(host)) {
                (true, None) => self.guests.start(world, host),
                (false, Some(_)) => {
                    self.guests.kill(world, host, None);
                    world.measure_event(Event::ApplicationKilled { agent: host });
                }
                _ => {}
            }
        }
    }
}

impl Workload for Steady {
    fn name(&self) -> &'static str {
        STEADY
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.is_running = true;
        self.guests.begin(world)
    }

    /// Runs the applications, and measures their events. Guests run nowhere else, so no simulated time passes in between.
    fn handle_timer(&mut self, world: &mut World, timer: u64) -> CheckOutcome {
        // The power cut of a host whose agent is down is no `HostChange`.
        self.follow_power(world);
        self.guests.handle_timer(world, timer)?;
        self.events.try_iter().for_each(|event| world.measure_event(event));
        Ok(())
    }

    fn handle_answer(&mut self, world: &mut World, id: CallId, call: OpenCall, answer: Answer) -> CheckOutcome {
        self.guests.handle_answer(world, id, call, answer)
    }

    fn handle_host(&mut self, world: &mut World, _: usize, _: HostChange) -> CheckOutcome {
        self.follow_power(world);
        Ok(())
    }

    fn stop(&mut self, world: &mut World) -> CheckOutcome {
        self.is_running = false;
        self.guests.stop(world)
    }

    fn time_to_finish(&self, world: &World) -> Duration {
        self.guests.time_to_finish(world)
    }

    fn check_end(&mut self, world: &mut World) -> CheckOutcome {
        self.guests.check_end(world)
    }
}
