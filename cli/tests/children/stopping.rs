//! Tests that every command gets its grace period, and no more time than it needs.

use std::thread;
use std::time::{Duration, Instant};

use lictor_runtime::child::GRACE;
use lictor_test_require::sweep;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::fixture::{Fixture, LICTOR, Process, state};
use crate::support::until;

/// A worker whose cleanup prints, and lasts until the test creates the file `proceed`.
const CLEANS_UP: &str =
    "trap 'echo >terminated; until [ -e proceed ]; do sleep 0.1; done; echo bye; echo >cleaned; exit' TERM
    echo $$ >>pid; while :; do sleep 1 & wait; done";
/// A worker that survives SIGTERM.
const IGNORES: &str = "trap 'echo >terminated' TERM; echo $$ >>pid; while :; do sleep 1 & wait; done";

/// The ways to start the worker. The second command keeps a shell from replacing itself with the worker. With job control,
/// the worker has a process group of its own, which is found only on Linux.
const LAUNCHES: &[&[&str]] = &[
    &["dash", "-c", "sh worker; true"],
    &["bash", "-c", "sh worker; true"],
    &["sh", "worker"],
    #[cfg(target_os = "linux")]
    &["bash", "-c", "set -m; sh worker; true"],
];

/// The owner of a command, and the reason why it stops the command.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Case {
    LockTerminated,
    WatchTerminated,
    ExecInterrupted,
    CheckTimedOut,
    AgentStopsHandler,
    AgentStopsJob,
    AgentStopsCheck,
}

impl Case {
    const ALL: [Self; 7] = [
        Self::LockTerminated,
        Self::WatchTerminated,
        Self::ExecInterrupted,
        Self::CheckTimedOut,
        Self::AgentStopsHandler,
        Self::AgentStopsJob,
        Self::AgentStopsCheck,
    ];

    fn config(self, launch: &[&str]) -> Value {
        let check =
            |timeout| json!({"name": "c", "args": launch, "interval": "1s", "timeout": timeout, "status": "passing"});
        match self {
            Self::CheckTimedOut => json!({"enable_local_script_checks": true, "check": check("3s")}),
            Self::AgentStopsCheck => json!({"enable_local_script_checks": true, "check": check("1m")}),
            Self::AgentStopsHandler => json!({"watches": [{"type": "nodes", "args": launch}]}),
            _ => json!({"disable_remote_exec": false}),
        }
    }

    fn client(self) -> Option<[&'static str; 3]> {
        match self {
            Self::LockTerminated => Some(["lock", "-shell=false", "job"]),
            Self::WatchTerminated => Some(["watch", "-shell=false", "-type=nodes"]),
            Self::ExecInterrupted | Self::AgentStopsJob => Some(["exec", "-shell=false", "-wait=1m"]),
            _ => None,
        }
    }

    fn run(self, launch: &[&str], script: &str) {
        let mut fixture = Fixture::start(&self.config(launch), script);
        let mut client =
            self.client().map(|words| Process(fixture.command(LICTOR).args(words).args(launch).spawn().unwrap()));
        let worker = fixture.line("pid");

        let asked = Instant::now();
        match self {
            Self::CheckTimedOut => {}
            Self::AgentStopsHandler | Self::AgentStopsJob | Self::AgentStopsCheck => fixture.agent.terminate(),
            _ => client.as_ref().unwrap().terminate(),
        }
        fixture.line("terminated");
        let terminated = Instant::now();

        // During the grace period, the agent serves requests, the lock is held, and only a timeout fails a check.
        let (path, expected) = match self {
            Self::LockTerminated => ("kv/job/.lock", "\"Session\""),
            Self::CheckTimedOut => ("agent/checks", "Timed out"),
            Self::AgentStopsCheck => ("agent/checks", "passing"),
            _ => ("catalog/services", "consul"),
        };
        until(expected, || fixture.get(path).contains(expected).then_some(()));
        assert!(state(&worker).is_some(), "the worker got no grace period");
        fixture.write("proceed", "");

        match self {
            Self::LockTerminated | Self::WatchTerminated => client.as_mut().unwrap().wait(),
            Self::ExecInterrupted | Self::CheckTimedOut => {
                until("the worker ends", || state(&worker).is_none().then_some(()));
            }
            _ => fixture.agent.wait(),
        }
        assert_eq!(state(&worker), None, "the worker has outlived its owner");
        if script == CLEANS_UP {
            assert!(fixture.has("cleaned"));
            assert!(terminated.elapsed() < GRACE - Duration::from_millis(200), "the owner waited for an empty group");
        } else {
            assert!(asked.elapsed() >= GRACE);
        }
    }
}

#[test]
fn every_command_gets_its_grace_period() {
    let mut runs = Vec::new();
    for (number, case) in Case::ALL.into_iter().enumerate() {
        // In the short form, the cases take turns with the launches.
        for launch in LAUNCHES.iter().copied().cycle().skip(number).take(sweep(1, LAUNCHES.len())) {
            runs.push((case, launch));
        }
    }

    // A batch of workers that ignore SIGTERM waits for a whole grace period. A worker that cleans up must finish within
    // that period, so it does not compete with other runs for the processor.
    let ignoring = ("ignores SIGTERM", IGNORES, sweep(runs.len(), LAUNCHES.len()));
    for (name, script, batch_len) in [ignoring, ("cleans up", CLEANS_UP, 1)] {
        for batch in runs.chunks(batch_len) {
            thread::scope(|scope| {
                for &(case, launch) in batch {
                    let thread = thread::Builder::new().name(format!("{case:?}, {launch:?}, {name}"));
                    thread.spawn_scoped(scope, move || case.run(launch, script)).unwrap();
                }
            });
        }
    }
}

#[cfg(target_os = "linux")]
#[test]
fn lock_stops_a_job_under_timeout_and_spares_a_daemon() {
    let fixture = Fixture::start(&json!({}), IGNORES);
    let job = "setsid sh -c 'echo $$ >daemon; exec sleep 1000' >/dev/null 2>&1 & timeout 1000 sh worker; true";
    let mut lock = Process(fixture.command(LICTOR).args(["lock", "job", job]).spawn().unwrap());
    let [worker, daemon] = ["pid", "daemon"].map(|file| fixture.line(file));

    lock.terminate();
    lock.wait();
    let states = [&worker, &daemon].map(|process| state(process).is_some());
    let _ = kill_process(Pid::from_raw(daemon.parse().unwrap()).unwrap(), Signal::KILL);
    assert_eq!(states, [false, true]);
    assert!(fixture.has("terminated"));
}

#[test]
fn second_signal_ends_the_agents_grace_period() {
    let mut fixture = Fixture::start(&Case::AgentStopsHandler.config(LAUNCHES[0]), IGNORES);
    let worker = fixture.line("pid");
    let asked = Instant::now();
    fixture.agent.terminate();
    fixture.line("terminated");

    fixture.agent.terminate();
    fixture.agent.wait();
    until("the worker ends", || state(&worker).is_none().then_some(()));
    assert!(asked.elapsed() < GRACE);
}

#[test]
fn signal_ends_a_waiting_lock_although_the_agent_is_frozen() {
    let fixture = Fixture::start(&json!({}), IGNORES);
    let lock = |name| Process(fixture.command(LICTOR).args(["lock", name, "job", "sh worker"]).spawn().unwrap());
    let _holder = lock("-name=holder");
    fixture.line("pid");
    let mut waiter = lock("-name=waiter");
    until("the second session exists", || fixture.get("session/list").contains("waiter").then_some(()));

    kill_process(Pid::from_child(&fixture.agent.0), Signal::STOP).unwrap();
    waiter.terminate();
    waiter.wait();
}

#[test]
fn command_that_ends_by_itself_may_leave_a_process() {
    let fixture = Fixture::start(&json!({}), "");
    assert!(
        fixture
            .command(LICTOR)
            .args(["lock", "-try=1ns", "job", "sleep 60 & echo $! >pid"])
            .status()
            .unwrap()
            .success()
    );

    let left = fixture.line("pid");
    assert!(state(&left).is_some());
    kill_process(Pid::from_raw(left.parse().unwrap()).unwrap(), Signal::KILL).unwrap();
}
