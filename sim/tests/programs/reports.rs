//! Tests the user's `--check` command, and how a program's output appears in each report format.

use std::process::Command;

use lictor_tests::require_program;
use serde_json::Value;

use crate::{servers, start, start_plan};

const MARKUP: &str = "</pre></svg><script>alert(1)</script>]]> & \"quoted\"";

/// A program that exits at its first error.
const FRAGILE: &str = "while curl -sf {addr}/v1/catalog/services; do sleep 0.5; done; exit 1";

#[test]
fn check_sees_the_cluster_and_the_folder_of_its_run() {
    if !require_program("curl") {
        return;
    }
    let script = "test -t 1 && touch {dir}/$LICTOR_COPY && curl -s -X PUT -d {copy} {host}:{port}/v1/kv/a; sleep 1000";
    let run = |value: &str| {
        let check = format!("test -e $LICTOR_RUN_DIR/1 && test $(curl -s $CONSUL_HTTP_ADDR/v1/kv/a?raw) = {value}");
        start_plan("", &["--copies=1", "--check", &check, "--", "sh", "-c", script])
    };
    let (right, wrong) = (run("1"), run("2"));
    right.finish().expect(0, "PASSED");
    wrong.finish().expect(1, "FAILED check: ").expect(1, r#"writes "a" = "1""#);
}

#[test]
fn program_output_is_escaped_in_every_report() {
    if !require_program("curl") || !require_program("python3") {
        return;
    }
    let script = r#"while curl -sf -X PUT -d "$0" {addr}/v1/kv/%3Cscript%3E; do sleep 0.2; done; printf '\n\033[2J\001\377%s\n' "$0"; exit 1"#;
    let options = ["--copies=1", "--json", "--junit=new/report.xml", "--", "sh", "-c", script, MARKUP];
    let failed = start_plan(r#"{ "election-errors": "all" }"#, &options).finish();
    let json: Value = serde_json::from_str(&failed.expect(1, "gave-up").out).unwrap();
    assert_eq!((&json["verdict"], &json["runs"][0]["rule"]), (&"failed".into(), &"gave-up".into()));
    let shown = format!("  | \u{fffd}\u{fffd}{MARKUP}");
    assert_eq!(json["failure"]["story"].as_array().unwrap().last().unwrap(), &shown);
    let page = failed.read("replay-0.html");
    assert!(!page.contains("<script") && page.contains("&lt;script&gt;alert(1)"), "{page}");
    let parse = "import xml.etree.ElementTree as x; print(x.parse('new/report.xml').find('*/testcase/failure').text)";
    let parsed =
        Command::new("python3").args(["-X", "utf8", "-c", parse]).current_dir(&failed.folder).output().unwrap();
    assert!(String::from_utf8_lossy(&parsed.stdout).contains(&shown), "{parsed:?}");
}

#[test]
fn old_name_of_a_fault_is_accepted_and_reported_under_the_new_name() {
    if !require_program("curl") {
        return;
    }
    let test = |option: &str| {
        let script = "while curl -sf -m 5 {addr}/v1/catalog/services; do sleep 0.5; done; exit 1";
        start_plan(r#"{ "cut-off": "all" }"#, &["--copies=1", "--json", option, "--", "sh", "-c", script])
    };
    let allowed = test("--allow=gave-up:cut-off");
    let done = test("--allow=check:cut-off").finish();

    let json: Value = serde_json::from_str(&done.expect(1, "gave-up").out).unwrap();
    assert_eq!([&json["runs"][0]["faults"][0], &json["failure"]["fault"]], ["isolate-agent"; 2]);
    assert_eq!(json["failure"]["plan"]["faults"][0]["isolate-agent"], "all");
    assert!(!done.all.contains("cut-off"), "{}", done.all);
    allowed.finish().expect(0, "after `isolate-agent`, which --allow accepts");
}

#[test]
fn each_distinct_failure_has_a_plan_and_the_folder_replays_them() {
    if !require_program("curl") {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let test = |options: &[&str]| {
        let program = [servers(), "--copies=1", "--json", "--", "sh", "-c", FRAGILE];
        let done = start("", &[&["test"], options, &[folder.path().to_str().unwrap()], &program].concat()).finish();
        let json: Value = serde_json::from_str(&done.expect(1, "gave-up").out).unwrap();
        let mut faults: Vec<String> =
            json["failures"].as_array().unwrap().iter().map(|it| it["fault"].as_str().unwrap().to_owned()).collect();
        faults.sort();
        faults
    };
    let options = ["test", "--seeds=0..3", "--faults=reset,rate-limit", "--keep-going", "--no-shrink", "--copies=1"];
    let as_text = start("", &[&options[..], &[servers(), "--", "sh", "-c", FRAGILE]].concat());
    assert_eq!(
        test(&["--seeds=0..3", "--faults=reset,rate-limit", "--keep-going", "--no-shrink", "--output"]),
        ["rate-limit", "reset"]
    );
    assert_eq!(test(&["--allow=gave-up:reset", "--plan"]), ["rate-limit"]);

    let done = as_text.finish();
    let text = &done.expect(1, "3 of 3 runs failed:\n  gave-up: seed 0, seed 1, seed 2\n").out;
    assert_eq!(["FAILED gave-up", "Also:   after "].map(|line| text.matches(line).count()), [1, 1], "{text}");
}
