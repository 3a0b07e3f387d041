//! One run: it starts the agents, lets the clients and the faults loose, and checks that the cluster recovers.
//!
//! Everything here observes the agents from outside, through their sockets, their files, their console and their exit status.
//!
//! | file | subject |
//! |---|---|
//! | `run.rs` | the state that all tasks share |
//! | `recorder.rs`, `watchdog.rs` | events, totals, and the end of the run |
//! | `measure.rs` | the observations from which the figures are computed |
//! | `agent.rs`, `settings.rs`, `certificates.rs` | the agents' hosts and files |
//! | `operator.rs` | the set-up, the supervision and the test for recovery |
//! | `faults.rs`, `lifecycle.rs`, `calm.rs` | faults, their restarts, and the periods without any |
//! | `files.rs` | the faults that delete files, and the rules about files |
//! | `http.rs`, `client.rs` | HTTP connections, and the rule that requests succeed in calm periods |
//! | `give_up.rs` | clients that close their connections in the middle of an exchange |
//! | `workloads/` | the clients and their rules |

mod agent;
mod calm;
mod certificates;
mod client;
mod faults;
mod files;
mod give_up;
mod http;
mod lifecycle;
mod measure;
mod operator;
mod recorder;
mod run;
mod settings;
mod watchdog;
mod workloads;

use std::rc::Rc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use futures_util::future::join_all;
use lictor_machine::task::spawn_local;
use lictor_machine::time::{sleep, timeout};
use recorder::Recorder;
use run::Run;

use crate::plan::Plan;
use crate::report::Report;
use crate::user_config::UserConfigs;

/// How long the clients have for their last requests and checks.
const FINISH_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a plan in the current directory. The process must exit afterwards, because the simulation's thread never ends.
pub(crate) fn run(plan: Plan, configs: UserConfigs, verbosity: u8) -> Report {
    let (sender, reports) = mpsc::channel();
    let simulate = move || {
        let recorder = Recorder::install(verbosity, plan.max_outage, sender);
        lictor_machine::run(plan.seed, Rc::clone(&recorder) as _, || async {
            let run = Rc::new(Run::new(plan, configs, recorder));
            run.hosts.operator.start_async(conduct(Rc::clone(&run)));
            std::future::pending::<()>().await;
        });
    };
    thread::Builder::new().stack_size(64 << 20).spawn(simulate).expect("the simulation's thread should start");
    watchdog::wait_for_report(&reports)
}

/// Leads the run through its phases.
async fn conduct(run: Rc<Run>) {
    workloads::start_application(&run);
    run.agents.iter().for_each(|agent| agent.start());
    spawn_local(operator::supervise(Rc::clone(&run)));
    spawn_local(watchdog::beat());
    operator::set_up(&run).await;
    spawn_local(operator::watch_recovery(Rc::clone(&run)));
    spawn_local(files::watch(Rc::clone(&run)));

    run.recorder.start_clock();
    let clients = workloads::start(&run);
    let inject = |number| {
        let fault = faults::inject(Rc::clone(&run), number);
        spawn_local(measure::follow(Rc::clone(&run), fault, workloads::follow_power))
    };
    let faults = join_all((0..run.plan.faults.len()).map(inject));
    sleep(run.plan.duration).await;
    faults.await;

    run.recorder.note("", "the fault phase has ended");
    run.calm.settled().await;
    sleep(run.plan.recovery).await;
    run.recorder.stop_measuring();
    workloads::stop(&run);
    let have_finished = timeout(FINISH_TIMEOUT, clients).await.is_ok();
    run.require("recovery/clients-finish", have_finished, || "a client's last request has not succeeded".to_owned());
    workloads::check_end(&run).await;
    // A panic would have ended the run.
    run.recorder.count("checked agent/no-panic");
    run.recorder.pass()
}
