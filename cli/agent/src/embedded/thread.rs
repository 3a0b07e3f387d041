//! The thread that runs an embedded agent on its own tokio runtime.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use lictor_core::api::Call;
use lictor_core::api::agent::Request;
use lictor_http::Connector;
use lictor_runtime::Handle;
use tokio::sync::oneshot;
use tracing::warn;

use crate::auto_ports;
use crate::inputs::Inputs;
use crate::instance::Instance;
use crate::plan::Plan;
use crate::registered::is_registered;
use crate::running::{Addresses, CLEANUP_TIMEOUT, Running};
use crate::socket_store::Inherited;

/// The number of tokio worker threads. It is fixed, because a test may start many agents.
const WORKERS: usize = 2;

/// The addresses and handles of a started agent.
#[derive(Debug)]
pub(super) struct Started {
    pub(super) node_name: String,
    pub(super) addresses: Addresses,
    pub(super) dns: Option<SocketAddr>,
    pub(super) gossip: SocketAddr,
    pub(super) connector: Connector,
    agent: Handle,
    runtime: tokio::runtime::Handle,
}

impl Started {
    fn of(Instance { plan, running, .. }: &Instance) -> Self {
        let agent = running.handle();
        Self {
            node_name: plan.core.settings.node_name.clone(),
            addresses: running.addresses.clone(),
            dns: running.dns_addresses.first().copied(),
            gossip: agent.view().config().gossip.address,
            connector: running.connector.clone(),
            agent,
            runtime: tokio::runtime::Handle::current(),
        }
    }

    /// Returns whether the agent knows a leader and the catalog lists its node. Returns `false` if the agent does not
    /// answer by `deadline`.
    pub(super) fn is_registered(&self, deadline: Instant) -> bool {
        let (agent, (sender, answer)) = (self.agent.clone(), mpsc::channel());
        self.runtime.spawn(async move {
            // The caller may have timed out.
            let _ = sender.send(is_registered(&agent).await);
        });
        answer.recv_timeout(deadline.saturating_duration_since(Instant::now())) == Ok(true)
    }
}

/// Starts an agent on a new thread and waits until it has started. The agent stops when the returned sender is dropped.
pub(super) fn spawn(inputs: Inputs, plan: Plan) -> Result<(Started, oneshot::Sender<()>, JoinHandle<()>), String> {
    let ((report, reported), (stop, stopped)) = (mpsc::channel(), oneshot::channel());
    let main = move || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let result = builder.worker_threads(WORKERS).enable_all().build().map_err(|error| error.to_string());
        let result = result.and_then(|runtime| {
            let result = runtime.block_on(run(inputs, plan, |started| drop(report.send(Ok(started))), stopped));
            runtime.shutdown_timeout(CLEANUP_TIMEOUT);
            result
        });
        // Report a failure only now, after the ports and the data directory have been released.
        if let Err(why) = result {
            drop(report.send(Err(why)));
        }
    };
    let thread = thread::Builder::new().name("lictor-embedded".to_owned()).spawn(main);
    let thread = thread.map_err(|error| format!("cannot spawn a thread: {error}"))?;
    let started = reported.recv().map_err(|_| "the agent's thread panicked".to_owned())??;
    Ok((started, stop, thread))
}

/// Starts an agent, calls `on_start`, and handles reloads until the agent is stopped or has left the cluster.
async fn run(
    inputs: Inputs,
    plan: Plan,
    on_start: impl FnOnce(Started),
    stopped: oneshot::Receiver<()>,
) -> Result<(), String> {
    for warning in &plan.warnings {
        warn!("agent: {warning}");
    }
    let running = Running::start(&plan, None, Inherited::default())?;
    let mut instance = Instance::new(inputs, Arc::new(plan), running, None);
    let data_dir = instance.plan.data_dir.as_deref();
    let joined = match data_dir.map_or(Ok(()), |data_dir| auto_ports::remember(data_dir, instance.running.ports)) {
        Ok(()) => join(&instance.plan, &instance.running.handle()).await,
        failed => failed,
    };
    if joined.is_ok() {
        instance.start_watches();
        on_start(Started::of(&instance));
        let ended = instance.running.runtime.ended();
        tokio::select! {
            _ = stopped => {}
            _ = ended => {}
            never = serve_reloads(&mut instance) => match never {},
        }
    }
    instance.stop_commands().await;
    instance.running.stop().await;
    joined
}

async fn join(plan: &Plan, agent: &Handle) -> Result<(), String> {
    for (addresses, wan) in plan.initial_joins() {
        agent.call(Call::new(Request::Join { addresses, wan })).await.reply.map_err(|error| error.to_string())?;
    }
    Ok(())
}

async fn serve_reloads(instance: &mut Instance) -> Infallible {
    loop {
        let trigger = instance.next_trigger().await;
        instance.handle_trigger(trigger).await;
    }
}
