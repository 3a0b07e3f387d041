//! Virtual networks for tests, which can be partitioned and can drop packets.
//!
//! Each agent gets a Linux network namespace. A virtual switch in a separate namespace connects the agents. The host's
//! network is not modified, and deleting the namespaces removes everything in them.

use std::ffi::OsStr;
use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{io, process, thread};

use lictor_test_require::{find_program, require};
use rustix::fd::AsFd as _;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

use crate::wait::until;

/// A network namespace. It has a loopback interface (`lo`) and, in a [`Net`], an interface to the other nodes (`eth0`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    name: String,
}

impl Namespace {
    /// Returns a command that runs `program` in this namespace.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name]).arg(program);
        command
    }

    /// Waits until the kernel has announced that `eth0` runs, which can take a second. The interface then stays unchanged.
    pub fn wait_for_link(&self) {
        until("the interface runs", || {
            let listed = Command::new("ip").args(["-n", &self.name, "link", "show", "eth0"]).output().ok()?;
            String::from_utf8_lossy(&listed.stdout).contains("state UP").then_some(())
        });
    }

    /// Runs `act` in this namespace. Sockets that `act` creates stay in the namespace afterwards.
    ///
    /// # Panics
    /// Panics if the namespace no longer exists, or if `act` panics.
    pub fn within<T: Send>(&self, act: impl FnOnce() -> T + Send) -> T {
        let file = File::open(Path::new("/run/netns").join(&self.name)).expect("the namespace is there");
        // Only this temporary thread enters the namespace.
        let moved = || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).expect("we may enter it");
            act()
        };
        thread::scope(|scope| scope.spawn(moved).join().expect("what is done there does not panic"))
    }
}

/// A virtual switch and the nodes that are connected to it. Dropping the network deletes all its namespaces.
#[derive(Debug)]
pub struct Net {
    switch: Namespace,
    nodes: Vec<Namespace>,
    line: Option<Line>,
}

/// The names of the switch's two sides, each of which is a bridge. All nodes start on the first side.
const SIDES: [&str; 2] = ["one", "other"];

/// A slow link between the two sides of a switch. Dropping the link kills the programs that implement it.
#[derive(Debug)]
struct Line {
    programs: Vec<Child>,
    _sockets: TempDir,
}

impl Drop for Line {
    fn drop(&mut self) {
        for program in &mut self.programs {
            // Ignore errors, because the program may have exited already.
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

impl Net {
    /// Creates a network as [`new`](Self::new) does. If the network cannot be created, reports the test as skipped and
    /// returns `None`.
    #[must_use]
    pub fn require(nodes: usize) -> Option<Self> {
        require("ip", find_program("ip"))?;
        require("network-namespaces", Self::new(nodes))
    }

    /// Creates a network of `nodes` nodes. [`address`](Self::address) returns their addresses.
    ///
    /// # Errors
    /// Fails if the process lacks the privileges, the `ip` tool is missing, or the kernel lacks support.
    pub fn new(nodes: usize) -> Result<Self, String> {
        static MADE: AtomicU32 = AtomicU32::new(0);
        let prefix = format!("lictor-{}-{}", process::id(), MADE.fetch_add(1, Ordering::Relaxed));
        let namespace = |name: &str| Namespace { name: format!("{prefix}-{name}") };
        let switch = namespace("switch");
        ip(&["netns", "add", &switch.name])?;
        // From here on, dropping `net` cleans up after any failure.
        let mut net = Self { switch, nodes: Vec::new(), line: None };
        for side in SIDES {
            net.on_switch(&["link", "add", side, "type", "bridge"])?;
            net.on_switch(&["link", "set", side, "up"])?;
        }
        for number in 0..nodes {
            let node = namespace(&number.to_string());
            ip(&["netns", "add", &node.name])?;
            net.nodes.push(node.clone());
            let (port, address) = (port(number), format!("{}/24", Self::address(number)));
            net.on_switch(&["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &node.name])?;
            net.on_switch(&["link", "set", &port, "master", SIDES[0], "up"])?;
            ip(&["-n", &node.name, "link", "set", "lo", "up"])?;
            ip(&["-n", &node.name, "addr", "add", &address, "dev", "eth0"])?;
            // A link-local IPv6 address would appear a second or two later, in the middle of a test.
            ip(&["-n", &node.name, "link", "set", "eth0", "addrgenmode", "none"])?;
            ip(&["-n", &node.name, "link", "set", "eth0", "up"])?;
        }
        Ok(net)
    }

    /// Returns the IP address of a node.
    #[must_use]
    pub fn address(number: usize) -> String {
        format!("10.77.0.{}", number + 1)
    }

    /// Gives a node a second address, from a public range that is reserved for documentation, and returns that address. The
    /// node's default route uses it, but leads nowhere.
    ///
    /// # Panics
    /// Panics if the `ip` command fails.
    #[must_use]
    pub fn add_public_address(&self, number: usize) -> String {
        let (name, address) = (self.nodes[number].name.as_str(), format!("203.0.113.{}", number + 1));
        ip(&["-n", name, "addr", "add", &format!("{address}/24"), "dev", "eth0"]).expect("an address can be added");
        ip(&["-n", name, "route", "add", "default", "dev", "eth0", "src", &address]).expect("a route can be added");
        address
    }

    /// Returns the namespace of a node.
    ///
    /// # Panics
    /// Panics if there is no such node.
    #[must_use]
    pub fn node(&self, number: usize) -> &Namespace {
        &self.nodes[number]
    }

    /// Partitions the given nodes from all others. The given nodes can still reach each other. Traffic can also still
    /// cross a link that was added with `lay_line`.
    ///
    /// # Panics
    /// Panics if the `ip` command fails.
    pub fn cut_off(&self, numbers: &[usize]) {
        self.connect(numbers, SIDES[1]);
    }

    /// Adds a link between the two sides of the partition. The link delays packets by `delay`.
    ///
    /// # Errors
    /// Fails if the device `/dev/net/tun` cannot be opened. The caller must check that `vde_switch` and `wirefilter`
    /// are installed.
    pub fn lay_line(&mut self, delay: Duration) -> Result<(), String> {
        File::options()
            .read(true)
            .write(true)
            .open("/dev/net/tun")
            .map_err(|error| format!("/dev/net/tun: {error}"))?;
        let sockets = tempfile::tempdir().map_err(|error| error.to_string())?;
        let socket = |side: &str| sockets.path().join(side).display().to_string();
        let mut programs = Vec::new();
        // These programs exit when their standard input is closed, so keep it open.
        let mut start = |mut command: Command| {
            command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
            programs.push(command.spawn().map_err(|error| format!("{command:?}: {error}"))?);
            Ok::<(), String>(())
        };
        for side in SIDES {
            let mut command = self.switch.command("vde_switch");
            command.args(["-sock", &socket(side), "-tap", &tap(side)]);
            start(command)?;
            until("the switch has a port for the line", || {
                self.on_switch(&["link", "set", &tap(side), "master", side, "up"]).ok()
            });
        }
        let mut command = Command::new("wirefilter");
        command.args(["-v", &format!("{}:{}", socket(SIDES[0]), socket(SIDES[1]))]);
        command.args(["-d", &delay.as_millis().to_string()]);
        start(command)?;
        self.line = Some(Line { programs, _sockets: sockets });
        Ok(())
    }

    /// Cuts or restores the network link that `lay_line` created.
    ///
    /// # Panics
    ///
    /// Panics if the `ip` command fails.
    pub fn cut_line(&self, is_cut: bool) {
        self.on_switch(&["link", "set", &tap(SIDES[0]), if is_cut { "down" } else { "up" }]).expect("there is a line");
    }

    /// Reconnects the given nodes to the nodes that are not cut off.
    ///
    /// # Panics
    /// Panics if the `ip` command fails.
    pub fn heal(&self, numbers: &[usize]) {
        self.connect(numbers, SIDES[0]);
    }

    fn connect(&self, numbers: &[usize], side: &str) {
        for number in numbers {
            self.on_switch(&["link", "set", &port(*number), "master", side]).expect("a port can be moved");
        }
    }

    /// Makes every node drop `percent` percent of its outgoing packets.
    ///
    /// # Errors
    /// Fails if the kernel cannot emulate packet loss.
    pub fn lose(&self, percent: u32) -> Result<(), String> {
        self.nodes.iter().try_for_each(|node| lose(node, percent))
    }

    fn on_switch(&self, arguments: &[&str]) -> Result<(), String> {
        ip(&[&["-n", self.switch.name.as_str()], arguments].concat())
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        self.line = None;
        for namespace in self.nodes.iter().chain([&self.switch]) {
            // Ignore errors, so that a failed setup does not fail again during cleanup.
            let _ = ip(&["netns", "del", &namespace.name]);
        }
    }
}

/// Returns the name of the switch's interface that connects to a node.
fn port(number: usize) -> String {
    format!("port{number}")
}

/// Returns the name of the TAP device that connects the slow link to one side of the switch.
fn tap(side: &str) -> String {
    format!("tap-{side}")
}

/// Makes a node's interface drop outgoing packets. Uses `netem` if it is available, and otherwise a BPF filter that
/// drops packets at random.
fn lose(node: &Namespace, percent: u32) -> Result<(), String> {
    let chance = format!("{percent}%");
    let emulator = ["-n", &node.name, "qdisc", "replace", "dev", "eth0", "root", "netem", "loss", &chance];
    let Err(why) = run("tc", &emulator) else { return Ok(()) };
    // The BPF program loads a random number from a special offset. It returns 0 (pass) if the number is at least
    // `bound`, and 2 (drop) otherwise.
    let bound = u64::from(percent) * (1 << 32) / 100;
    let program = format!("4,32 0 0 4294963256,53 1 0 {bound},6 0 0 2,6 0 0 0");
    let tc = |arguments: &[&str]| run("tc", &[&["-n", node.name.as_str()], arguments].concat());
    tc(&["qdisc", "replace", "dev", "eth0", "clsact"])
        .and_then(|()| tc(&["filter", "add", "dev", "eth0", "egress", "bpf", "da", "bytecode", &program]))
        .map_err(|other| format!("{why}; {other}"))
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    run("ip", arguments)
}

/// Runs a tool. If the tool fails, the error contains its standard error output.
fn run(tool: &str, arguments: &[&str]) -> Result<(), String> {
    let told = |error: io::Error| format!("{tool}: {error}");
    let output = Command::new(tool).args(arguments).output().map_err(told)?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{tool} {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}
