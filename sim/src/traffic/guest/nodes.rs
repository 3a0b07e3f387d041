//! Runs each guest on its own madsim node, with madsim's time, tasks and TCP.
//!
//! Each agent is represented by a node with an HTTP server, which passes requests to the kernel. The agents themselves
//! stay on the kernel's network and disks.
//!
//! madsim and the kernel take turns. madsim runs until a guest posts a message or the kernel's next event is due, and
//! then the kernel catches up.

mod stream;
mod wire;

use std::fmt;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::task::Poll;

use lictor_client::Client;
use lictor_core::time::{Duration, Instant};
use madsim::net::NetSim;
use madsim::runtime::Handle;
use madsim::task::NodeId;
use madsim::time::TimeHandle;

use super::mailbox::{Mailbox, Process};
use super::program::{Guest, Program, Progress, Runtime, Task};
pub use stream::Stream;

/// The minimum length of one madsim turn. madsim's timers have a resolution of one millisecond.
const MIN_TURN: Duration = Duration::from_millis(2);

/// Address of the first agent. The other agents have consecutive addresses.
const FIRST_AGENT: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);

/// Address of the first guest. The other guests have consecutive addresses.
const FIRST_GUEST: Ipv4Addr = Ipv4Addr::new(10, 2, 0, 1);

const HTTP_PORT: u16 = 8500;

fn agent_address(host: usize) -> SocketAddr {
    (Ipv4Addr::from_bits(FIRST_AGENT.to_bits() + host as u32), HTTP_PORT).into()
}

fn guest_ip(guest: usize) -> IpAddr {
    Ipv4Addr::from_bits(FIRST_GUEST.to_bits() + guest as u32).into()
}

/// Returns the number of the guest with this address. `guests` is the total number of guests.
fn guest_at(ip: IpAddr, guests: usize) -> Option<usize> {
    (0..guests).find(|guest| guest_ip(*guest) == ip)
}

/// Methods that exist only with `--cfg madsim`.
impl Guest {
    /// Returns the HTTP address of the guest's agent on madsim's network.
    #[must_use]
    pub fn agent_address(&self) -> SocketAddr {
        agent_address(self.host)
    }

    /// Returns the guest's own address on madsim's network. Other guests can connect to it, or look it up by the guest's
    /// [name](Self::name).
    #[must_use]
    pub fn ip(&self) -> IpAddr {
        guest_ip(self.process.guest)
    }

    /// Opens a TCP connection to the guest's agent, for use with hyper.
    ///
    /// # Errors
    /// Fails while the guest is cut off.
    pub async fn connect(&self) -> std::io::Result<Stream> {
        Stream::connect(self.agent_address()).await
    }
}

/// A pending change to a guest's node. A change can run guest code, such as destructors, so it must be applied inside
/// the madsim runtime.
enum Change {
    Start(Task),
    Kill,
    Paused(bool),
    CutOff(bool),
}

pub(super) struct Nodes {
    runtime: madsim::runtime::Runtime,
    time: TimeHandle,
    mailbox: Mailbox,
    /// The guests' nodes, followed by the agents' nodes.
    nodes: Vec<NodeId>,
    changes: Vec<(NodeId, Change)>,
}

impl Nodes {
    /// Creates a madsim node for each program, and an HTTP server for each agent. `hosts` is the number of agents.
    pub(super) fn new(mailbox: Mailbox, seed: u64, programs: &[&Program], hosts: usize) -> Self {
        let runtime = madsim::runtime::Runtime::with_seed_and_config(seed, madsim::Config::default());
        let (time, nodes) = runtime.block_on(async {
            let handle = Handle::current();
            let mut nodes = Vec::new();
            for (guest, program) in programs.iter().enumerate() {
                NetSim::current().add_dns_record(&program.name, guest_ip(guest));
                nodes.push(handle.create_node().name(&program.name).ip(guest_ip(guest)).build().id());
            }
            for host in 0..hosts {
                let address = agent_address(host);
                let node = handle.create_node().name(format!("n{}", host + 1)).ip(address.ip()).build();
                let listener = node.spawn(madsim::net::TcpListener::bind(address)).await;
                let listener =
                    listener.expect("the bind task should not panic").expect("each agent should have a unique address");
                node.spawn(wire::serve(listener, host, programs.len(), mailbox.clone()));
                nodes.push(node.id());
            }
            (TimeHandle::current(), nodes)
        });
        Self { runtime, time, mailbox, nodes, changes: Vec::new() }
    }

    fn now(&self) -> Instant {
        Instant::ZERO + self.time.elapsed()
    }
}

fn apply(node: NodeId, change: Change) {
    let handle = Handle::current();
    match change {
        Change::Start(task) => {
            handle.restart(node);
            handle.get_node(node).expect("the madsim node should exist").spawn(task);
        }
        Change::Kill => handle.kill(node),
        Change::Paused(true) => handle.pause(node),
        Change::Paused(false) => handle.resume(node),
        Change::CutOff(true) => NetSim::current().clog_node(node),
        Change::CutOff(false) => NetSim::current().unclog_node(node),
    }
}

impl Runtime for Nodes {
    fn start(&mut self, process: Process, program: &Program, host: usize) {
        let transport =
            wire::Transport::new(agent_address(host), self.time.clone(), process.guest, self.mailbox.clone());
        let client = Client::with_transport(transport);
        let task = program.main_task(process, host, client, &self.mailbox);
        self.changes.push((self.nodes[process.guest], Change::Start(task)));
    }

    fn kill(&mut self, guest: usize) {
        self.changes.push((self.nodes[guest], Change::Kill));
    }

    fn set_paused(&mut self, guest: usize, is_paused: bool) {
        self.changes.push((self.nodes[guest], Change::Paused(is_paused)));
    }

    fn set_cut_off(&mut self, guest: usize, is_cut_off: bool) {
        self.changes.push((self.nodes[guest], Change::CutOff(is_cut_off)));
    }

    fn run(&mut self, now: Instant, next_event: Instant) -> Result<Progress, usize> {
        if self.now() <= now {
            let turn = next_event.max(now + MIN_TURN).since(self.now());
            let (changes, mailbox) = (std::mem::take(&mut self.changes), &self.mailbox);
            self.runtime.block_on(async {
                changes.into_iter().for_each(|(node, change)| apply(node, change));
                let mut end = pin!(madsim::time::sleep(turn));
                poll_fn(|context| match mailbox.poll_message(context) {
                    Poll::Ready(()) => Poll::Ready(()),
                    Poll::Pending => end.as_mut().poll(context),
                })
                .await;
            });
        }
        let reached = self.now().max(now);
        Ok(Progress { reached, wake_at: Some(reached) })
    }
}

impl Drop for Nodes {
    /// Kills all nodes. Their tasks and timers refer to each other, and would otherwise leak.
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        self.runtime.block_on(async {
            let handle = Handle::current();
            self.nodes.iter().for_each(|node| handle.kill(node));
        });
    }
}

impl fmt::Debug for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Nodes").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
