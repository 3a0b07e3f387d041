//! Tests of the CLI's help text, including a comparison with Consul 1.10.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use lictor_test_require::require;
use lictor_tests::binary;
use serde_json::Value;

/// Runs a command that needs no agent, and returns its exit status, standard output and standard error.
fn run(args: &[&str]) -> (i32, String, String) {
    let output = Command::new(binary::lictor()).args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
}

/// Returns the responses that the conformance kit has recorded for a test case. `LICTOR_TEST_KIT` gives the path of the
/// kit. By default, the kit is in a directory next to the checkout.
fn recorded(case: &str) -> Option<Vec<Value>> {
    let beside = || Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/kit");
    let file = env::var_os("LICTOR_TEST_KIT").map_or_else(beside, PathBuf::from).join(format!("cli/1.10/{case}.json"));
    let text = require("kit", fs::read(&file).map_err(|error| format!("{}: {error}", file.display())))?;
    serde_json::from_slice::<Value>(&text).unwrap()["answers"].as_array().cloned()
}

fn words(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect()
}

#[test]
fn every_command_and_option_of_consul_exists_or_is_listed_as_missing() {
    let Some((options, usage)) = recorded("help_flags").and_then(|options| Some((options, recorded("usage")?))) else {
        return;
    };
    let commands = usage.iter().filter(|answer| words(&answer["run"]) == ["-h"]);
    let (mut compared, mut absent) = (0, Vec::new());
    for answer in options.iter().chain(commands) {
        let args = words(&answer["run"]);
        let (status, help, errors) = run(&args);
        assert_eq!((status, &*errors), (0, ""), "{args:?}");
        // Each name starts a line that is indented less than the descriptions.
        let entries = help.lines().filter(|line| line.starts_with("  ") && !line.starts_with("      "));
        let listed: Vec<_> = entries.filter_map(|line| line.trim_start().split([' ', '=']).next()).collect();
        for name in words(&answer["stdout"]) {
            compared += 1;
            absent.extend((!listed.contains(&name)).then(|| format!("{}: {name}", args.join(" "))));
        }
    }
    assert!(compared > 300, "the recordings have only {compared} names");
    assert!(absent.is_empty(), "neither implemented nor listed as missing: {absent:#?}");
}

#[test]
fn requested_help_goes_to_standard_output_with_status_0() {
    for (args, expected) in [
        (&["-help"][..], "\nInspect a cluster:\n    status "),
        (&["help"], "\nInspect a cluster:\n    status "),
        (&["kv", "put", "--help"], " kv put [options] [KEY] [DATA]\n"),
        (&["lock", "-h"], " lock [options] [PREFIX] [COMMAND]\n"),
        (&["help", "connection"], "\n  -http-addr=<address>\n      Address of the agent"),
    ] {
        let (status, help, errors) = run(args);
        assert!((status, &*errors) == (0, "") && help.contains(expected), "{args:?}: {status}\n{help}{errors}");
    }
    let (status, output, errors) = run(&[]);
    assert!((status, &*output) == (1, "") && errors.starts_with("Usage: "), "{errors}");
}

#[test]
fn missing_commands_and_options_are_refused_with_the_reason() {
    for (args, why) in [
        (&["debug"][..], "use status, info and monitor"),
        (&["connect", "proxy"], "no service mesh"),
        (&["members", "-segment=a"], "no network segments"),
        (&["services", "register", "-name=a", "-kind", "mesh-gateway"], "no service mesh"),
        (&["operator", "autopilot", "set-config", "-min-quorum=3"], "-cleanup-dead-servers=false"),
    ] {
        let (status, output, errors) = run(args);
        assert_eq!((status, &*output), (1, ""), "{args:?}");
        assert!(errors.contains(" is not supported. ") && errors.contains(why), "{args:?}: {errors}");
    }
}
