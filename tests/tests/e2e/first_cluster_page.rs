//! The commands of `docs/guide/first-cluster.md`, in one shell, and what the page says that they print.

use std::net::TcpListener;

use lictor_tests::{require_program, until};

use super::start_page::Shell;

const PAGE: &str = include_str!("../../../docs/guide/first-cluster.md");

#[test]
fn commands_of_the_page_make_a_secured_cluster() {
    if !["curl", "dig", "python3"].into_iter().all(require_program) {
        return;
    }
    // The page has fixed ports. They are free on addresses that are named after a port which this test holds.
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let [high, low] = held.local_addr().unwrap().port().to_be_bytes();
    let page = PAGE.replace("127.0.0.1", &format!("127.{high}.{low}.1"));
    let directory = tempfile::tempdir().unwrap();
    let mut shell = Shell::start(directory.path());
    shell.run("set -eo pipefail; exec 2>&1");
    for (language, code) in page.split("\n```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap()) {
        if language == "sh" {
            shell.run(code);
            continue;
        }
        for (command, promise) in code[2..].split("\n$ ").map(|step| step.split_once('\n').unwrap()) {
            // Lines between these tell who leads.
            let ends = [promise.lines().next().unwrap(), promise.lines().last().unwrap()];
            until(&format!("{command}\nprints\n{promise}"), || {
                let from = shell.run(&format!("{command} || true"));
                let (printed, _) = shell.printed(from);
                // A line of the page that ends in an ellipsis is the beginning of the printed one.
                let matches =
                    |line: &str, end: &str| end.strip_suffix('…').map_or(line == end, |start| line.starts_with(start));
                ends.iter().all(|end| printed.lines().any(|line| matches(line, end))).then_some(())
            });
        }
    }
}
