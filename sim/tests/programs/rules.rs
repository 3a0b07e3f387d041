//! Tests that each rule catches a faulty worker, and that the correct version of the worker survives the same fault.

use crate::{has_library, has_py_consul, source, start, start_plan};

/// The test cases. Each pairs a rule with the faults that make a buggy worker violate it.
const CASES: [(&str, &str); 5] = [
    ("two-leaders", r#"{ "invalidate": "holder" }"#),
    ("unfenced-write", r#"{ "pause": "holder", "on": "write" }"#),
    ("abandoned-lock", r#"{ "drop-reply": "any", "on": "acquire" }"#),
    ("stuck-watch", r#"{ "index-backwards": "all" }"#),
    ("gave-up", r#"{ "rate-limit": "all" }"#),
];

fn check_worker(interpreter: &str, file: &str, loop_fault: &str) {
    let file = source(file);
    let run = |bug, faults: &str| {
        start_plan(faults, &["--acts", "^acting", "--fenced", "counter", "--", interpreter, &file, bug, "1"])
    };
    let runs = CASES.map(|(rule, faults)| (rule, run(rule, faults), run("none", faults)));
    // On a busy machine, a loop takes longer to show. The faulty run ends as soon as it does.
    let [long, short] = ["10m", "2s"].map(|time| format!(r#"{{ "{loop_fault}": "all", "for": "{time}" }}"#));
    let looping = ("busy-loop", run("busy-loop", &long), run("none", &short));
    for (rule, faulty, twin) in runs.into_iter().chain([looping]) {
        faulty.finish().expect(1, &format!("FAILED {rule}: "));
        twin.finish().expect(0, "PASSED");
    }
}

#[test]
fn workers_on_py_consul() {
    if has_py_consul() {
        check_worker("python3", "tests/programs/subjects/worker.py", "election-errors");
    }
}

#[test]
fn faults_last_long_enough_for_subtle_bugs() {
    if !has_py_consul() {
        return;
    }
    let worker = source("tests/programs/subjects/worker.py");
    // The lock holder keeps acting while its requests fail. The rule catches the holder only if it stays cut off for
    // longer than its session's TTL.
    let options = ["--acts=^acting", "--", "python3", &worker, "acts-after-errors", "1"];
    start_plan(r#"{ "cut-off": "holder" }"#, &options).finish().expect(1, "FAILED two-leaders: ");
}

#[test]
fn latency_exposes_a_timeout_that_is_too_short() {
    if !has_py_consul() {
        return;
    }
    let script = "import os, sys, time, urllib.request
while True:
    urllib.request.urlopen('http://' + os.environ['CONSUL_HTTP_ADDR'] + '/v1/status/leader', timeout=int(sys.argv[1]))
    time.sleep(0.3)";
    let run = |delay: &str, timeout: &str| {
        let fault = format!(r#"{{ "latency": "all", "by": "{delay}", "for": "2s" }}"#);
        start_plan(&fault, &["--copies=1", "--", "python3", "-c", script, timeout])
    };
    let [impatient, patient] = [run("10s", "4"), run("1s", "60")];
    impatient.finish().expect(1, "the responses to copy 1 are delayed by 10s");
    patient.finish().expect(0, "Faults: latency 1");
}

#[test]
fn single_errors_expose_a_failed_read_that_is_taken_for_a_missing_key() {
    if !has_py_consul() {
        return;
    }
    let script = "import sys, time, consul
kv = consul.Consul().kv
kv.put('counter', '100')
while True:
    time.sleep(0.3)
    try:
        entry = kv.get('counter')[1]
    except consul.ConsulException:
        if sys.argv[1] == 'skips':
            continue
        entry = None
    try:
        kv.put('counter', str(int(entry['Value']) + 1 if entry else 0))
    except consul.ConsulException:
        pass";
    let run = |reaction| {
        let options = ["--copies=1", "--never-decreases=counter", "--no-shrink", "--"];
        let program = ["python3", "-c", script, reaction];
        // The faulty run ends at its violation, however slow the machine is.
        let length = if reaction == "skips" { "2s" } else { "10m" };
        start_plan(&format!(r#"{{ "single-errors": "all", "for": "{length}" }}"#), &[&options[..], &program].concat())
    };
    let [faulty, correct] = [run("resets"), run("skips")];
    faulty.finish().expect(1, "FAILED never-decreases: ");
    correct.finish().expect(0, "Faults: single-errors 1");
}

#[test]
fn workers_on_npm_consul() {
    if has_library("npm-consul", "node", ["-e", "require('consul')"]) {
        check_worker("node", "tests/programs/subjects/worker.js", "index-zero");
    }
}

#[test]
fn failure_is_shrunk_to_the_necessary_fault_and_reproduces() {
    if !has_py_consul() {
        return;
    }
    let worker = source("tests/programs/subjects/worker.py");
    // Seed 1 begins with the second of these faults, which the worker survives.
    let options = [
        "test",
        "--copies=1",
        "--seed=1",
        "--faults=index-backwards,spurious-wake",
        "--",
        "python3",
        &worker,
        "stuck-watch",
    ];
    let failed = start("", &options).finish();
    failed
        .expect(1, "FAILED stuck-watch: copy 1 ")
        .expect(1, "had 2 faults. A plan with 1 fault reproduced the failure in 3 of 3 runs");
    let replay = failed.out.lines().find_map(|line| line.strip_prefix("Replay: ")).unwrap();
    let again = std::process::Command::new("sh").args(["-c", replay]).current_dir(&failed.folder).output().unwrap();
    assert_eq!(again.status.code(), Some(1), "{again:?}");
    assert!(again.stdout.starts_with(b"FAILED stuck-watch: "), "{again:?}");
}
