//! The `lictor-sim serve` command, which runs a simulated cluster in real time for manual experiments.

mod control;
mod delays;
mod page;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::task::Poll;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use http::{Method, StatusCode};
use lictor_api::{Question, Translation};
use lictor_core::id::CallId;
use tokio::sync::mpsc;

use super::faults::{MAX_COPIES, MAX_SERVERS, Plan};
use super::host::port::{self, Arrival, Responder, plain};
use super::live::Live;
use crate::interrupt::{self, is_interrupted};
use control::Control;
use delays::DelayedResponses;
use page::Addresses;

/// The limit on the estimated size of all writes. The cluster becomes read-only when it exceeds this limit.
const MAX_HISTORY_BYTES: usize = 256 << 20;

/// The capacity of the event loop's request queue.
const QUEUE_LENGTH: usize = 64;

/// The internal ID of the control port. The other ports belong to agents, and use the agent's host number as their ID.
const CONTROL: usize = 0;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Number of servers
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_SERVERS)))]
    servers: u32,
    /// Number of client agents
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = RangedU64ValueParser::<usize>::new().range(..=MAX_COPIES as u64))]
    agents: usize,
    /// Port of the first agent on 127.0.0.1. The other agents and then the control page use the following ports. With
    /// 0, all ports are chosen automatically
    #[arg(long, default_value_t = 8500, value_parser = clap::value_parser!(u16).range(..=65_500))]
    port: u16,
    /// Seed for the cluster's random choices
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// File in which the actions are saved as a plan
    #[arg(long, short, value_name = "FILE", default_value = "serve-plan.json")]
    output: PathBuf,
}

/// Runs the `serve` command until it is interrupted.
pub(crate) fn serve(args: &Args) -> Result<(), String> {
    interrupt::listen().map_err(|why| format!("cannot handle signals: {why}"))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|why| format!("cannot start the event loop: {why}"))?.block_on(run(args))
}

async fn run(args: &Args) -> Result<(), String> {
    let (sender, mut arrivals) = mpsc::channel::<Arrival>(QUEUE_LENGTH);
    let mut live =
        Live::new(args.seed, args.servers, args.agents).map_err(|why| format!("cannot start the cluster: {why}"))?;
    let mut listeners = Vec::new();
    for (offset, number) in (0..).zip((1..=live.hosts as usize).chain([CONTROL])) {
        let port = if args.port == 0 { 0 } else { args.port + offset };
        let listener = port::listen((Ipv4Addr::LOCALHOST, port).into(), number, sender.clone());
        listeners.push(
            listener.map_err(|why| format!("cannot listen on port {port}: {why}. Choose another port with --port"))?,
        );
    }
    let mut addresses: Vec<SocketAddr> = listeners.iter().map(|listener| listener.address).collect();
    let addresses =
        Addresses { control: addresses.pop().expect("the control port is the last one"), agents: addresses };
    show!("{}", page::banner(&addresses, &live, &args.output));
    let (seed, servers, copies) = (args.seed, args.servers, args.agents);
    let plan =
        Plan { seed, servers, copies, duration: Duration::ZERO, faults: Vec::new(), fault_limit: None, file: None };
    let mut control = Control::new(addresses, plan, args.output.clone());
    let mut open: Vec<Open> = Vec::new();
    let mut delayed = DelayedResponses::default();
    while !is_interrupted() {
        let arrival = tokio::time::timeout(delayed.idle_time(&live), arrivals.recv()).await.ok().flatten();
        live.step();
        live.cluster.take_changes();
        match arrival {
            Some(Arrival { port: CONTROL, request, responder }) => {
                responder.respond(control.handle(&mut live, &request));
            }
            Some(arrival) => open.extend(send(&mut live, &mut delayed, arrival)),
            None => {}
        }
        for request in std::mem::take(&mut open) {
            match live.poll(request.call) {
                Poll::Ready(Some(reply)) => {
                    delayed.respond(&live, request.host, request.responder, request.question.respond(reply));
                }
                Poll::Ready(None) => {}
                Poll::Pending if request.responder.is_closed() => live.hang_up(request.call),
                Poll::Pending => open.push(request),
            }
        }
        delayed.deliver(&live);
    }
    if control.save(&live)? {
        say!("saved the faults to the plan file {}", args.output.display());
    }
    Ok(())
}

/// A request that an agent has not answered yet.
struct Open {
    host: u64,
    call: CallId,
    question: Question,
    responder: Responder,
}

/// Forwards a request to its agent, or answers it immediately. Closes the connection if the agent is down.
fn send(
    live: &mut Live,
    delayed: &mut DelayedResponses,
    Arrival { port, request, responder }: Arrival,
) -> Option<Open> {
    let host = port as u64;
    if live.history_bytes > MAX_HISTORY_BYTES && request.method() != Method::GET {
        let text = format!(
            "the simulator has stored {} MiB of writes and accepts no more: restart the simulator",
            MAX_HISTORY_BYTES >> 20
        );
        responder.respond(plain(StatusCode::INSUFFICIENT_STORAGE, text));
        return None;
    }
    match live.translate(request) {
        Translation::Ask(question) => Some(Open { host, call: live.ask(host, &question)?, question, responder }),
        Translation::Respond(response) | Translation::Unsupported(response) => {
            delayed.respond(live, host, responder, response);
            None
        }
    }
}
