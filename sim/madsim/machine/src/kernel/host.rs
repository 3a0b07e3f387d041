//! Hosts, and the faults that hit them.

use std::fmt;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use madsim::runtime::Handle;
use madsim::task::NodeId;

use crate::kernel::disk::{Disk, Shortage};
use crate::kernel::net::SocketId;
use crate::kernel::process::{self, Pid};
use crate::kernel::{thread, world};

/// The first port of outgoing connections.
pub(crate) const FIRST_EPHEMERAL_PORT: u16 = 32_768;

/// A simulated machine, which runs one process at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Host(pub(crate) usize);

/// The resources and the speed of a host.
#[derive(Clone, Copy, Debug)]
pub struct Hardware {
    /// The limit on a process's open files and sockets.
    pub open_files: u64,
    /// The memory that the host reports. Its use is not simulated.
    pub memory_mib: u64,
    /// The typical duration of a sync.
    pub sync_time: Duration,
    /// The probability that a task or thread waits for a processor before it runs, in parts per million.
    pub stall_ppm: u32,
    /// The longest such wait.
    pub max_stall: Duration,
}

impl Default for Hardware {
    fn default() -> Self {
        Self {
            open_files: 65_536,
            memory_mib: 4_096,
            sync_time: Duration::from_millis(1),
            stall_ppm: 0,
            max_stall: Duration::ZERO,
        }
    }
}

pub(crate) struct HostState {
    pub(crate) name: String,
    pub(crate) node: NodeId,
    pub(crate) hardware: Hardware,
    pub(crate) is_powered: bool,
    pub(crate) process: Option<Pid>,
    /// The status of the last process, if it has exited by itself.
    pub(crate) exit_status: Option<u8>,
    pub(crate) last_port: u16,
    /// The sockets in systemd's descriptor store, with their names.
    pub(crate) stored_sockets: Vec<(String, SocketId)>,
    /// The probability that a read or a write transfers only some of its bytes, in parts per million.
    pub(crate) short_io_ppm: u32,
    pub(crate) disk: Disk,
}

impl Host {
    /// Adds a host with the next free address of 10.0.0.0/24, and creates the directory that holds its disk.
    ///
    /// # Panics
    /// Panics if the directory cannot be created.
    #[must_use]
    pub fn add(name: &str, hardware: Hardware) -> Self {
        let disk = Disk::create(name).expect("the run's directory should be writable");
        let state = HostState {
            name: name.to_owned(),
            node: Handle::current().create_node().name(name).build().id(),
            hardware,
            is_powered: true,
            process: None,
            exit_status: None,
            last_port: FIRST_EPHEMERAL_PORT,
            stored_sockets: Vec::new(),
            short_io_ppm: 0,
            disk,
        };
        world::with(|world| {
            world.hosts.push(state);
            Self(world.hosts.len() - 1)
        })
    }

    /// Returns the host's address.
    #[must_use]
    pub const fn ip(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self.0 as u8 + 1)
    }

    /// Returns the relative path of the only directory that the host's processes can use.
    #[must_use]
    pub fn directory(self) -> PathBuf {
        self.with(|host| host.disk.root.clone())
    }

    fn with<T>(self, work: impl FnOnce(&mut HostState) -> T) -> T {
        world::with(|world| work(&mut world.hosts[self.0]))
    }

    /// Powers the host on, and starts a process under systemd. `main` runs on a thread, and returns the exit status.
    pub fn start(self, main: impl FnOnce() -> u8 + 'static) {
        process::start(
            self,
            Box::pin(thread::Coroutine::new(thread::Thread::new(None), move || process::exit(main()))),
        );
    }

    /// Starts a process that consists of async tasks.
    pub fn start_async(self, main: impl Future<Output = ()> + 'static) {
        process::start(self, Box::pin(main));
    }

    /// Returns whether the host has power.
    #[must_use]
    pub fn is_powered(self) -> bool {
        self.with(|host| host.is_powered)
    }

    /// Returns whether the host has a process.
    #[must_use]
    pub fn is_running(self) -> bool {
        self.with(|host| host.process.is_some())
    }

    /// Returns whether the host's process has told systemd that it is ready.
    #[must_use]
    pub fn is_ready(self) -> bool {
        world::with(|world| world.hosts[self.0].process.is_some_and(|pid| world.processes[pid.0].is_ready))
    }

    /// Returns the status of the last process, if it has exited by itself.
    #[must_use]
    pub fn exit_status(self) -> Option<u8> {
        self.with(|host| host.exit_status)
    }

    /// Returns the number of connections to `port` that the host's process has accepted, and has not closed.
    #[must_use]
    pub fn connections(self, port: u16) -> usize {
        world::with(|world| world.accepted_connections(self, port))
    }

    /// Sends a signal to the host's process. A signal without a handler kills the process.
    pub fn signal(self, number: i32) {
        process::signal(self, number);
    }

    /// Kills the host's process like SIGKILL. Its sockets close, and its unsynced writes survive.
    pub fn kill(self) {
        process::kill(self);
    }

    /// Cuts the power until the next start. Peers get no notice, and unsynced writes may be lost.
    pub fn power_off(self) {
        world::with(|world| {
            let host = &mut world.hosts[self.0];
            host.is_powered = false;
            host.stored_sockets.clear();
            world.network.forget(self);
        });
        process::kill(self);
        world::with(|world| world.hosts[self.0].disk.lose_power(&mut world.rng)).expect("the disk should be writable");
    }

    /// Stops or continues the host's process. Its kernel keeps accepting connections and data.
    pub fn set_paused(self, is_paused: bool) {
        let node = self.with(|host| host.node);
        if is_paused { Handle::current().pause(node) } else { Handle::current().resume(node) }
    }

    /// Sets what the host's disk has run out of.
    pub fn set_shortage(self, shortage: Shortage) {
        self.with(|host| host.disk.shortage = shortage);
    }

    /// Sets the probability that a read or write of a socket or file is short, in parts per million.
    pub fn set_short_io(self, ppm: u32) {
        self.with(|host| host.short_io_ppm = ppm);
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.with(|host| host.name.clone()))
    }
}

impl world::World {
    /// Returns how many of `wanted` bytes a read or a write of the running process transfers.
    pub(crate) fn transfer_length(&mut self, wanted: usize) -> usize {
        let ppm = self.here().short_io_ppm;
        if wanted > 1 && self.chance(ppm) { 1 + self.rng.below(wanted as u64) as usize } else { wanted }
    }
}
