//! I/O of the agent's thread. No function here blocks.

use std::fs::File;
use std::io::{self, Read as _};
use std::net::UdpSocket;
use std::path::PathBuf;

use lictor_core::gossip::Transmit;
use lictor_core::io::{FileName, Input};

use crate::check_runner::CheckRunner;
use crate::descriptors::Share;
use crate::fetch::Fetcher;
use crate::gossip::Pool;
use crate::process::children::Children;
use crate::resolve::Resolver;
use crate::task_tracker::TaskTracker;
use crate::tcp::{Peers, Protection, Streams};
use crate::udp::Datagrams;

/// Senders of one pool's gossip.
pub(crate) struct GossipIo {
    datagrams: Datagrams,
    streams: Streams,
}

impl GossipIo {
    fn start(udp: UdpSocket, tasks: &TaskTracker, pool: Pool) -> io::Result<Self> {
        Ok(Self { datagrams: Datagrams::start(udp, tasks, pool)?, streams: Streams::new(tasks.clone(), pool) })
    }

    /// Sends a packet.
    pub(crate) fn send(&self, transmit: &Transmit) {
        match transmit {
            Transmit::Datagram { to, bytes } => self.datagrams.send(*to, bytes),
            Transmit::Stream { to, bytes } => self.streams.send(*to, bytes),
        }
    }
}

/// Everything by which the agent's thread reaches the network, other processes and the resolver. Dropping it ends
/// running tasks.
pub(crate) struct Io {
    pub(crate) peers: Peers,
    pub(crate) lan: GossipIo,
    /// `None` if the agent is not in the pool of all datacenters' servers.
    pub(crate) wan: Option<GossipIo>,
    pub(crate) checks: CheckRunner,
    pub(crate) fetcher: Fetcher,
    pub(crate) children: Children,
    resolver: Resolver,
    tasks: TaskTracker,
    /// The data directory, if there is one.
    directory: Option<PathBuf>,
}

impl Io {
    /// Starts all parts. The sockets for datagrams are already bound.
    pub(crate) fn start(
        udp: UdpSocket,
        wan: Option<UdpSocket>,
        protection: Protection,
        tasks: TaskTracker,
        directory: Option<PathBuf>,
    ) -> io::Result<Self> {
        Ok(Self {
            peers: Peers::new(tasks.runtime().clone(), Share::Outbound.size(), protection)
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

    /// Reads the beginning of a file in the data directory, and sends it to the agent.
    pub(crate) fn read_file(&self, file: FileName, limit: u64) {
        let (path, tasks) = (self.directory.as_ref().map(|directory| directory.join(&file)), self.tasks.clone());
        self.tasks.runtime().spawn_blocking(move || {
            let mut bytes = Vec::new();
            if let Some(path) = path.filter(|path| path.is_file())
                && let Err(error) = File::open(&path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
            {
                tracing::warn!("cannot read {}: {error}", path.display());
            }
            tasks.send(Input::FileRead { file, bytes: bytes.into() });
        });
    }

    /// Runs a discovery command, and sends its output to the agent.
    pub(crate) fn discover(&self, command: String) {
        crate::discovery::start(&self.tasks, command);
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
