//! The clients. Each makes random requests until the run is over, and checks its own rules.

mod connections;
mod downloads;
mod keys;
mod locks;
mod probes;
mod services;
mod slow_readers;
mod snapshots;
mod steady;
mod streams;
mod watches;

use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
pub(super) use keys::Keys;
use lictor_machine::task::spawn_local;
use lictor_machine::time::{elapsed, sleep};
pub(super) use services::start_application;
pub(super) use steady::{Applications, follow_power};
use tokio::sync::oneshot;

use super::http::Request;
use super::run::Run;
use crate::plan::Workload;
use crate::random::Random;

/// The time within which an agent gives up the requests of a closed connection. For 2 s, it assumes a half-close.
const NOTICES_CLOSE: Duration = Duration::from_secs(3);

type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Returns the writes that must precede the workloads.
pub(super) fn initial_data(run: &Run) -> Vec<Request> {
    let needs_large_data = [Workload::Watches, Workload::SlowReaders].iter().any(|it| run.plan.workloads.contains(it));
    let mut writes = if needs_large_data { watches::initial_data() } else { Vec::new() };
    if run.plan.workloads.contains(&Workload::SlowReaders) {
        writes.push(downloads::initial_data());
    }
    writes
}

/// Starts the plan's workloads on their hosts. The future completes when all have finished.
pub(super) fn start(run: &Rc<Run>) -> impl Future<Output = ()> + use<> {
    let mut clients = Vec::new();
    let mut abusers = Vec::new();
    for workload in &run.plan.workloads {
        let random = &mut Random::new(run.plan.seed, &workload.name());
        let mut one = |work: fn(Rc<Run>, Random) -> Task| vec![work(Rc::clone(run), random.fork())];
        match workload {
            Workload::Keys => clients.extend(keys::tasks(run, random)),
            Workload::Locks => clients.extend(locks::tasks(run, random)),
            Workload::Watches => clients.extend(watches::tasks(run, random)),
            Workload::Services => clients.extend(one(|run, random| Box::pin(services::deploy(run, random)))),
            Workload::Streams => clients.extend(streams::tasks(run, random)),
            Workload::Snapshots => clients.extend(one(|run, random| Box::pin(snapshots::back_up(run, random)))),
            Workload::Probes => clients.extend(one(|run, random| Box::pin(probes::monitor(run, random)))),
            Workload::Leaks => clients.extend(one(|run, random| Box::pin(connections::leak(run, random)))),
            Workload::Hoarders => abusers.extend(one(|run, random| Box::pin(connections::hoard(run, random)))),
            Workload::Steady => steady::start(run),
            Workload::SlowReaders => {
                abusers.extend(one(|run, random| Box::pin(slow_readers::abuse(run, random))));
                abusers.extend(one(|run, random| Box::pin(downloads::download(run, random))));
            }
        }
    }

    let ends = [(run.hosts.clients, clients), (run.hosts.abusers, abusers)].map(|(host, tasks)| {
        let (sender, end) = oneshot::channel();
        host.start_async(async {
            join_all(tasks.into_iter().map(spawn_local)).await;
            let _ = sender.send(());
        });
        end
    });
    async { drop(join_all(ends).await) }
}

/// Tells the clients to finish.
pub(super) fn stop(run: &Run) {
    run.end_workloads();
    steady::stop(run);
}

/// Checks what must hold after all clients have finished and closed their connections.
pub(super) async fn check_end(run: &Rc<Run>) {
    connections::check_returned(run).await;
    slow_readers::check_returned(run).await;
    keys::check_end(run).await;
}

/// Returns the number of a random agent.
fn any_agent(run: &Run, random: &mut Random) -> usize {
    random.below(run.agents.len())
}

/// Waits for `duration`, or until the run is over.
async fn rest(run: &Run, duration: Duration) {
    let end = elapsed() + duration;
    while elapsed() < end && !run.is_over() {
        sleep((end - elapsed()).min(Duration::from_millis(500))).await;
    }
}
