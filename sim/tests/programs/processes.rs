//! Tests misbehaving programs. These programs fail to start, hide their child processes, or flood their output or their
//! connections.

use std::path::Path;

use lictor_tests::{require_program, until};
use rustix::process::Signal;

use crate::{start, start_plan};

#[test]
fn program_that_cannot_be_tested_gives_status_2() {
    if !require_program("curl") {
        return;
    }
    let call = "curl -s {addr}/v1/kv/a";
    let idle = format!("{call}; sleep 1000");
    let cases = [
        (vec!["--", "./missing"], "did not start: cannot run \"./missing\""),
        (vec!["--", "sh", "-c", "echo no such module; exit 3"], "| no such module"),
        (vec!["--", "true"], "exited with status 0 without sending a request to its agent"),
        (vec!["--patience=1s", "--", "sleep", "1000"], "make the program read CONSUL_HTTP_ADDR"),
        (vec!["--acts=typo", "--", "sh", "-c", call], "no line of output matched --acts"),
        (vec!["--acts=^a", "--", "sh", "-c", "curl -s {addr}/v1/kv/a; echo a"], "no copy acquired a lock"),
        (vec!["--setup=echo why; false", "--", "true"], "--setup command exited with status 1 | why"),
        (vec!["--key=a=b,c", "--view=yes", "--", "sh", "-c", &idle], "printed more than 1 MiB"),
        (vec!["--fenced=typo", "--", "sh", "-c", &idle], "no run wrote to any key"),
        (vec!["--check=./missing", "--", "sh", "-c", &idle], "--check command could not be run"),
    ];
    let runs: Vec<_> = cases.iter().map(|(arguments, text)| (start_plan("", arguments), text)).collect();
    start("", &["test", "--seed=0", "--", "sh", "-c", call]).finish().expect(2, "no fault had an effect");
    for (run, text) in runs {
        run.finish().expect(2, "CANNOT TEST: ").expect(2, text);
    }
}

#[test]
fn no_process_outlives_the_command() {
    if !require_program("curl") || !require_program("setsid") {
        return;
    }
    // The child ignores SIGTERM, leaves the session, and is orphaned.
    let script = "trap '' TERM INT HUP; (setsid sleep 1000 & echo $! >>pids); echo $$ >>pids; curl -s {addr}/v1/kv/a; sleep 1000";
    let endings = [(Some(Signal::INT), Some(130)), (Some(Signal::KILL), None), (None, Some(0))];
    for (signal, status) in endings {
        let fault =
            format!(r#"{{ "at": "0s", "pause": "all", "for": "{}" }}"#, if signal.is_some() { "1h" } else { "1s" });
        let mut run = start_plan(&fault, &["--", "sh", "-c", script]);
        let file = run.folder.path().join("pids");
        let pids =
            until("both copies start", || std::fs::read_to_string(&file).ok().filter(|pids| pids.lines().count() == 4));
        let is_stopped =
            |pid| std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") T "));
        if let Some(signal) = signal {
            until("the pause reaches all processes", || pids.lines().all(is_stopped).then_some(()));
            run.signal(signal);
        }
        assert_eq!(run.finish().status, status);
        let are_gone = || pids.lines().all(|pid| !Path::new("/proc").join(pid).exists());
        match signal {
            Some(Signal::KILL) => until("the guards kill the processes", || are_gone().then_some(())),
            _ => assert!(are_gone()),
        }
    }
}

#[test]
#[ignore = "slow"]
fn floods_end_with_a_verdict() {
    if !require_program("python3") {
        return;
    }
    let prelude = "import os, socket\nhost, port = os.environ['CONSUL_HTTP_ADDR'].split(':')\ns = socket.create_connection((host, port))\n";
    let call = "s.sendall(b'GET /v1/kv/a HTTP/1.1\\r\\n\\r\\n')\n";
    let put =
        "s.sendall(b'PUT /v1/kv/a HTTP/1.1\\r\\nContent-Length: 500000\\r\\n\\r\\n' + os.urandom(500000)); s.recv(999)";
    let cases = [
        (format!("{call}while True: print('x' * 9)"), 0, "PASSED"),
        (format!("{call}while True: os.write(1, b'x' * 99999)"), 0, "PASSED"),
        (format!("while True: {}", call.replace("/kv/a", "/missing")), 1, "FAILED busy-loop"),
        (format!("while True: {put}"), 2, "exceeded the limit of 16 MiB"),
    ];
    let run = |(code, status, text): &(String, i32, &'static str)| {
        // Runs that do not pass end early, so their long duration costs no time.
        let plan = format!(r#"{{ "copies": 1, "duration": "{}" }}"#, if *status == 0 { "1s" } else { "2m" });
        (
            start(&plan, &["test", "--plan=plan.json", "--", "python3", "-c", &format!("{prelude}{code}")]),
            *status,
            *text,
        )
    };
    for (run, status, text) in cases.iter().map(run).collect::<Vec<_>>() {
        run.finish().expect(status, text);
    }
}

#[test]
fn loop_that_load_may_have_hidden_is_run_again_alone() {
    if !require_program("python3") {
        return;
    }
    // The sleep stands in for the load. The program exits once a series of requests has been fast enough to raise doubt.
    let script = "import os, socket, sys, time
host, port = os.environ['CONSUL_HTTP_ADDR'].split(':')
s = socket.create_connection((host, port))
def call():
    s.sendall(b'GET /v1/missing HTTP/1.1\\r\\n\\r\\n'); s.recv(999)
marker = 'ran-' + os.environ['LICTOR_RUN_SEED']
while sys.argv[1] == 'spins' and os.path.exists(marker):
    call()
open(marker, 'w')
while True:
    began = time.monotonic()
    for _ in range(120):
        call(); time.sleep(0.012)
    if time.monotonic() < began + 3: break
    time.sleep(0.3)";
    let run = |mode| {
        let options = ["test", "--seeds=0..2", "--copies=1", "--faults=none", "--duration=5m", "--no-shrink"];
        start("", &[&options[..], &["--", "python3", "-c", script, mode]].concat())
    };
    let faulty = run("spins");
    let twin = run("sleeps");
    faulty.finish().expect(1, "FAILED busy-loop");
    twin.finish().expect(0, "PASSED");
}

#[test]
fn open_reads_of_large_prefixes_are_limited() {
    if !require_program("python3") {
        return;
    }
    let code = "
import http.client, os, select
connect = lambda: http.client.HTTPConnection(os.environ['CONSUL_HTTP_ADDR'])
writer, watches = connect(), [connect() for _ in range(150)]
writer.request('PUT', '/v1/kv/a', b'x' * 500000)
writer.getresponse()
for watch in watches:
    watch.request('GET', '/v1/kv/?recurse&index=999')
print('first response:', select.select([watch.sock for watch in watches], [], [])[0][0].recv(12))
exit(1)";
    let run = start(r#"{ "copies": 1, "duration": "2m" }"#, &["test", "--plan=plan.json", "--", "python3", "-c", code]);
    run.finish().expect(2, "first response: b'HTTP/1.1 429'");
}
