//! Tests that the workers in `docs/guide/test-your-program.md` behave as the guide says.

use std::path::Path;

use lictor_tests::require;

use crate::{has_py_consul, servers, source, start};

/// Checks that the faulty worker fails and the fixed worker passes. With seed 0, the first fault pauses the worker
/// before a write. With seed 1, the first fault makes requests fail.
fn check_workers(faulty: &[&str], fixed: &[&str]) {
    let run = |seeds, worker: &[&str]| {
        let options = [
            "test",
            "--seeds",
            seeds,
            servers(),
            "--duration=1s",
            "--no-shrink",
            "--acts=^acting",
            "--never-decreases=counter",
            "--",
        ];
        start("", &[&options, worker].concat())
    };
    let [paused, refused, fixed] = [run("0..1", faulty), run("1..2", faulty), run("0..2", fixed)];
    paused.finish().expect(1, "FAILED unfenced-write: ");
    refused.finish().expect(1, "FAILED gave-up: ");
    fixed.finish().expect(0, "PASSED: 2 runs with 2 faults");
}

#[test]
fn python_workers() {
    if has_py_consul() {
        let [faulty, fixed] = ["faulty", "fixed"].map(|name| source(&format!("examples/workers/{name}.py")));
        check_workers(&["python3", &faulty], &["python3", &fixed]);
    }
}

#[test]
#[ignore = "slow"]
fn rust_workers() {
    let example = |name: &str| {
        let path = Path::new(env!("CARGO_BIN_EXE_lictor-sim")).with_file_name("examples").join(name);
        let found = path.to_str().filter(|_| path.exists()).map(str::to_owned);
        require("examples", found.ok_or("run `cargo build --examples`, or `cargo test` without selecting a target"))
    };
    if let Some((faulty, fixed)) = example("faulty-worker").zip(example("fixed-worker")) {
        check_workers(&[&faulty], &[&fixed]);
    }
}

#[test]
fn guide_shows_the_current_worker_source() {
    let page = std::fs::read_to_string(source("../docs/guide/test-your-program.md")).unwrap();
    let worker = std::fs::read_to_string(source("examples/workers/faulty.py")).unwrap();
    let (_comment, code) = worker.split_once("\n\n").unwrap();
    assert!(page.contains(code), "the page does not show the current faulty.py");
}
