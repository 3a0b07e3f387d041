//! The I/O components that the agent's thread uses to perform outputs. No function here blocks.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::UdpSocket;
use std::path::PathBuf;

use lictor_core::gossip::Transmit;
use lictor_core::io::{BackgroundTask, FileName, Input};

use crate::check_runner::CheckRunner;
use crate::descriptors::Share;
use crate::fetch::Fetcher;
use crate::gossip::Pool;
use crate::handshakes::Handshakes;
use crate::panic_abort::AbortOnPanic;
use crate::process::children::Children;
use crate::resolve::Resolver;
use crate::source::Source;
use crate::task_tracker::TaskTracker;
use crate::tcp::{Peers, Protection, ServerPort, Streams};
use crate::udp::Datagrams;

/// The senders for one gossip pool.
pub(crate) struct GossipIo {
    datagrams: Datagrams,
    streams: Streams,
}

impl GossipIo {
    fn start(udp: UdpSocket, tasks: &TaskTracker, pool: Pool) -> io::Result<Self> {
        let streams = Streams::new(tasks.clone(), pool, Source::new(udp.local_addr()?));
        Ok(Self { datagrams: Datagrams::start(udp, tasks, pool)?, streams })
    }

    /// Sends a packet.
    pub(crate) fn send(&self, transmit: &Transmit) {
        match transmit {
            Transmit::Datagram { to, bytes } => self.datagrams.send(*to, bytes),
            Transmit::Stream { to, bytes } => self.streams.send(*to, bytes),
        }
    }
}

/// The agent's interfaces to the network, child processes and the resolver. Dropping this value stops their running
/// tasks.
pub(crate) struct Io {
    pub(crate) peers: Peers,
    pub(crate) lan: GossipIo,
    /// The WAN pool's senders, or `None` if the agent is not in the WAN pool.
    pub(crate) wan: Option<GossipIo>,
    pub(crate) checks: CheckRunner,
    pub(crate) fetcher: Fetcher,
    pub(crate) handshakes: Handshakes,
    pub(crate) children: Children,
    resolver: Resolver,
    tasks: TaskTracker,
    /// The data directory, if there is one.
    directory: Option<PathBuf>,
}

impl Io {
    /// Starts all components. The UDP sockets must already be bound. `source` is that of connections to the agents of
    /// this datacenter, except for gossip.
    pub(crate) fn start(
        source: Source,
        udp: UdpSocket,
        wan: Option<UdpSocket>,
        protection: Protection,
        server_port: ServerPort,
        tasks: TaskTracker,
        directory: Option<PathBuf>,
    ) -> io::Result<Self> {
        let wan_source = wan.as_ref().map(UdpSocket::local_addr).transpose()?.map_or(source, Source::new);
        Ok(Self {
            handshakes: Handshakes::new(tasks.clone(), source, protection.tls.clone()),
            peers: Peers::new(tasks.runtime().clone(), Share::Outbound.size(), protection)
                .connecting_from(source, wan_source)
                .sharing(server_port)
                .reporting_to(tasks.events().clone()),
            lan: GossipIo::start(udp, &tasks, Pool::Lan)?,
            wan: wan.map(|udp| GossipIo::start(udp, &tasks, Pool::Wan)).transpose()?,
            checks: CheckRunner::new(tasks.clone()),
            fetcher: Fetcher::new(tasks.clone()),
            children: Children::new(tasks.clone()),
            resolver: Resolver::new(),
            tasks,
            directory,
        })
    }

    /// Reads up to `limit` bytes of a file in the data directory, and sends them to the agent.
    pub(crate) fn read_file(&self, file: FileName, limit: u64) {
        let path = self.directory.as_ref().map(|directory| directory.join(&file));
        self.tasks.spawn_blocking(move || {
            let mut bytes = Vec::new();
            if let Some(path) = path.filter(|path| path.is_file())
                && let Err(error) = File::open(&path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
            {
                tracing::warn!("cannot read {}: {error}", path.display());
            }
            Some(Input::FileRead { file, bytes: bytes.into() })
        });
    }

    /// Runs a task on a blocking thread, and sends its outcome to the agent.
    pub(crate) fn run_in_background(&self, task: BackgroundTask) {
        self.tasks.spawn_blocking(move || {
            // Without the outcome, all later long reads would wait forever.
            let _guard = AbortOnPanic("a background task of the agent");
            task.run().map(Input::ReadDone)
        });
    }

    /// Runs a discovery command, and sends its output to the agent.
    pub(crate) fn discover(&self, command: String) {
        crate::discovery::start(&self.tasks, self.fetcher.client(), command);
    }

    /// Resolves a host name, and sends the addresses to the agent.
    pub(crate) fn resolve(&self, name: String) {
        let (resolver, tasks) = (self.resolver.clone(), self.tasks.clone());
        self.tasks.spawn(async move {
            let addresses = resolver.addresses(&name).await.unwrap_or_else(|error| {
                tracing::warn!("cannot resolve {name}: {error}");
                Vec::new()
            });
            tasks.send(Input::Resolved { name, addresses });
        });
    }
}
