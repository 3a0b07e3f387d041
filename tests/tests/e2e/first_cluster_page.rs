//! Runs the commands of `docs/guide/first-cluster.md` in one shell, and checks that they print what the page shows.

use std::net::TcpListener;

use lictor_tests::{require_program, until};

use super::page::Shell;

const PAGE: &str = include_str!("../../../docs/guide/first-cluster.md");

#[test]
fn documented_commands_create_a_secured_cluster() {
    if !["curl", "dig", "python3"].into_iter().all(require_program) {
        return;
    }
    // The page uses fixed ports. To avoid conflicts, derive unique loopback addresses from a port that this test holds.
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let [high, low] = held.local_addr().unwrap().port().to_be_bytes();
    // The tests in `emergencies/enrollment.rs` run the last section.
    let (tutorial, _) = PAGE.split_once("\n## On real machines\n").unwrap();
    let page = tutorial.replace("127.0.0.1", &format!("127.{high}.{low}.1"));
    let directory = tempfile::tempdir().unwrap();
    let mut shell = Shell::start(directory.path());
    shell.run("set -eo pipefail; exec 2>&1");
    for (language, code) in page.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap()) {
        if language == "sh" {
            shell.run(code);
            continue;
        }
        for (command, promise) in code[2..].split("\n$ ").map(|step| step.split_once('\n').unwrap()) {
            // Compare only the first and last lines, because the lines between them depend on which server is the
            // leader.
            let ends = [promise.lines().next().unwrap(), promise.lines().last().unwrap()];
            until(&format!("{command}\nprints\n{promise}"), || {
                let from = shell.run(&format!("{command} || true"));
                let (printed, _) = shell.printed(from);
                // If a line on the page ends in an ellipsis, it matches any printed line with that prefix.
                let matches =
                    |line: &str, end: &str| end.strip_suffix('…').map_or(line == end, |start| line.starts_with(start));
                ends.iter().all(|end| printed.lines().any(|line| matches(line, end))).then_some(())
            });
        }
    }
}
