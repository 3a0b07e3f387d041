//! Processes: their start and end, their descriptors, their signals and their console.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use madsim::runtime::Handle;
use tokio::sync::mpsc;

use crate::kernel::host::Host;
use crate::kernel::net::SocketId;
use crate::kernel::task::Task;
use crate::kernel::{thread, world};

/// The number of a process. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pid(pub(crate) usize);

type Main = Pin<Box<dyn Future<Output = ()>>>;

pub(crate) struct Process {
    pub(crate) host: Host,
    /// The first task, until it has been spawned on the host's node.
    main: Option<Main>,
    pub(crate) is_dead: bool,
    /// Whether the process has told systemd that it is ready.
    pub(crate) is_ready: bool,
    /// The open sockets and files, by descriptor.
    pub(crate) sockets: BTreeMap<u64, SocketId>,
    pub(crate) files: BTreeMap<u64, Arc<std::fs::File>>,
    pub(crate) subscriber: Option<Arc<dyn tracing::Subscriber + Send + Sync>>,
    signal_handlers: Vec<(i32, mpsc::Sender<()>)>,
    /// The console output after the last complete line.
    partial_line: Vec<u8>,
}

pub(crate) fn start(host: Host, main: Main) {
    let (node, pid) = world::with(|world| {
        let pid = Pid(world.processes.len());
        world.processes.push(Process {
            host,
            main: Some(main),
            is_dead: false,
            is_ready: false,
            sockets: BTreeMap::new(),
            files: BTreeMap::new(),
            subscriber: None,
            signal_handlers: Vec::new(),
            partial_line: Vec::new(),
        });
        let state = &mut world.hosts[host.0];
        assert!(state.process.replace(pid).is_none(), "a host should run one process at a time");
        state.is_powered = true;
        state.exit_status = None;
        (state.node, pid)
    });

    // madsim moves only a future that is `Send` to a node, so that future fetches the first task itself.
    Handle::current().restart(node);
    Handle::current().get_node(node).expect("a host should have a node").spawn(async move {
        let main = world::with(|world| world.processes[pid.0].main.take());
        madsim::task::spawn_local(Task::new(pid, None, main.expect("a process should start once")));
    });
}

/// Ends the running process. Only a thread may call this function.
pub(crate) fn exit(status: u8) -> ! {
    let host = world::with(|world| {
        world.here().exit_status = Some(status);
        world.own_host()
    });
    kill(host);
    thread::block_on(std::future::pending())
}

/// Ends the process of `host`, and closes its descriptors. No destructor runs, so its memory is leaked.
pub(crate) fn kill(host: Host) {
    let node = world::with(|world| {
        let pid = world.hosts[host.0].process.take()?;
        let process = &mut world.processes[pid.0];
        process.is_dead = true;
        process.files.clear();
        for socket in std::mem::take(&mut process.sockets).into_values() {
            world.release_socket(socket);
        }
        Some(world.hosts[host.0].node)
    });
    if let Some(node) = node {
        Handle::current().kill(node);
    }
}

pub(crate) fn signal(host: Host, number: i32) {
    let is_handled = world::with(|world| {
        let Some(pid) = world.hosts[host.0].process else { return true };
        let handlers = world.processes[pid.0].signal_handlers.iter().filter(|(handled, _)| *handled == number);
        // As in tokio, pending signals merge, and a handler outlives its stream.
        let mut is_handled = false;
        for (_, handler) in handlers {
            let _ = handler.try_send(());
            is_handled = true;
        }
        is_handled
    });
    if !is_handled {
        kill(host);
    }
}

/// Writes to the console of the running process.
pub(crate) fn print(bytes: &[u8]) {
    let (host, lines) = world::with(|world| {
        world.record(0, bytes);
        let process = world.process();
        process.partial_line.extend_from_slice(bytes);
        let complete = process.partial_line.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        (process.host, process.partial_line.drain(..complete).collect::<Vec<u8>>())
    });
    for line in String::from_utf8_lossy(&lines).lines() {
        world::observer().print(host, line);
    }
}

impl world::World {
    /// Returns the number of a new descriptor of the running process. Fails at the limit on open files.
    pub(crate) fn next_descriptor(&mut self) -> io::Result<u64> {
        const STANDARD_STREAMS: usize = 3;
        let limit = self.here().hardware.open_files;
        let process = self.process();
        if (STANDARD_STREAMS + process.sockets.len() + process.files.len()) as u64 >= limit {
            return Err(io::Error::from_raw_os_error(libc::EMFILE));
        }
        Ok(self.next_id())
    }
}

/// The stream of one signal.
#[derive(Debug)]
pub struct Signal(mpsc::Receiver<()>);

impl Signal {
    pub(crate) fn new(number: i32) -> Self {
        let (sender, receiver) = mpsc::channel(1);
        world::with(|world| world.process().signal_handlers.push((number, sender)));
        Self(receiver)
    }

    /// Waits for the next signal.
    pub async fn recv(&mut self) -> Option<()> {
        self.0.recv().await
    }

    /// Polls for the next signal.
    pub fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Option<()>> {
        self.0.poll_recv(cx)
    }
}
