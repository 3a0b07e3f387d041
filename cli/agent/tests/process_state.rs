//! An embedded agent leaves the state of its process alone. This is the only test in its process, because it counts descriptors.

use std::fs;
use std::time::{Duration, Instant};

use lictor_agent::Agent;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Returns the standard signals that have a handler. The C library handles some real-time signals once there are threads.
fn handled_signals() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let bits = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
    u64::from_str_radix(bits.trim(), 16).unwrap() & 0x7fff_ffff
}

fn open_descriptors() -> usize {
    fs::read_dir("/proc/self/fd").unwrap().count()
}

#[test]
fn embedded_agent_changes_no_global_state_and_leaks_no_descriptors() {
    let limit = Rlimit { current: Some(512), ..getrlimit(Resource::Nofile) };
    setrlimit(Resource::Nofile, limit).unwrap();
    let signals = handled_signals();

    let agent = Agent::dev().unwrap();
    assert_eq!(handled_signals(), signals);
    assert_eq!(getrlimit(Resource::Nofile), limit);
    assert!(!tracing::dispatcher::has_been_set());
    drop(agent);

    // The first tokio runtime of a process has opened a pipe for signals, which stays open.
    let descriptors = open_descriptors();
    drop(Agent::dev().unwrap());
    // The DNS server's threads close their descriptors just after the agent is gone.
    let deadline = Instant::now() + Duration::from_secs(30);
    while open_descriptors() > descriptors {
        assert!(Instant::now() < deadline, "{} descriptors are open instead of {descriptors}", open_descriptors());
        std::thread::sleep(Duration::from_millis(5));
    }
}
