//! Tests that an embedded agent does not change process-wide state. This test needs its own process, because it counts
//! open file descriptors.

use std::fs;
use std::time::{Duration, Instant};

use lictor_agent::Agent;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Returns a bit mask of the standard signals that have a handler. Real-time signals are excluded, because the C
/// library installs handlers for some of them in a multi-threaded process.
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

    // Measure the baseline only after the first agent has run, because the first tokio runtime in a process opens a
    // signal pipe and never closes it.
    let descriptors = open_descriptors();
    drop(Agent::dev().unwrap());
    // Poll, because the DNS server's threads close their descriptors shortly after the agent is dropped.
    let deadline = Instant::now() + Duration::from_secs(30);
    while open_descriptors() > descriptors {
        assert!(Instant::now() < deadline, "{} descriptors are open instead of {descriptors}", open_descriptors());
        std::thread::sleep(Duration::from_millis(5));
    }
}
