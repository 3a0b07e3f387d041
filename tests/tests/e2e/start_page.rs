//! Runs the commands of `docs/start.md` in one shell, and checks that no write fails when they kill the leader.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lictor_tests::{binary, require_program, until};

use super::page::{Runner, examples};

const PAGE: &str = include_str!("../../../docs/start.md");

/// The duration from which a write counts as held during the election: half of the election timeout.
const HELD_SECONDS: f64 = 0.5;

/// Masks the servers' names, the ID, durations, versions and the number of writes. Sorts the lines, because any server
/// may lead.
fn normalize(text: &str) -> String {
    let text = text.replace("s2", "s1").replace("s3", "s1");
    let mut lines = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        let mut words: Vec<&str> = line.split_whitespace().collect();
        if let [count, "writes," | "keys", ..] = &mut words[..] {
            *count = "N";
        }
        words.retain(|word| !(word.contains(['.', '-']) && word.contains(char::is_numeric)));
        lines.push(words.join(" "));
    }
    lines.sort_unstable();
    lines.join("\n")
}

/// Returns the duration of each finished write in seconds. Panics if a write has failed.
fn writes(log: &Path) -> Vec<f64> {
    let log = fs::read_to_string(log).unwrap_or_default();
    let lines = log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.map(|line| line.strip_prefix("200 ").unwrap_or_else(|| panic!("failed: {line}")).parse().unwrap()).collect()
}

/// Runs the whole page, and returns whether a write has waited for the election.
fn follow_page(runner: &mut Runner) -> bool {
    let [start, find_leader, write, kill, count, status, ui, exec, clean_up] = &examples(PAGE)[..] else {
        panic!("the test must run every example of the page");
    };
    runner.run(start);
    assert_eq!(runner.output("command -v lictor"), runner.output(r#"echo "$PWD/target/debug/lictor""#));
    runner.poll(find_leader);
    let log = PathBuf::from(runner.output(r#"echo "$dir/writes""#));

    runner.run(write);
    let before = until("writes succeed before the kill", || Some(writes(&log).len()).filter(|count| *count >= 3));
    let leader = r#"curl -s "$CONSUL_HTTP_ADDR/v1/status/leader""#;
    let old_leader = runner.output(leader);
    runner.run(kill);
    let killed = writes(&log).len();
    until("writes succeed after the kill", || (writes(&log).len() >= killed + 3).then_some(()));
    let has_new_leader = runner.output(leader) != old_leader;

    let summary = runner.run(count);
    let durations = writes(&log);
    let total = durations.len();
    assert!(summary.starts_with(&format!("{total} writes, 0 failed")), "{summary}");
    assert!(summary.contains(&format!("\n{total} keys")), "{summary}");

    runner.poll(status);
    let url = runner.output(ui.commands);
    until("the UI shows the failure", || {
        runner.output(&format!("curl -fsSL {url}")).contains("not responding").then_some(())
    });
    runner.poll(exec);

    runner.run(clean_up);
    until("the data is deleted", || (runner.output("ls") == "output\ntarget").then_some(()));
    has_new_leader && durations[before..].iter().any(|seconds| *seconds >= HELD_SECONDS)
}

#[test]
fn start_page_commands_print_the_documented_output() {
    if !["curl", "jq"].into_iter().all(require_program) {
        return;
    }
    let directory = tempfile::tempdir().unwrap();
    let build = directory.path().join("target/debug");
    fs::create_dir_all(&build).unwrap();
    symlink(binary::lictor(), build.join("lictor")).unwrap();
    let mut runner = Runner::start(directory.path(), normalize);

    // On a busy machine, the loop can miss the election. Only such a run is repeated: a failed write always panics.
    assert!((0..3).any(|_| follow_page(&mut runner)), "no write was sent during an election");
}
