//! Runs the commands and configuration files of `docs/guide/security.md` as they appear on the page.

use std::fs;
use std::path::Path;
use std::process::Command;

use lictor_tests::agent::Process;
use lictor_tests::{binary, require_program, until};

const PAGE: &str = include_str!("../../../docs/guide/security.md");

/// Returns the code blocks in `section` of `page` that are tagged with `language`.
pub(super) fn blocks(page: &'static str, section: &str, language: &str) -> Vec<&'static str> {
    let (_, rest) = page.split_once(&format!("\n## {section}\n")).unwrap_or_else(|| panic!("no section {section}"));
    let section = rest.split("\n## ").next().unwrap();
    let begin = format!("\n```{language}\n");
    let found: Vec<_> = section.split(&begin).skip(1).filter_map(|rest| rest.split("\n```").next()).collect();
    assert!(!found.is_empty(), "the section has lost its {language}");
    found
}

/// Runs a script in a directory, with the binary under test as `lictor`, and returns what it prints.
pub(super) fn run(script: &str, directory: &Path) -> String {
    let binaries = binary::lictor().parent().unwrap().display();
    let path = format!("{binaries}:{}", std::env::var("PATH").unwrap_or_default());
    let output = Command::new("sh").args(["-euc", script]).current_dir(directory).env("PATH", path).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn commands_of_the_security_page_work_with_its_configuration() {
    let directory = tempfile::tempdir().unwrap();
    let here = |text: &str| {
        let path = directory.path().display().to_string();
        text.replace("/etc/lictor", &path).replace("/run/lictor", &path)
    };
    for script in blocks(PAGE, "Certificates", "sh") {
        run(script, directory.path());
    }
    let group = format!("\"{}\"", rustix::process::getgid().as_raw());
    let sections = ["Certificates", "Unix sockets", "TLS between agents"];
    let pages = sections.iter().flat_map(|section| blocks(PAGE, section, "json")).map(here);
    let configs = pages.map(|json| json.replace("\"ops\"", &group));
    let mut options = vec!["-dev".to_owned(), "-https-port=0".to_owned()];
    for (number, config) in configs.enumerate() {
        let file = directory.path().join(format!("{number}.json"));
        fs::write(&file, config).unwrap();
        options.push(format!("-config-file={}", file.display()));
    }
    let agent = Process::agent(&options);
    let port = until("the agent serves HTTPS", || {
        let output = agent.output();
        assert!(!agent.has_ended(), "the agent did not start:\n{output}");
        let (_, rest) = output.split_once("(HTTPS: ")?;
        Some(rest.split_once(')')?.0.to_owned())
    });

    for script in blocks(PAGE, "Unix sockets", "sh") {
        assert!(run(&here(script), directory.path()).contains("alive"));
    }
    for script in blocks(PAGE, "HTTPS", "sh") {
        let script = script.replace("8501", &port).replace("10.0.0.1", "127.0.0.1");
        let (curl, commands): (Vec<_>, Vec<_>) = script.lines().partition(|line| line.starts_with("curl "));
        assert_eq!(run(&commands.join("\n"), directory.path()).matches("alive").count(), 2);
        assert_eq!(curl.len(), 1);
        if !require_program("curl") {
            continue;
        }
        let mut lines = commands.clone();
        lines.retain(|line| line.starts_with("export "));
        lines.extend(&curl);
        let leader = run(&lines.join("\n"), directory.path());
        assert!(leader.starts_with('"'), "{leader}");
    }
}
