//! A routed network with latency between zones.
//!
//! Each machine is a network namespace with one TUN device, and a thread forwards the packets between the devices. This
//! needs no `netem`, and a cut takes effect for several machines at the same instant. The namespaces have no names, so
//! they disappear with their last process.

#![expect(unsafe_code, reason = "no safe function creates a namespace, or creates and polls a TUN device")]

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use rustix::fs::{Mode, OFlags};
use rustix::ioctl::{Opcode, Updater, ioctl, opcode};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

const DEVICE: &str = "tun0";
const MTU: usize = 1_500;

/// The machines, and the thread that connects them.
pub(crate) struct Network {
    namespaces: Vec<File>,
    router: Arc<Router>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

struct Router {
    devices: Vec<File>,
    /// The zone of each machine.
    zones: Vec<usize>,
    /// The one-way delay between two zones.
    delay: Duration,
    /// One bit for each machine that is cut off.
    cut_off: AtomicU32,
}

/// Returns the address of a machine.
pub(crate) const fn address(machine: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, machine as u8 + 1)
}

impl Network {
    /// Creates a machine for each entry of `zones`. Fails without root, `ip` or `/dev/net/tun`.
    pub(crate) fn new(zones: Vec<usize>, zone_rtt: Duration) -> io::Result<Self> {
        let create = |machine| thread::spawn(move || create_machine(machine)).join().expect("no panic");
        let (namespaces, devices) = (0..zones.len()).map(create).collect::<io::Result<_>>()?;
        let router = Arc::new(Router { devices, zones, delay: zone_rtt / 2, cut_off: AtomicU32::new(0) });

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        for machine in 0..router.devices.len() {
            runtime.spawn(Arc::clone(&router).forward_from(machine));
        }
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || drop(runtime.block_on(stopped)));
        Ok(Self { namespaces, router, running: Some((stop, thread)) })
    }

    /// Moves the calling thread to a machine. The sockets and processes that the thread creates belong to that machine.
    pub(crate) fn enter(&self, machine: usize) {
        move_into_link_name_space(self.namespaces[machine].as_fd(), Some(LinkNameSpaceType::Network))
            .expect("the creator of a namespace may enter it");
    }

    /// Drops all later packets between `machines` and the other machines, without any ICMP error.
    pub(crate) fn cut_off(&self, machines: &[usize]) {
        self.router.cut_off.store(machines.iter().map(|machine| 1 << machine).sum(), Ordering::SeqCst);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            thread.join().expect("the router does not panic");
        }
    }
}

impl Router {
    async fn forward_from(self: Arc<Self>, from: usize) {
        let (line, delayed) = mpsc::unbounded_channel();
        tokio::spawn(Arc::clone(&self).deliver_when_due(delayed));

        // SAFETY: `self` keeps the device open, and outlives the registration.
        let device = unsafe { AsyncFd::register(self.devices[from].as_raw_fd()) }.expect("a TUN device can be polled");
        let mut buffer = [0; MTU];
        loop {
            let read = device.async_io(Interest::READABLE, |_| (&self.devices[from]).read(&mut buffer));
            let length = read.await.expect("a TUN device can be read");
            let packet = &buffer[..length];
            match self.receiver(from, packet) {
                Some(to) if self.delay.is_zero() || self.zones[from] == self.zones[to] => self.deliver(to, packet),
                Some(to) => drop(line.send((Instant::now() + self.delay, to, packet.to_vec()))),
                None => {}
            }
        }
    }

    /// Returns the machine to which an IPv4 packet is addressed, unless a cut is in the way.
    fn receiver(&self, from: usize, packet: &[u8]) -> Option<usize> {
        let destination = packet.get(16..20).filter(|_| packet[0] >> 4 == 4)?;
        let to = (0..self.devices.len()).find(|machine| address(*machine).octets() == destination)?;
        let cut_off = self.cut_off.load(Ordering::SeqCst);
        let is_cut_off = |machine: usize| cut_off & (1 << machine) != 0;
        (is_cut_off(from) == is_cut_off(to)).then_some(to)
    }

    async fn deliver_when_due(self: Arc<Self>, mut delayed: mpsc::UnboundedReceiver<(Instant, usize, Vec<u8>)>) {
        while let Some((due, to, packet)) = delayed.recv().await {
            sleep_until(due).await;
            self.deliver(to, &packet);
        }
    }

    fn deliver(&self, to: usize, packet: &[u8]) {
        (&self.devices[to]).write_all(packet).expect("a TUN device accepts a packet");
    }
}

/// Moves the calling thread into a new namespace. Returns the namespace and its device.
fn create_machine(machine: usize) -> io::Result<(File, File)> {
    // SAFETY: Only `UnshareFlags::FILES` can invalidate the descriptors of other threads.
    unsafe { unshare_unsafe(UnshareFlags::NEWNET) }?;
    let device = open_device()?;
    let address = format!("{}/24", address(machine));
    for arguments in
        [&["link", "set", "lo", "up"][..], &["addr", "add", &address, "dev", DEVICE], &["link", "set", DEVICE, "up"]]
    {
        if !Command::new("ip").args(arguments).status()?.success() {
            return Err(io::Error::other(format!("`ip {}` has failed", arguments.join(" "))));
        }
    }
    Ok((File::open("/proc/thread-self/ns/net")?, device))
}

fn open_device() -> io::Result<File> {
    const TUNSETIFF: Opcode = opcode::write::<i32>(b'T', 202);
    const IFF_TUN: u16 = 0x1;
    const IFF_NO_PI: u16 = 0x1000;

    let device = rustix::fs::open("/dev/net/tun", OFlags::RDWR | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?;
    // This is a `struct ifreq`, whose flags follow a name of 16 bytes.
    let mut request = [0_u8; 40];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[16..18].copy_from_slice(&(IFF_TUN | IFF_NO_PI).to_ne_bytes());
    // SAFETY: `TUNSETIFF` reads and writes one `struct ifreq`, which has at most 40 bytes.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, _>::new(&mut request)) }?;
    Ok(device.into())
}
