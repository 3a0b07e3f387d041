//! An example of a custom workload and checker. Clients write signatures to the store, using each server in turn.
//! The checker verifies that no signature is lost.

use std::sync::{Arc, Mutex};

use lictor_core::api::kv::{PutMode, Request};
use lictor_core::{id::CallId, time::Duration};
use lictor_sim::{Answer, Ask, CheckOutcome, Checker, OpenCall, Plan, Simulation, Workload, World, ensure};

#[derive(Debug)]
struct Signers(Arc<Mutex<usize>>);

impl Workload for Signers {
    fn name(&self) -> &'static str {
        "signers"
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        self.handle_timer(world, 0)
    }

    fn handle_timer(&mut self, world: &mut World, number: u64) -> CheckOutcome {
        let put = Request::Put {
            key: format!("signatures/{number}").into(),
            value: "x".into(),
            flags: 0,
            mode: PutMode::Set,
        };
        world.ask(number as usize % world.host_count(), Ask::new(put).within(Duration::from_secs(5)));
        if world.has_clients() {
            world.set_timer(Duration::from_millis(20), number + 1);
        }
        Ok(())
    }

    fn handle_answer(&mut self, _: &mut World, _: CallId, _: OpenCall, answer: Answer) -> CheckOutcome {
        *self.0.lock().unwrap() += usize::from(matches!(answer, Answer::Reply(Ok(_))));
        Ok(())
    }
}

#[derive(Debug)]
struct NothingIsLost(Arc<Mutex<usize>>);

impl Checker for NothingIsLost {
    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        let signed = *self.0.lock().unwrap();
        for (host, agent) in world.agents() {
            // The store also has one key that the simulator wrote.
            ensure!(agent.store().kv_len() > signed, "host {host} lacks some of {signed} signatures");
        }
        Ok(())
    }
}

fn main() {
    let signed = Arc::new(Mutex::new(0));
    let plan = Plan { clients: Vec::new(), ..Plan::draw(1, "bench") };
    let report = Simulation::new(plan).workload(Signers(signed.clone())).checker(NothingIsLost(signed.clone())).run();
    println!("{}\n{} signatures, none lost", report.stats, signed.lock().unwrap());
    assert_eq!(report.failure, None);
}
